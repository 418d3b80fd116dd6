//! Converts a copy of a node's databases into a standalone storage: the reverse of [`crate::node::DirectoryConversion`].
//!
//! The copy starts as a checkpoint of the node's state. Sharded databases, and those that the node lacks, are
//! imported from snapshots of their replicas. Then one batch replaces the records of the groups with those of a storage.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pliantdb_core::access::Accounts;
use pliantdb_core::{DatabaseName, GroupId, Order};

use crate::backup::BackupError;
use crate::directory::DataDirectory;
use crate::embedded::storage::StateStore;
use crate::encryption::SecretKey;
use crate::engine::accounts;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseId, DatabaseMetadata};
use crate::layout::keys;
use crate::layout::records::{self, Applied};
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::node::{Locked, with_encryption};
use crate::resources::memory::MemoryPlan;
use crate::sharding::replica::{self, Chunk, ChunkReader, GroupSnapshot, Position, Shard};
use crate::store::{
    Batch, Cursor, Durability, KeyRange, OrderedStore, RocksStore, Snapshot, StoreError, TableId, Tables,
};
use crate::views::location::EntryLocation;

/// The contents that a copy must have, according to the cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    /// The databases, each with the group that owns it.
    pub databases: Vec<(GroupId, DatabaseName, DatabaseEntry)>,
    /// The highest database id ever assigned.
    pub last_database: u32,
    /// The users, roles and API keys.
    pub accounts: Accounts,
}

/// A handle for copying a running node's databases. It keeps the node's directory open.
#[derive(Clone)]
pub struct CopySource {
    pub(crate) state: Arc<StateStore>,
    pub(crate) key: Option<SecretKey>,
    pub(crate) directory: Arc<Locked>,
}

impl CopySource {
    pub(crate) fn directory(&self) -> &DataDirectory {
        &self.directory.directory
    }

    /// Takes a snapshot of this node's replica of a group, for another node's backup. It stays readable after the replica is
    /// removed. Returns `None` if the node has no complete replica.
    ///
    /// # Errors
    /// [`StorageError::Store`].
    pub fn snapshot(&self, group: GroupId) -> Result<Option<GroupSnapshot<StateStore>>, StorageError> {
        GroupSnapshot::read(&self.state, group)
    }
}

/// Why a database could not be imported into a backup.
#[derive(Debug, thiserror::Error)]
pub enum ImportError<E> {
    /// The caller's function could not fetch a chunk.
    #[error(transparent)]
    Fetch(E),
    /// A chunk is invalid ([`StorageError::InvalidChunk`]), or the copy cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl<E> From<StoreError> for ImportError<E> {
    fn from(error: StoreError) -> Self {
        Self::Storage(error.into())
    }
}

type Head = (Shard, DatabaseMetadata, Position);

/// A writable checkpoint of a node's state.
pub(crate) struct StateCopy {
    store: StateStore,
    path: PathBuf,
}

impl StateCopy {
    /// Creates the checkpoint in `path`, which must not exist.
    pub(crate) fn create(source: &CopySource, path: PathBuf) -> Result<Self, StorageError> {
        source.state.inner().checkpoint(&path)?;
        let store = RocksStore::open_checkpoint(&path, MemoryPlan::for_limit(0))?;
        let store = with_encryption(store, source.key.as_ref())?;
        Ok(Self { store, path })
    }

    /// The position of the copy's replica of a group, if it has a complete one with all slots.
    pub(crate) fn position(&self, group: GroupId) -> Result<Option<Position>, StorageError> {
        let head = replica::head_at(&self.store.snapshot(), group)?;
        Ok(head
            .filter(|(shard, ..)| shard.is_whole())
            .map(|(_, _, position)| position))
    }

    /// Replaces a database in the copy with snapshots of its shards. They become one replica of the first group. After an error
    /// the copy has no replica of that group.
    pub(crate) fn import<E>(
        &mut self,
        groups: &[GroupId],
        database: DatabaseEntry,
        mut fetch: impl FnMut(GroupId, &[u8]) -> Result<Chunk, E>,
    ) -> Result<(), ImportError<E>> {
        let Some((first, others)) = groups.split_first() else {
            return Ok(());
        };
        self.remove(*first, database.id)?;
        let mut whole = self.ingest(*first, database, &mut fetch)?;
        for group in others {
            let next = self.ingest(*group, database, &mut fetch)?;
            whole = concatenate(whole, &next).ok_or_else(|| StorageError::InvalidChunk {
                group: *group,
                reason: "it does not continue the previous shard".to_owned(),
            })?;
        }
        Ok(self.put_head(*first, &whole)?)
    }

