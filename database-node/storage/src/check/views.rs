//! Checks that views are consistent with themselves and their documents.

use pliantdb_core::{DatabaseName, DocumentId, Order, ViewPolicy};

use super::{CheckReport, Fault};
use crate::error::StorageError;
use crate::layout::catalog::{StoredDatabase, ViewRecord, ViewState};
use crate::layout::location::EntryLocation;
use crate::layout::records::{self, corrupt};
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{inspect, keys};
use crate::machine::views::numbered;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// Checks the views of all databases. Previous view versions are skipped, because they are not maintained.
pub(super) fn check(snapshot: &impl Snapshot, report: &mut CheckReport) -> Result<(), StorageError> {
    for (name, entry) in inspect::databases(snapshot)? {
        let metadata = snapshot
            .get(&keys::metadata(entry.id), records::decode_metadata)?
            .transpose()?;
        let state = StoredDatabase::new(
            SegmentMap::read(snapshot, entry.into())?,
            metadata.unwrap_or_default(),
        );
        for record in &state.metadata.views {
            if matches!(record.state, ViewState::Failed(_)) {
                continue;
            }
            let location = record.definition.policy.into();
            let mut checker = ViewChecker {
                snapshot,
                report,
                name: &name,
                database: &state,
                record,
                location,
            };
            for segment in state
                .segments
                .iter()
                .chain(EntryLocation::Local.active(&state.segments))
            {
                checker.emitted(segment)?;
                checker.entries(segment)?;
                checker.owners(segment)?;
            }
        }
    }
    Ok(())
}

struct ViewChecker<'a, S> {
    snapshot: &'a S,
    report: &'a mut CheckReport,
    name: &'a DatabaseName,
    database: &'a StoredDatabase,
    record: &'a ViewRecord,
    location: EntryLocation,
}

impl<S: Snapshot> ViewChecker<'_, S> {
    /// Checks that every emitted key has its entry.
    fn emitted(&mut self, segment: Segment) -> Result<(), StoreError> {
        let policy = self.record.definition.policy;
        self.for_each_record(segment, Space::Emitted, |checker, id, value| {
            let id = document_id(id)?;
            let keys = records::decode_emitted(value)?;
            let document = keys::document(checker.database, &checker.record.definition.collection, &id);
            // A lazy view may not have processed the deletion yet.
            if policy != ViewPolicy::Lazy && checker.snapshot.get(&document, |_| ())?.is_none() {
                checker.fault(format!(
                    "it has entries for the document {id:?}, which does not exist"
                ));
            }
            for entry in numbered(keys.iter().map(Vec::as_slice), &id) {
                let key = [checker.base(segment, Space::Entries).as_slice(), &entry].concat();
                if checker.snapshot.get(&key, |_| ())?.is_none() {
                    checker.fault(format!("it lacks an entry for the document {id:?}"));
                }
            }
            for key in keys.iter().filter(|_| policy == ViewPolicy::Unique) {
                let owner = keys::owner(checker.database, checker.record.id, key);
                let owner = checker.snapshot.get(&owner, records::decode_owner)?.transpose()?;
                if owner.as_ref() != Some(&id) {
                    checker.fault(format!(
                        "the document {id:?} is not recorded as the owner of one of its keys"
                    ));
                }
            }
            Ok(())
        })
    }

    /// Checks that every entry was emitted by its document.
    fn entries(&mut self, segment: Segment) -> Result<(), StoreError> {
        self.for_each_record(segment, Space::Entries, |checker, entry, _| {
            let (key, id) = keys::split_entry(entry).ok_or_else(|| corrupt("entry", "it is truncated"))?;
            checker.check_was_emitted(&document_id(id)?, key, "an entry")
        })
    }

    /// Checks that the owner of each unique key has emitted it.
    fn owners(&mut self, segment: Segment) -> Result<(), StoreError> {
        self.for_each_record(segment, Space::Owners, |checker, key, value| {
            checker.check_was_emitted(&records::decode_owner(value)?, key, "a key owner record")
        })
    }

    fn check_was_emitted(&mut self, id: &DocumentId, key: &[u8], what: &str) -> Result<(), StoreError> {
        let segment = self.database.segment_of(&self.record.definition.collection, id);
        let segment = self.location.of(&self.database.segments, segment);
        let emitted_key = [
            self.base(segment, Space::Emitted).as_slice(),
            id.as_str().as_bytes(),
        ]
        .concat();
        let emitted = self
            .snapshot
            .get(&emitted_key, records::decode_emitted)?
            .transpose()?;
        if !emitted.unwrap_or_default().iter().any(|emitted| emitted == key) {
            self.fault(format!("it has {what} that the document {id:?} has not emitted"));
        }
        Ok(())
    }

    /// Visits all of the view's records in one space of a segment.
    fn for_each_record(
        &mut self,
        segment: Segment,
        space: Space,
        mut check: impl FnMut(&mut Self, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let base = self.base(segment, space);
        let snapshot = self.snapshot;
        let mut cursor = snapshot.scan(KeyRange::prefixed(&base), Order::Ascending)?;
        while let Some((key, value)) = cursor.entry() {
            check(self, key.get(base.len()..).unwrap_or_default(), value)?;
            cursor.advance()?;
        }
        Ok(())
    }

    fn base(&self, segment: Segment, space: Space) -> Vec<u8> {
        keys::view(self.database.entry.id, segment, space, self.record.id, 0)
    }

    fn fault(&mut self, reason: String) {
        self.report.add(Fault::View {
            database: self.name.as_str().to_owned(),
            collection: self.record.definition.collection.as_str().to_owned(),
            view: self.record.definition.name.as_str().to_owned(),
            reason,
        });
    }
}

fn document_id(id: &[u8]) -> Result<DocumentId, StoreError> {
    let id = str::from_utf8(id).map_err(|error| corrupt("entry", error))?;
    id.parse().map_err(|error| corrupt("entry", error))
}
