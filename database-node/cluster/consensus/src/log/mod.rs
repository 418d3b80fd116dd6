//! The Raft logs of all groups of a node, in one store with one writer.
//!
//! Writes go into batches that the driver persists. Unpersisted entries and the tail of each log are cached in memory.
//! Older entries are read from the store.

mod keys;
mod lost;
mod records;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use pliantdb_core::{GroupId, Order};
use pliantdb_storage::internal::store::{Batch, Cursor, OrderedStore, Snapshot as _, StoreError};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::ids::{EntryId, ReplicaId};
use crate::membership::Members;
use crate::wire::raft::WireEntry;
pub(crate) use lost::save_lost;
pub use lost::{InvalidLostWriteId, LostWriteId, discard_lost, read_lost};
pub use records::Identity;
pub(crate) use records::{LogRecord, Tombstone};

/// The number of applied entries cached per group, for followers that lag slightly.
const CACHED_ENTRIES: usize = 256;
/// The most entries that Raft gets at once from the store. The consensus thread reads them, so a replica that is far behind
/// must not keep it from sending heartbeats.
const MAX_STORED_ENTRIES: u64 = 512;
/// The bytes of applied entries cached per group.
const CACHED_BYTES: usize = 1 << 20;
/// The default limit on cached entries that are persisted but not applied, in bytes.
const UNAPPLIED_BYTES: usize = 4 << 20;

/// Reads the identity of a node.
///
/// # Errors
/// [`StoreError`].
pub fn read_identity(store: &impl OrderedStore) -> Result<Option<Identity>, StoreError> {
    store
        .get(&keys::IDENTITY, |bytes| {
            records::decode("the node identity", bytes)
        })?
        .transpose()
}

/// The prefixes of all keys except those of shard logs: the node identity and the meta group.
#[cfg(feature = "mistakes")]
#[must_use]
pub fn non_shard_prefixes() -> Vec<Vec<u8>> {
    let meta = crate::meta::META;
    vec![
        keys::IDENTITY.to_vec(),
        keys::CHECKPOINT.to_vec(),
        keys::record(meta).to_vec(),
        keys::all_entries(meta).start,
    ]
}

/// Adds the identity of a node to a batch.
pub(crate) fn put_identity(batch: &mut Batch, identity: Identity) -> Result<(), StoreError> {
    batch.put(keys::IDENTITY, records::encode(&identity)?);
    Ok(())
}

/// Reads the number that the latest scrub had when the node last fetched a shard's snapshot.
pub(crate) fn read_last_copy(store: &impl OrderedStore) -> Result<u64, StoreError> {
    let found = store.get(&keys::LAST_COPY, |bytes| records::decode("a scrub number", bytes))?;
    found.unwrap_or(Ok(0))
}

pub(crate) fn put_last_copy(batch: &mut Batch, scrub: u64) -> Result<(), StoreError> {
    batch.put(keys::LAST_COPY, records::encode(&scrub)?);
    Ok(())
}

/// Adds the record of a group's log to a batch.
pub(crate) fn put_record(batch: &mut Batch, group: GroupId, record: &LogRecord) -> Result<(), StoreError> {
    batch.put(keys::record(group), records::encode(record)?);
    Ok(())
}

/// Reads the meta group's checkpoint.
pub(crate) fn read_checkpoint<T: serde::de::DeserializeOwned>(
    store: &impl OrderedStore,
) -> Result<Option<T>, StoreError> {
    store
        .get(&keys::CHECKPOINT, |bytes| {
            records::decode_up_to(11, "the checkpoint of the meta group", bytes)
        })?
        .transpose()
}

/// Adds the meta group's checkpoint to a batch.
pub(crate) fn put_checkpoint(
    batch: &mut Batch,
    version: u8,
    checkpoint: &impl serde::Serialize,
) -> Result<(), StoreError> {
    batch.put(keys::CHECKPOINT, records::encode_as(version, checkpoint)?);
    Ok(())
}

/// Reads the records of all local logs.
pub(crate) fn read_records(store: &impl OrderedStore) -> Result<BTreeMap<GroupId, LogRecord>, StoreError> {
    let snapshot = store.snapshot();
    let mut cursor = snapshot.scan(keys::records(), Order::Ascending)?;
    let mut found = BTreeMap::new();
    while let Some((key, value)) = cursor.entry() {
        let group = keys::group_of(key)
            .ok_or_else(|| StoreError::Corrupt("the key of a log record has an invalid length".to_owned()))?;
        found.insert(group, records::decode("a log record", value)?);
        cursor.advance()?;
    }
    Ok(found)
}