    pub(crate) fn set_placement_filters(
        &mut self,
        filters: &[(DatabaseId, String)],
    ) -> Result<(), StorageError> {
        // A release that does not know these records leaves those of a restored backup in the node's state.
        let mut batch = self.deletions([KeyRange::prefixed(&keys::FILTERS)])?;
        for (database, filter) in filters {
            put(
                &mut batch,
                keys::filter(*database),
                records::encode("placement filter", filter),
            )?;
        }
        if !batch.is_empty() {
            self.store.write(&batch, Durability::Buffered)?;
        }
        Ok(())
    }

    fn put_head(&self, group: GroupId, head: &Head) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        let (shard, metadata, position) = head;
        replica::put_head(group, shard, metadata, position, &mut batch)?;
        self.store.write(&batch, Durability::Buffered)?;
        Ok(())
    }

    fn ingest<E>(
        &self,
        group: GroupId,
        database: DatabaseEntry,
        fetch: &mut impl FnMut(GroupId, &[u8]) -> Result<Chunk, E>,
    ) -> Result<Head, ImportError<E>> {
        let (store, owner) = (self.store.inner(), group.get());
        let (mut reader, mut tables, mut open) = (ChunkReader::new(group, database), Vec::new(), None);
        let mut transfer = || {
            while let Some(cursor) = reader.cursor() {
                let chunk = fetch(group, cursor).map_err(ImportError::Fetch)?;
                let puts = self.store.encrypt(reader.read(&chunk)?)?;
                if !puts.is_empty() {
                    let writer = open.take().map_or_else(|| Tables::create(store, owner), Ok)?;
                    open.insert(writer).append(&puts)?;
                }
                if let Some(writer) = open.take_if(|writer| writer.is_full() || reader.cursor().is_none()) {
                    let name = rand::random();
                    writer.finish(name)?;
                    tables.push(TableId { owner, name });
                }
            }
            Ok::<_, ImportError<E>>(store.ingest(&tables)?)
        };
        let ingested = transfer();
        store
            .list()?
            .into_iter()
            .try_for_each(|table| store.remove(table))?;
        ingested?;
        Ok(reader.finish()?)
    }

    /// Removes an outdated or half-installed replica.
    fn remove(&self, group: GroupId, database: DatabaseId) -> Result<(), StoreError> {
        // The copy is never compacted, so the backup would contain these files too. No key equals the end of the range.
        self.store.inner().drop_files(&keys::database_range(database))?;
        let batch = self.deletions([
            KeyRange::prefixed(&keys::group(group)),
            keys::database_range(database),
            keys::lazy_views(database),
        ])?;
        if !batch.is_empty() {
            self.store.write(&batch, Durability::Buffered)?;
        }
        Ok(())
    }

    /// Deletes the ranges that are not empty. A needless range deletion would force ingested files into level 0.
    fn deletions(&self, ranges: impl IntoIterator<Item = KeyRange>) -> Result<Batch, StoreError> {
        // Not decrypted, because dropping files may have uncovered values whose data key is gone.
        let (snapshot, mut batch) = (self.store.inner().snapshot(), Batch::default());
        for range in ranges {
            if snapshot.scan(range.clone(), Order::Ascending)?.entry().is_some() {
                batch.delete_range(range);
            }
        }
        Ok(batch)
    }

    /// Converts the copy into the state of a standalone storage in `to`, which must not exist. Returns whether it has packed
    /// segments. Unfinished repacks are dropped, because those of several shards do not add up to one.
    pub(crate) fn finish(self, inventory: &Inventory, to: &Path) -> Result<bool, BackupError> {
        let mut batch = standalone_batch(&self.store, inventory)?;
        let (mut ranges, mut is_packed) = (Vec::new(), false);
        for (_, _, entry) in &inventory.databases {
            let segments =
                SegmentMap::read(&self.store.snapshot(), (*entry).into()).map_err(StorageError::from)?;
            is_packed |= segments.iter().any(Segment::is_packed);
            ranges.extend(keys::recovery_ranges(&segments));
            let outputs = segments
                .filling()
                .iter()
                .copied()
                .chain(EntryLocation::Local.filling(&segments));
            ranges.extend(outputs.map(|output| keys::segment_range(entry.id, output)));
        }
        batch.append(&self.deletions(ranges).map_err(StorageError::from)?);
        let Self { store, path } = self;
        store
            .write(&batch, Durability::Synced)
            .map_err(StorageError::from)?;
        // A second checkpoint leaves out the lock and log files of the open store.
        store.inner().checkpoint(to).map_err(StorageError::from)?;
        drop(store);
        fs::remove_dir_all(&path).map_err(|error| StorageError::io("remove", &path, error))?;
        Ok(is_packed)
    }
}

