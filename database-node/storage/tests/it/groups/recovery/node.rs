//! All shards of a database in one store, with a clock that ticks once per entry.

use std::sync::Arc;

use pliantdb_core::{APPLY_VERSION, Command, GroupId, Operation, Response, Subslot, Timestamp};
use pliantdb_storage::internal::DatabaseId;
use pliantdb_storage::internal::group::{
    GroupState, Handover, HandoverCommand, LogEntry, Position, hand_over, released_to,
};
use pliantdb_storage::internal::recovery::block;
use pliantdb_storage::internal::shard::{
    ArchiveRead, Entry, EntryResult, RecoveryOperation, ShardCommand, ShardOperation, ShardOutcome,
    ShardSnapshot,
};
use pliantdb_storage::internal::store::{MemoryStore, OrderedStore};

use super::super::{GROUP, at, read_all, shard};
use super::{Base, SLOTS, all_slots, put, transact};
use crate::store::{Entries, everything};

pub(super) struct Node<S = MemoryStore> {
    pub(super) store: Arc<S>,
    /// In slot order.
    pub(super) shards: Vec<GroupState<S>>,
    pub(super) now_ms: u64,
    pub(super) log: Vec<Entry>,
}

impl Node {
    pub(super) fn in_memory(database: u32) -> Self {
        Self::new(MemoryStore::default(), database)
    }
}

impl<S: OrderedStore> Node<S> {
    pub(super) fn new(store: S, database: u32) -> Self {
        Self::with_layout(store, database, false)
    }