/// Reads the tombstone of the group's most recently removed local replica.
pub(crate) fn read_tombstone(
    store: &impl OrderedStore,
    group: GroupId,
) -> Result<Option<Tombstone>, StoreError> {
    store
        .get(&keys::tombstone(group), |bytes| {
            records::decode("a replica tombstone", bytes)
        })?
        .transpose()
}

/// A snapshot that can be sent.
#[derive(Debug, Clone)]
pub(crate) struct AvailableSnapshot {
    pub(crate) snapshot: Snapshot,
    pub(crate) index: u64,
    pub(crate) members: Members,
}

/// The log of one group.
pub(crate) struct GroupLog<L> {
    store: Arc<L>,
    group: GroupId,
    record: LogRecord,
    /// The contiguous tail of the log. It includes every entry that may not be persisted yet.
    cache: VecDeque<Entry>,
    cached_bytes: usize,
    /// The limit on cached entries that are persisted but not applied, in bytes.
    unapplied_bytes: usize,
    last: EntryId,
    /// All entries from this index on have the term of the last one. Raft asks for terms often, and entries can be large.
    last_term_from: u64,
    /// The last persisted index.
    persisted: u64,
    /// The last applied index.
    applied: u64,
    /// The members when the replica was opened.
    members: Members,
    available: Option<AvailableSnapshot>,
    /// Set when Raft requested a snapshot and none was available.
    snapshot_requested: Cell<bool>,
    /// The first read error. The replica must halt, because Raft was given a placeholder result instead.
    failed: RefCell<Option<StoreError>>,
}

impl<L: OrderedStore> GroupLog<L> {
    /// Creates an empty log that starts after `record.truncated`, the position of the state.
    pub(crate) fn create(store: Arc<L>, group: GroupId, record: LogRecord, members: Members) -> Self {
        let last = record.truncated;
        Self {
            store,
            group,
            cache: VecDeque::new(),
            cached_bytes: 0,
            unapplied_bytes: UNAPPLIED_BYTES,
            last,
            last_term_from: last.index,
            persisted: last.index,
            applied: last.index,
            members,
            available: None,
            snapshot_requested: Cell::new(false),
            failed: RefCell::new(None),
            record,
        }
    }

    /// Opens an existing log.
    pub(crate) fn open(
        store: Arc<L>,
        group: GroupId,
        record: LogRecord,
        members: Members,
        applied: u64,
    ) -> Result<Self, StoreError> {
        let mut log = Self::create(Arc::clone(&store), group, record, members);
        log.applied = applied;
        let snapshot = store.snapshot();
        let cursor = snapshot.scan(keys::all_entries(group), Order::Descending)?;
        if let Some((key, value)) = cursor.entry() {
            let index = keys::index_of(key).ok_or_else(|| {
                StoreError::Corrupt("the key of a log entry has an invalid length".to_owned())
            })?;
            let entry: WireEntry = records::decode("a log entry", value)?;
            if index > log.last.index {
                log.last = EntryId {
                    index,
                    term: entry.term,
                };
            }
        }
        drop(cursor);
        drop(snapshot);
        log.persisted = log.last.index;
        if log.last.term != log.record.truncated.term {
            log.last_term_from = log.last.index;
        }
        Ok(log)
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        self.record.replica
    }

    pub(crate) fn record(&self) -> &LogRecord {
        &self.record
    }

    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    /// The entry before the first one in the log.
    pub(crate) fn truncated(&self) -> EntryId {
        self.record.truncated
    }

    pub(crate) fn len(&self) -> u64 {
        self.last.index - self.record.truncated.index
    }

    /// The first read error, if any.
    pub(crate) fn failure(&self) -> Option<StoreError> {
        self.failed.borrow().clone()
    }

    /// Whether Raft has requested a snapshot since the last call.
    pub(crate) fn take_snapshot_request(&self) -> bool {
        self.snapshot_requested.take()
    }

    /// Offers a snapshot to replicas that are too far behind.
    pub(crate) fn set_available(&mut self, available: Option<AvailableSnapshot>) {
        self.available = available;
    }

