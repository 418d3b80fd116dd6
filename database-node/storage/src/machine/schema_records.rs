//! Keeps a copy of a declared schema's record in every segment, from apply version 11.
//!
//! A write names the record `<pointer>.<number>`, where the number only routes it to a shard. A packed segment stores it as
//! `<pointer>`. An original segment keeps the first number that hashes to its slot, because older releases look there.

use std::collections::BTreeMap;

use pliantdb_core::{
    Body, KeyAction, KeyOutcome, KeyStatus, Rejection, SchemaName, Timestamp, ViewDefinition,
};
use pliantdb_query::{RESERVED_PREFIX, is_reserved};

use super::{Applier, replay_rules};
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseMetadata, StoredDatabase};
use crate::layout::keys;
use crate::layout::records::{self, StoredValue};
use crate::layout::segment::Segment;
use crate::store::key_prefixes::Space;
use crate::store::{KeyRange, OrderedStore, PointReader, StoreError};

/// The pointer's name that a key name starts with: the prefix, the replaced generation, and the record's hash.
fn pointer_in(name: &str) -> Option<&str> {
    const DIGITS: usize = 16;
    let mut parts = name.strip_prefix(RESERVED_PREFIX)?.split('.');
    let mut is_number = || {
        parts
            .next()
            .is_some_and(|part| part.len() == DIGITS && u64::from_str_radix(part, 16).is_ok())
    };
    name.get(..=RESERVED_PREFIX.len() + 2 * DIGITS)
        .filter(|_| is_number() && is_number())
}

/// The pointer's name, if this full key is that of a record.
pub(crate) fn pointer_of(key: &[u8]) -> Option<&str> {
    let namespaced = keys::relative(key).strip_prefix(&[Space::Values as u8])?;
    let name = namespaced.strip_prefix(NAME.as_bytes())?.strip_prefix(&[0])?;
    pointer_in(str::from_utf8(name).ok()?)
}

pub(crate) fn is_record(key: &[u8]) -> bool {
    pointer_of(key).is_some()
}

pub(crate) fn key(database: DatabaseEntry, segment: Segment, name: &str) -> Vec<u8> {
    let space = keys::segment_record(database.id, segment, Space::Values);
    [&space[..], NAME.as_bytes(), &[0], name.as_bytes()].concat()
}

/// Finds the numbered names of a record. One search serves all slots.
struct Copies<'p> {
    database: DatabaseEntry,
    pointer: &'p str,
    next: u64,
    by_slot: BTreeMap<u16, String>,
}

impl<'p> Copies<'p> {
    fn new(database: DatabaseEntry, pointer: &'p str) -> Self {
        Self {
            database,
            pointer,
            next: 0,
            by_slot: BTreeMap::new(),
        }
    }

    fn numbered_key(&mut self, segment: Segment) -> Vec<u8> {
        loop {
            if let Some(name) = self.by_slot.get(&segment.range().start.slot()) {
                return key(self.database, segment, name);
            }
            let name = format!("{}.{}", self.pointer, self.next);
            let slot = self.database.slots.slot_of(format!("{NAME}\0{name}").as_bytes());
            self.by_slot.entry(slot.get()).or_insert(name);
            self.next += 1;
        }
    }

    fn key(&mut self, segment: Segment) -> Vec<u8> {
        if segment.is_packed() {
            key(self.database, segment, self.pointer)
        } else {
            self.numbered_key(segment)
        }
    }

    /// A restore can leave either name in either kind of segment.
    fn read(
        &mut self,
        reader: &impl PointReader,
        segment: Segment,
    ) -> Result<Option<StoredValue>, StoreError> {
        match reader.read(&key(self.database, segment, self.pointer), records::decode_value)? {
            None => reader
                .read(&self.numbered_key(segment), records::decode_value)?
                .transpose(),
            found => found.transpose(),
        }
    }
}