/// Appends the slots of `next`. Returns `None` if they do not follow, or if the views differ.
fn concatenate((shard, mut metadata, mut position): Head, next: &Head) -> Option<Head> {
    let (next_shard, next_metadata, next_position) = next;
    if next_shard.range().start != shard.range().end || next_metadata.views != metadata.views {
        return None;
    }
    let shard = shard.with_range(shard.range().start..next_shard.range().end);
    metadata.changes_from = metadata.changes_from.max(next_metadata.changes_from);
    position.timestamp = position.timestamp.max(next_position.timestamp);
    Some((shard, metadata, position))
}

/// Builds the batch that converts a node's state into a standalone storage's.
fn standalone_batch(copy: &StateStore, inventory: &Inventory) -> Result<Batch, BackupError> {
    let snapshot = copy.snapshot();
    let mut batch = Batch::default();
    batch.delete_range(KeyRange::prefixed(&keys::GROUPS));
    let is_wanted = |shard: &Shard| {
        let mut numbers = inventory.databases.iter().map(|(_, _, entry)| entry.id);
        numbers.any(|number| number == shard.entry.id)
    };
    // Shards outside the inventory belong to databases that were deleted or are still being created.
    for shard in replica::shards_at(&snapshot).map_err(StorageError::from)? {
        if !is_wanted(&shard) {
            let number = shard.entry.id.get().to_be_bytes();
            batch.delete_range(KeyRange::prefixed(&number));
            batch.delete_range(KeyRange::prefixed(&[&keys::LAZY_VIEWS[..], &number].concat()));
        }
    }
    let mut applied = Applied::default();
    for (group, name, entry) in &inventory.databases {
        let head = replica::head_at(&snapshot, *group).map_err(StorageError::from)?;
        let head =
            head.filter(|(shard, ..)| shard.database == *name && shard.entry == *entry && shard.is_whole());
        let (_, metadata, position) = head.ok_or_else(|| BackupError::NotHere {
            database: name.clone(),
        })?;
        put(&mut batch, keys::database(name), records::encode_database(entry))?;
        put(
            &mut batch,
            keys::metadata(entry.id),
            records::encode_metadata(&metadata),
        )?;
        applied.index = applied.index.max(position.index);
        applied.timestamp = applied.timestamp.max(position.timestamp);
    }
    put_storage_records(&mut batch, inventory.last_database, &inventory.accounts, &applied)?;
    Ok(batch)
}

/// Adds the records of a standalone storage that belong to no database.
pub(crate) fn put_storage_records(
    batch: &mut Batch,
    last_database: u32,
    all_accounts: &Accounts,
    applied: &Applied,
) -> Result<(), StorageError> {
    if let Some(last) = DatabaseId::new(last_database) {
        batch.put(keys::LAST_DATABASE, records::encode_last_database(last)?);
    }
    for account in all_accounts.all() {
        if let Some(record) = accounts::encode(all_accounts, &account)? {
            batch.put(keys::account(&account), record);
        }
    }
    batch.put(keys::APPLIED, records::encode_applied(applied)?);
    Ok(())
}

fn put(batch: &mut Batch, key: Vec<u8>, record: Result<Vec<u8>, StoreError>) -> Result<(), StorageError> {
    batch.put(key, record?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_replica_deletes_values_whose_data_key_is_gone() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().to_owned();
        let store = RocksStore::create(&path, MemoryPlan::for_limit(0)).unwrap();
        let store = with_encryption(store, Some(&SecretKey::generate().unwrap())).unwrap();
        let range = keys::database_range(DatabaseId::FIRST);
        let key = [&range.start[..], b"document"].concat();

        // Leave the state that results from dropping the table file with a range deletion.
        let (mut value, mut deletion) = (Batch::default(), Batch::default());
        value.put(&key, b"old");
        let encrypted = store.encrypt(value).unwrap();
        deletion.delete_range(range);
        store.write(&deletion, Durability::Buffered).unwrap();
        store.inner().write(&encrypted, Durability::Buffered).unwrap();
        assert!(matches!(store.get(&key, |_| ()), Err(StoreError::Corrupt(_))));

        let copy = StateCopy { store, path };
        copy.remove(GroupId::new(7), DatabaseId::FIRST).unwrap();
        assert_eq!(copy.store.inner().get(&key, |_| ()).unwrap(), None);
    }
}