    /// Appends entries, overwriting any existing ones from the first new index on.
    pub(crate) fn append(&mut self, batch: &mut Batch, entries: Vec<Entry>) -> Result<(), StoreError> {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return Ok(());
        };
        if first <= self.last.index {
            batch.delete_range(keys::entries(self.group, first, self.last.index + 1));
            while self.cache.back().is_some_and(|entry| entry.index >= first) {
                if let Some(entry) = self.cache.pop_back() {
                    self.cached_bytes -= size(&entry);
                }
            }
            self.persisted = self.persisted.min(first - 1);
        }
        for entry in entries {
            let key = keys::entry(self.group, entry.index);
            records::put_entry(batch, &key, &WireEntry::from_raft(entry.clone()))?;
            if entry.term != self.last.term || entry.index < self.last_term_from {
                self.last_term_from = entry.index;
            }
            self.last = EntryId {
                index: entry.index,
                term: entry.term,
            };
            self.cached_bytes += size(&entry);
            self.cache.push_back(entry);
        }
        Ok(())
    }

    pub(crate) fn set_hard_state(&mut self, batch: &mut Batch, state: &HardState) -> Result<(), StoreError> {
        (self.record.term, self.record.vote, self.record.commit) = (state.term, state.vote, state.commit);
        self.put_record(batch)
    }

    /// Writes the commit index.
    pub(crate) fn put_commit(&mut self, batch: &mut Batch, commit: u64) -> Result<(), StoreError> {
        self.record.commit = self.record.commit.max(commit);
        self.put_record(batch)
    }

    pub(crate) fn put_record(&self, batch: &mut Batch) -> Result<(), StoreError> {
        put_record(batch, self.group, &self.record)
    }

    /// Compacts the log up to `index`, which must be durably applied.
    pub(crate) fn truncate(&mut self, batch: &mut Batch, index: u64) -> Result<(), StoreError> {
        if index <= self.record.truncated.index || index > self.last.index {
            return Ok(());
        }
        let Ok(term) = self.term(index) else {
            return Ok(());
        };
        batch.delete_range(keys::entries(self.group, self.record.truncated.index, index + 1));
        while self.cache.front().is_some_and(|entry| entry.index <= index) {
            if let Some(entry) = self.cache.pop_front() {
                self.cached_bytes -= size(&entry);
            }
        }
        self.record.truncated = EntryId { index, term };
        self.put_record(batch)
    }

    /// Clears the log and restarts it after `at`, as after a snapshot.
    pub(crate) fn reset(
        &mut self,
        batch: &mut Batch,
        at: EntryId,
        members: Members,
    ) -> Result<(), StoreError> {
        batch.delete_range(keys::all_entries(self.group));
        self.cache.clear();
        self.cached_bytes = 0;
        (self.last, self.persisted, self.applied) = (at, at.index, at.index);
        self.last_term_from = at.index;
        self.members = members;
        self.record.truncated = at;
        self.record.commit = self.record.commit.max(at.index);
        self.record.term = self.record.term.max(at.term);
        self.put_record(batch)
    }

    /// Removes the log and writes a tombstone, so that the replica id is never reused.
    pub(crate) fn destroy(group: GroupId, batch: &mut Batch, tombstone: Tombstone) -> Result<(), StoreError> {
        batch.delete_range(keys::all_entries(group));
        batch.delete(keys::record(group));
        batch.put(keys::tombstone(group), records::encode(&tombstone)?);
        Ok(())
    }

    pub(crate) fn set_persisted(&mut self, index: u64) {
        self.persisted = self.persisted.max(index.min(self.last.index));
        self.evict();
    }

    pub(crate) fn set_applied(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        self.evict();
    }

    /// Sets the members that Raft starts with when a replica is opened on this log.
    pub(crate) fn set_members(&mut self, members: Members) {
        self.members = members;
    }

    /// Limits the cached unapplied entries. Entries over the limit are read back from the store.
    pub(crate) fn set_unapplied_limit(&mut self, bytes: u64) {
        self.unapplied_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    }

    #[cfg(test)]
    pub(crate) fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Evicts all entries that are persisted and applied.
    pub(crate) fn release_cache(&mut self) {
        let evictable = self.persisted.min(self.applied);
        while self.cache.front().is_some_and(|entry| entry.index <= evictable) {
            if let Some(entry) = self.cache.pop_front() {
                self.cached_bytes -= size(&entry);
            }
        }
        self.cache.shrink_to_fit();
    }

    fn evict(&mut self) {
        let evictable = self.persisted.min(self.applied);
        let should_evict = |cache: &VecDeque<Entry>, bytes: usize, first: u64| {
            let is_full = cache.len() > CACHED_ENTRIES || bytes > CACHED_BYTES;
            (is_full && first <= evictable) || (bytes > self.unapplied_bytes && first <= self.persisted)
        };
        while let Some(first) = self.cache.front().map(|entry| entry.index)
            && should_evict(&self.cache, self.cached_bytes, first)
        {
            if let Some(entry) = self.cache.pop_front() {
                self.cached_bytes -= size(&entry);
            }
        }
    }

    /// Reads the entries in `low..high`: at least one, and about `limit` bytes at most.
    pub(crate) fn read(&self, low: u64, high: u64, limit: u64) -> Result<Vec<Entry>, StoreError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        let first_cached = self.first_cached();
        // A scan is several times faster than a lookup per entry, and slower than a single lookup.
        let stored_end = high.min(first_cached);
        let snapshot = (stored_end > low + 1).then(|| self.store.snapshot());
        let range = keys::entries(self.group, low, stored_end);
        let cursor = snapshot
            .as_ref()
            .map(|snapshot| snapshot.scan(range, Order::Ascending));
        let mut cursor = cursor.transpose()?;
        for index in low..high {
            let entry = match (index.checked_sub(first_cached), &mut cursor) {
                (Some(offset), _) => self
                    .cache
                    .get(usize::try_from(offset).unwrap_or(usize::MAX))
                    .cloned(),
                (None, Some(cursor)) => {
                    // Advancing reads the next entry, which may have megabytes.
                    if index > low {
                        cursor.advance()?;
                    }
                    self.read_current(cursor, index)?
                }
                (None, None) => self.read_stored(index)?,
            };
            let entry = entry.ok_or_else(|| {
                StoreError::Corrupt(format!("log entry {index} of group {} is missing", self.group))
            })?;
            bytes += size(&entry) as u64;
            if !found.is_empty() && bytes > limit {
                break;
            }
            found.push(entry);
            if bytes >= limit {
                break;
            }
        }
        Ok(found)
    }

    /// Reads entries without the payloads of normal ones. Raft requests an unbounded range only to look for membership
    /// changes.
    fn read_kinds(&self, low: u64, high: u64) -> Result<Vec<Entry>, StoreError> {
        let kind = |index| {
            let mut read = self.read(index, index + 1, u64::MAX)?;
            let mut entry = read.pop().unwrap_or_default();
            if entry.get_entry_type() == EntryType::EntryNormal {
                entry.data = Default::default();
            }
            Ok(entry)
        };
        (low..high).map(kind).collect()
    }

    fn first_cached(&self) -> u64 {
        let first = self.cache.front();
        first.map_or(self.last.index + 1, |entry| entry.index)
    }

    fn read_stored(&self, index: u64) -> Result<Option<Entry>, StoreError> {
        let key = keys::entry(self.group, index);
        self.store
            .get(&key, |bytes| decode_entry(bytes, index))?
            .transpose()
    }

    /// Reads the entry under the cursor if it has this index.
    fn read_current(&self, cursor: &impl Cursor, index: u64) -> Result<Option<Entry>, StoreError> {
        let stored = cursor
            .entry()
            .filter(|(key, _)| *key == keys::entry(self.group, index));
        stored.map(|(_, bytes)| decode_entry(bytes, index)).transpose()
    }

    /// The term of an entry; `None` when it is not in the log.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        self.term(index).ok()
    }

    fn fail(&self, error: StoreError) {
        self.failed.borrow_mut().get_or_insert(error);
    }
}