    pub(super) fn with_layout(store: S, database: u32, is_packed: bool) -> Self {
        let (store, mut whole) = (Arc::new(store), shard(0, SLOTS));
        whole.entry.id = DatabaseId::from(database);
        Self {
            shards: vec![
                GroupState::create_for_cluster(&store, GROUP, whole, Position::default(), is_packed).unwrap(),
            ],
            store,
            now_ms: 0,
            log: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        at(self.now_ms)
    }

    pub(super) fn shard_of(&self, slot: Subslot) -> usize {
        self.shards
            .iter()
            .position(|state| state.shard().range().contains(&slot))
            .unwrap()
    }

    fn next_entry(&mut self, shard: usize) -> LogEntry {
        self.now_ms += 1;
        LogEntry {
            index: self.shards[shard].position().index + 1,
            term: 1,
            command: None,
            config: None,
        }
    }

    fn apply(&mut self, shard: usize, entry: Entry) -> EntryResult {
        self.log.push(entry.clone());
        let results = self.shards[shard].apply_entries(APPLY_VERSION, &[entry]);
        results.unwrap().remove(0).unwrap()
    }

    pub(super) fn write(&mut self, shard: usize, operation: Operation) -> EntryResult {
        let mut entry = self.next_entry(shard);
        entry.command = Some(Command::new(self.now(), operation));
        self.apply(shard, entry.into())
    }

    /// Writes documents to the first shard, in one transaction.
    pub(super) fn fill(&mut self, ids: impl Iterator<Item = String>, bytes: usize) {
        let result = self.write(0, transact(ids.map(|id| put(&id, bytes, Vec::new())).collect()));
        assert!(matches!(result, EntryResult::Command(Ok(_))), "{result:?}");
    }

    pub(super) fn propose(&mut self, shard: usize, operation: ShardOperation) -> ShardOutcome {
        self.now_ms = self.now_ms.max(operation.after().millis());
        let log = self.next_entry(shard);
        let shard_command = Some(Box::new(ShardCommand {
            version: APPLY_VERSION,
            timestamp: self.now(),
            operation,
        }));
        match self.apply(shard, Entry { log, shard_command }) {
            EntryResult::Shard(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn attempt(&mut self, operation: RecoveryOperation) -> ShardOutcome {
        self.propose(0, ShardOperation::Recovery(operation))
    }

    pub(super) fn complete(&mut self, shard: usize, operation: RecoveryOperation) {
        let outcome = self.propose(shard, ShardOperation::Recovery(operation));
        assert_eq!(outcome, ShardOutcome::Done(self.now()));
    }

    /// Starts timeline 1 of owner 1.
    pub(super) fn start_archive(&mut self, max_bytes: u64) -> Timestamp {
        for shard in 0..self.shards.len() {
            let slots = self.shards[shard].shard().range();
            self.complete(
                shard,
                RecoveryOperation::StartArchive {
                    slots,
                    owner: 1,
                    timeline: 1,
                    max_bytes,
                },
            );
        }
        self.now()
    }

    pub(super) fn trim_archive(&mut self, until: Timestamp) {
        for shard in 0..self.shards.len() {
            let slots = self.shards[shard].shard().range();
            self.complete(
                shard,
                RecoveryOperation::TrimArchive {
                    slots,
                    timeline: 1,
                    until,
                },
            );
        }
    }

    pub(super) fn read_archive(&self, after: Timestamp, until: Timestamp) -> Result<Vec<u8>, String> {
        let (mut list, mut next) = (Vec::new(), Some(Vec::new()));
        while let Some(cursor) = next {
            next = self.read_page(after, until, cursor, &mut list)?;
        }
        Ok(list)
    }

    /// Returns the next cursor.
    pub(super) fn read_page(
        &self,
        after: Timestamp,
        until: Timestamp,
        cursor: Vec<u8>,
        list: &mut Vec<u8>,
    ) -> Result<Option<Vec<u8>>, String> {
        let read = ArchiveRead {
            timeline: 1,
            slots: all_slots(),
            after,
            until,
            cursor,
        };
        let page = self.shards[self.shard_of(read.slot())]
            .read_archive(&read)
            .unwrap()?;
        assert!(page.bytes < 5 << 20);
        list.append(&mut block::decompress(&page.compressed).unwrap());
        Ok(page.next)
    }

    /// Applies the next entry of a repack. Returns `false` if the shard has these segments.
    pub(super) fn advance_repack(&mut self, shard: usize, boundaries: &[Subslot], bytes: u32) -> bool {
        let Some(operation) = self.shards[shard].segments().next_operation(boundaries, bytes) else {
            return false;
        };
        let outcome = self.propose(shard, ShardOperation::Repack(crate::groups::in_bulk(operation)));
        assert!(matches!(outcome, ShardOutcome::Done(_)), "{outcome:?}");
        true
    }

    /// Repacks the first shard.
    pub(super) fn repack(&mut self, boundaries: &[Subslot]) {
        while self.advance_repack(0, boundaries, 1 << 20) {}
    }

    /// Does nothing at a shard's first slot, within a segment, or during a repack or a schema change.
    pub(super) fn split(&mut self, slot: Subslot) {
        let donor = self.shard_of(slot);
        let old = self.shards[donor].shard().clone();
        if old.range().start < slot && self.can_release(donor, slot) {
            let empty = old.with_range(slot..slot);
            let group = GroupId::new(100 + self.now_ms);
            let state = GroupState::create_for_cluster(&self.store, group, empty, Position::default(), false);
            self.shards.insert(donor + 1, state.unwrap());
            self.transfer(donor, donor + 1, slot);
        }
    }

    /// Merges a shard into the preceding one, if that is possible.
    pub(super) fn merge(&mut self, donor: usize) {
        let start = self.shards[donor].shard().range().start;
        if donor > 0 && self.can_release(donor, start) {
            self.transfer(donor, donor - 1, start);
            let group = self.shards.remove(donor).group();
            GroupState::destroy(&self.store, group).unwrap();
        }
    }

    fn can_release(&self, shard: usize, at: Subslot) -> bool {
        self.shards[shard].segments().can_release(at)
            && self.shards[shard]
                .monitor()
                .status()
                .locks
                .holders(None)
                .is_empty()
    }

    fn transfer(&mut self, from: usize, to: usize, first_slot: Subslot) {
        let (recipient, slots) = (
            self.shards[to].group(),
            first_slot..self.shards[from].shard().range().end,
        );
        self.hand_over(from, Handover::Release { recipient, slots });
        let released = released_to(&*self.store, recipient).unwrap().unwrap();
        self.hand_over(to, Handover::Adopt(released));
    }

    fn hand_over(&mut self, shard: usize, handover: Handover) {
        assert!(self.shards[shard].accepts(&handover));
        let entry = self.next_entry(shard);
        let command = HandoverCommand {
            version: APPLY_VERSION,
            timestamp: self.now(),
            handover,
        };
        let group = self.shards.remove(shard).group();
        hand_over(&*self.store, group, &entry, &command).unwrap();
        self.shards
            .insert(shard, GroupState::open(&self.store, group).unwrap().unwrap());
    }

    pub(super) fn open_snapshots(&self) -> Vec<ShardSnapshot<S>> {
        self.shards
            .iter()
            .map(|state| state.open_shard_snapshot().unwrap())
            .collect()
    }

    /// Exports a database with one shard.
    pub(super) fn base(&self) -> Base {
        let parts = self.open_snapshots();
        let at = parts[0].bounds().last_write;
        assert!(parts[0].seal(at));
        Base::read(&parts, at)
    }

    /// The records in these spaces. Each key starts with the index of its segment's first subslot, whatever the segment's id.
    pub(super) fn records_in(&self, spaces: &[u8]) -> Entries {
        let records = everything(&*self.store)
            .into_iter()
            .filter(|(key, _)| key[..4] != [0; 4] && spaces.contains(&key[6]));
        let mut records = Vec::from_iter(records.map(|(key, value)| {
            let id = u16::from_be_bytes([key[4], key[5]]);
            let start = if id < SLOTS { id * 32 } else { (id - 8192) / 2 };
            ([&start.to_be_bytes(), &key[6..]].concat(), value)
        }));
        records.sort();
        records
    }

    /// The records that a restore must reproduce.
    pub(super) fn records(&self) -> Entries {
        self.records_in(&[1, 2, 4, 5, 6, 9, 10])
    }

    pub(super) fn check_counts(&self) {
        let counts = self
            .shards
            .iter()
            .flat_map(read_all)
            .map(|response| match response {
                Response::Count(count) => count,
                _ => 0,
            });
        assert_eq!(counts.sum::<u64>(), self.records_in(&[1]).len() as u64);
    }
}