pub(crate) fn read(
    reader: &impl PointReader,
    database: DatabaseEntry,
    segment: Segment,
    pointer: &ViewDefinition,
) -> Result<Option<Body>, StoreError> {
    let found = Copies::new(database, pointer.name.as_str()).read(reader, segment)?;
    Ok(found.map(|value| value.body))
}

fn installed(state: &StoredDatabase) -> Option<&str> {
    pointer_in(pointer(&state.metadata)?.name.as_str())
}

impl<S: OrderedStore> Applier<'_, S> {
    /// Stores a record in all segments. Other actions do nothing, because only a schema change removes records.
    pub(super) fn change_schema_record(
        &mut self,
        state: &StoredDatabase,
        pointer: &str,
        action: &KeyAction,
    ) -> Result<KeyOutcome, StorageError> {
        let mut outcome = KeyOutcome {
            status: KeyStatus::Unchanged,
            previous: None,
            current: None,
        };
        // An earlier record can never be installed, and may be in a range that this batch deletes.
        if let KeyAction::Set { value, .. } = action
            && installed(state) <= Some(pointer)
        {
            let record = records::encode_value(&StoredValue {
                expires: None,
                body: value.clone(),
            });
            let mut copies = Copies::new(state.entry, pointer);
            for key in state.segments.iter().map(|segment| copies.key(segment)) {
                if self.pending.read(&key, |stored| stored == record)? != Some(true) {
                    self.pending.put(key, &record);
                    outcome.status = KeyStatus::Created;
                }
            }
            outcome.current = Some(value.clone());
        }
        Ok(outcome)
    }

    /// Checks that every segment has the record of a new pointer, and deletes the records before the installed one. That one
    /// stays for readers that have not seen the change yet.
    pub(super) fn install_schema_record(
        &mut self,
        state: &StoredDatabase,
        new: &ViewDefinition,
        time: Timestamp,
    ) -> Result<(), StorageError> {
        let Some(pointer) =
            pointer_in(new.name.as_str()).filter(|_| replay_rules::copies_schema_records(self.version))
        else {
            return Ok(());
        };
        // An intent applies as of its commit, and cannot be rejected any more.
        let is_committed = time != self.applied.timestamp;
        let mut copies = Copies::new(state.entry, pointer);
        for segment in state.segments.iter() {
            match copies.read(&self.pending, segment)? {
                None if !is_committed => {
                    let (collection, view) = (new.collection.clone(), new.name.clone());
                    return Err(Rejection::SchemaMoved { collection, view }.into());
                }
                // A repack may have given the record to subslots for which the archive lacks it.
                Some(record) if segment.is_packed() && self.recovery.archive.is_recording() => {
                    self.pending
                        .put(copies.key(segment), records::encode_value(&record));
                }
                _ => {}
            }
            if let Some(installed) = installed(state) {
                self.pending.delete_range(KeyRange {
                    start: key(state.entry, segment, &format!("{RESERVED_PREFIX}0")),
                    end: Some(key(state.entry, segment, installed.min(pointer))),
                });
            }
        }
        Ok(())
    }
}

/// The namespace of the records, the collection of the pointer, and the schema name of the command.
pub(crate) const NAME: &str = "pliantdb.schema";

pub(crate) fn is_pointer(view: &ViewDefinition) -> bool {
    view.collection.as_str() == NAME && is_reserved(view.name.as_str())
}

pub(crate) fn pointer(metadata: &DatabaseMetadata) -> Option<&ViewDefinition> {
    metadata
        .views
        .iter()
        .map(|view| &view.definition)
        .find(|view| is_pointer(view))
}

/// The new pointer, if a `DefineSchema` replaces the declared views. Its version is the generation that it replaces.
pub(crate) fn proposed_pointer<'v>(
    schema: &SchemaName,
    views: &'v [ViewDefinition],
) -> Option<&'v ViewDefinition> {
    views
        .iter()
        .find(|view| schema.as_str() == NAME && is_pointer(view))
}