fn size(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + 32
}

fn decode_entry(bytes: &[u8], index: u64) -> Result<Entry, StoreError> {
    Ok(records::decode::<WireEntry>("a log entry", bytes)?.into_raft(index))
}

/// The `raft` crate panics on most storage errors. So a failed read returns a harmless placeholder and records the
/// error, which the caller checks before the replica sends anything.
impl<L: OrderedStore> Storage for GroupLog<L> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let hard_state = HardState {
            term: self.record.term,
            vote: self.record.vote,
            // Applied entries were committed, even if a crash lost the commit index. It must not exceed the last index.
            commit: self.record.commit.max(self.applied).min(self.last.index),
            ..HardState::default()
        };
        let members = if self.members == Members::default() {
            ConfState::default()
        } else {
            self.members.to_raft()
        };
        Ok(RaftState::new(hard_state, members))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.record.truncated.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let high = high.min(self.last.index + 1);
        let read = match max_size.into() {
            Some(limit) if low + MAX_STORED_ENTRIES < self.first_cached() => {
                self.read(low, high.min(low + MAX_STORED_ENTRIES), limit)
            }
            Some(limit) => self.read(low, high, limit),
            None => self.read_kinds(low, high),
        };
        Ok(read.unwrap_or_else(|error| {
            self.fail(error);
            Vec::new()
        }))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let truncated = self.record.truncated;
        if index == truncated.index {
            return Ok(truncated.term);
        }

        if index < truncated.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if index > self.last.index {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        if index >= self.last_term_from {
            return Ok(self.last.term);
        }
        match self.read(index, index + 1, u64::MAX) {
            Ok(found) => Ok(found.first().map_or(0, |entry| entry.term)),
            Err(error) => {
                self.fail(error);
                Err(raft::Error::Store(StorageError::Compacted))
            }
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.record.truncated.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last.index)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        match &self.available {
            // The log must continue from the snapshot, and the recipient must be a member in it.
            Some(available)
                if available.index >= request_index.max(self.record.truncated.index)
                    && available.members.contains(ReplicaId::from_raft(to)) =>
            {
                Ok(available.snapshot.clone())
            }
            _ => {
                self.snapshot_requested.set(true);
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}
