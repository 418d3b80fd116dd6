//! Stages an incoming snapshot as tables, which its installation ingests without writing the data again.
//!
//! Progress is recorded whenever a table is finished. That record is buffered and the files are not, so after a crash it may
//! list fewer tables than exist, or tables that were removed. [`reconcile_tables`] reconciles the two.

use std::collections::BTreeSet;

use pliantdb_core::GroupId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::staging::{self, StagedRecord};
use super::{Chunk, Staged, is_installing, records};
use crate::error::StorageError;
use crate::layout::counts::Tallies;
use crate::layout::keys::{self, GroupRecord};
use crate::layout::records::{decode, encode};
use crate::layout::shard;
use crate::store::{
    Batch, Durability, LARGE_VALUE, OrderedStore, Snapshot, StoreError, TableId, TableWriter,
};

/// The tables that hold the chunks of a [`StagedRecord`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StagedTables {
    names: Vec<u128>,
    /// The size of the chunks.
    bytes: u64,
    pub(super) tallies: Tallies,
    /// The key of one large value in each table that has any.
    pub(super) large: Vec<Vec<u8>>,
}

impl StagedTables {
    pub(super) fn read(snapshot: &impl Snapshot, group: GroupId) -> Result<Option<Self>, StoreError> {
        shard::get(snapshot, group, GroupRecord::Tables, |value| {
            decode("staged tables", value)
        })
    }

    pub(super) fn ids(&self, group: GroupId) -> Vec<TableId> {
        self.names
            .iter()
            .map(|&name| TableId {
                owner: group.get(),
                name,
            })
            .collect()
    }
}

/// A table that is being written, and the progress including it.
struct OpenTable {
    writer: Box<dyn TableWriter>,
    /// The cursor before its first key.
    after: Option<Vec<u8>>,
    record: StagedRecord,
    tables: StagedTables,
}

/// Receives the snapshots of one group. Dropping it loses the chunks of the unfinished table.
pub struct Receiver {
    group: GroupId,
    open: Option<OpenTable>,
}

impl Receiver {
    /// It continues from the last finished table.
    #[must_use]
    pub fn new(group: GroupId) -> Self {
        Self { group, open: None }
    }

    /// The progress, and the bytes that are staged in tables.
    pub fn progress(&self, store: &impl OrderedStore) -> Result<Option<(Staged, u64)>, StorageError> {
        if let Some(open) = &self.open {
            return Ok(Some((open.record.progress(), open.tables.bytes)));
        }
        let bytes = StagedTables::read(&store.snapshot(), self.group)?.map_or(0, |tables| tables.bytes);
        Ok(staging::staged(store, self.group)?.map(|staged| (staged, bytes)))
    }

    /// Like [`super::stage`], but a write error takes the progress back to the last finished table.
    pub fn stage(
        &mut self,
        store: &impl OrderedStore,
        snapshot: u128,
        number: u32,
        chunk: &Chunk,
    ) -> Result<(), StorageError> {
        let group = self.group;
        let plain = chunk
            .decompress()
            .map_err(|reason| StorageError::InvalidChunk { group, reason })?;
        let chunk = plain.as_ref().unwrap_or(chunk);
        self.open.take_if(|open| open.record.snapshot != snapshot);
        let (before, tables) = match &self.open {
            Some(open) => (Some(open.record.clone()), None),
            None => {
                let current = store.snapshot();
                staging::check_not_installing(&current, group)?;
                let record =
                    StagedRecord::read(&current, group)?.filter(|record| record.snapshot == snapshot);
                let tables = StagedTables::read(&current, group)?.filter(|_| record.is_some());
                (record, tables)
            }
        };
        // Chunks are compressed only once no node can return to a release that does not know tables.
        let starts_tables = before.is_none() && plain.is_some() && chunk.next.is_some();
        let Some(files) = store
            .tables()
            .filter(|_| starts_tables || self.open.is_some() || tables.is_some())
        else {
            return staging::stage(store, group, snapshot, number, chunk);
        };
        let after = before.as_ref().and_then(|record| record.next.clone());
        let (record, entries) = staging::follow(before, group, snapshot, number, chunk)?;
        if starts_tables {
            staging::discard_staged(store, group)?;
        }
        let mut open = match self.open.take() {
            Some(open) => OpenTable { record, ..open },
            None => OpenTable {
                writer: files.create(group.get())?,
                after,
                record,
                tables: tables.unwrap_or_default(),
            },
        };
        let mut puts = Batch::default();
        puts.reserve(entries.len(), chunk.bytes.len());
        for (key, value) in entries {
            open.tables.tallies.add_record(key, value);
            puts.put(key, value);
            if value.len() >= LARGE_VALUE && open.tables.large.last() <= open.after.as_ref() {
                open.tables.large.push(key.to_vec());
            }
        }
        open.tables.bytes += chunk.bytes.len() as u64;
        open.writer.append(&store.encrypt(puts)?)?;
        if open.writer.is_full() || chunk.next.is_none() {
            return open.finish(store, group);
        }
        self.open = Some(open);
        Ok(())
    }
}

impl OpenTable {
    fn finish(mut self, store: &impl OrderedStore, group: GroupId) -> Result<(), StorageError> {
        // The name determines the contents, so an outdated record can never refer to other data.
        let name = xxh3_128(&encode(
            "table",
            &(self.record.snapshot, &self.after, &self.record.next),
        )?);
        self.writer.finish(name)?;
        self.tables.names.push(name);
        let mut batch = Batch::default();
        self.record.write(group, &mut batch)?;
        batch.put(
            keys::group_record(group, GroupRecord::Tables),
            encode("staged tables", &self.tables)?,
        );
        store
            .write(&batch, Durability::Buffered)
            .map(drop)
            .map_err(StorageError::Commit)
    }
}

pub(super) fn remove_tables(
    store: &impl OrderedStore,
    selects: impl Fn(&TableId) -> bool,
) -> Result<(), StoreError> {
    let Some(files) = store.tables() else {
        return Ok(());
    };
    files
        .list()?
        .into_iter()
        .filter(selects)
        .try_for_each(|table| files.remove(table))
}

/// Discards the staged snapshots that lack a table, and removes the tables of no snapshot.
pub(super) fn reconcile_tables(store: &impl OrderedStore) -> Result<(), StorageError> {
    let Some(files) = store.tables() else {
        return Ok(());
    };
    let mut unused = BTreeSet::from_iter(files.list()?);
    for group in records::groups(&store.snapshot())? {
        // Opening the group reports a damaged record.
        let Ok(Some(tables)) = StagedTables::read(&store.snapshot(), group) else {
            continue;
        };
        if !tables.ids(group).iter().all(|table| unused.remove(table)) && !is_installing(store, group)? {
            staging::discard_staged(store, group)?;
        }
    }
    Ok(remove_tables(store, |table| unused.contains(table))?)
}
