//! Model-based tests of the log, including crashes and corrupt stores.

use pliantdb_fuzzing::{Input, RUNS, bytes};
use pliantdb_storage::internal::store::{Durability, Fault, MemoryStore};
use proptest::prelude::*;
use raft::eraftpb::EntryType;

use super::*;
use crate::ids::{Epoch, Incarnation, NodeId};
use crate::membership::{GroupConfig, MembershipChange};
use crate::wire::payload::Payload;

const GROUP: GroupId = GroupId::new(1);

fn replica(generation: u32) -> ReplicaId {
    ReplicaId::new(NodeId::new(1), generation)
}

fn point(index: u64, term: u64) -> EntryId {
    EntryId { index, term }
}

fn record() -> LogRecord {
    LogRecord {
        replica: replica(1),
        incarnation: Incarnation::FIRST,
        term: 1,
        vote: 0,
        commit: 1,
        truncated: point(1, 1),
        created: Epoch::default(),
        forced: None,
        fork: None,
    }
}

fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    let is_membership = bytes % 7 == 3;
    let payload = vec![u8::try_from(index % 251).unwrap(); bytes];
    WireEntry {
        term,
        is_membership,
        payload: payload.into(),
    }
    .into_raft(index)
}

fn context() -> GetEntriesContext {
    GetEntriesContext::empty(false)
}

/// The expected contents of the log.
#[derive(Debug, Clone)]
struct Model {
    truncated: EntryId,
    entries: Vec<Entry>,
}

impl Model {
    fn last(&self) -> EntryId {
        let last = self.entries.last().map(|entry| point(entry.index, entry.term));
        last.unwrap_or(self.truncated)
    }
}

struct Harness {
    store: Arc<MemoryStore>,
    log: GroupLog<MemoryStore>,
    model: Model,
    /// The model at the last sync, followed by the model after each unsynced batch.
    history: Vec<Model>,
    persisted: u64,
    applied: u64,
}

impl Harness {
    fn new() -> Self {
        let store = Arc::new(MemoryStore::default());
        let log = GroupLog::create(Arc::clone(&store), GROUP, record(), Members::default());
        let model = Model {
            truncated: point(1, 1),
            entries: Vec::new(),
        };
        let harness = Self {
            store,
            log,
            history: vec![model.clone()],
            model,
            persisted: 1,
            applied: 1,
        };
        let mut batch = Batch::default();
        harness.log.put_record(&mut batch).unwrap();
        harness.store.write(&batch, Durability::Synced).unwrap();
        harness
    }

    fn write(&mut self, batch: &Batch) {
        self.store.write(batch, Durability::Buffered).unwrap();
        self.history.push(self.model.clone());
    }

    fn append(&mut self, back: u64, sizes: &[u16]) {
        // Committed entries are never replaced, and applied ones are committed.
        let first = (self.model.last().index + 1)
            .saturating_sub(back)
            .max(self.applied + 1);
        let term = self.model.last().term + u64::from(first <= self.model.last().index);
        let entries = (first..)
            .zip(sizes)
            .map(|(index, bytes)| entry(index, term, usize::from(*bytes)));
        let entries: Vec<Entry> = entries.collect();
        let mut batch = Batch::default();
        self.log.append(&mut batch, entries.clone()).unwrap();
        if !entries.is_empty() {
            self.model.entries.retain(|entry| entry.index < first);
            self.persisted = self.persisted.min(first - 1);
        }
        self.model.entries.extend(entries);
        self.write(&batch);
    }

    fn sync(&mut self) {
        self.store.sync().unwrap();
        self.history = vec![self.model.clone()];
        self.persisted = self.model.last().index;
        self.log.set_persisted(self.persisted);
    }

    fn apply(&mut self, count: u64) {
        self.applied = (self.applied + count).min(self.persisted.max(self.applied));
        self.log.set_applied(self.applied);
    }

    fn truncate(&mut self, index: u64) {
        let index = index.min(self.applied);
        let mut batch = Batch::default();
        self.log.truncate(&mut batch, index).unwrap();
        if let Some(entry) = self.model.entries.iter().find(|entry| entry.index == index) {
            self.model.truncated = point(entry.index, entry.term);
            self.model.entries.retain(|entry| entry.index > index);
        }
        self.write(&batch);
    }

    fn reset(&mut self, ahead: u64) {
        let last = self.model.last();
        let at = point(last.index + ahead, last.term + 1);
        let mut batch = Batch::default();
        self.log.reset(&mut batch, at, Members::default()).unwrap();
        self.model = Model {
            truncated: at,
            entries: Vec::new(),
        };
        (self.persisted, self.applied) = (at.index, at.index);
        self.write(&batch);
    }

    fn crash(&mut self, kept: usize) {
        let kept = kept % self.history.len();
        self.store.crash_keeping(kept);
        self.model = self.history.swap_remove(kept);
        self.history = vec![self.model.clone()];
        let records = read_records(self.store.as_ref()).unwrap();
        let record = records.get(&GROUP).cloned().unwrap();
        // The applied index may lag the log, but never exceeds it.
        self.applied = self
            .model
            .truncated
            .index
            .max(self.applied.min(self.model.last().index));
        self.persisted = self.model.last().index;
        let store = Arc::clone(&self.store);
        self.log = GroupLog::open(store, GROUP, record, Members::default(), self.applied).unwrap();
    }

    /// Asserts that the log matches the model.
    fn assert_matches_model(&self) {
        let (log, model) = (&self.log, &self.model);
        let last = model.last();
        assert_eq!((log.truncated(), log.last()), (model.truncated, last));
        assert_eq!(log.len(), model.entries.len() as u64);
        assert_eq!(log.first_index(), Ok(model.truncated.index + 1));
        assert_eq!(log.last_index(), Ok(last.index));
        assert_eq!(log.term(model.truncated.index), Ok(model.truncated.term));
        for entry in &model.entries {
            assert_eq!(log.term(entry.index), Ok(entry.term));
        }
        let before = model.truncated.index.checked_sub(1);
        if let Some(before) = before {
            assert_eq!(log.term(before), Err(raft::Error::Store(StorageError::Compacted)));
        }
        assert_eq!(
            log.term(last.index + 1),
            Err(raft::Error::Store(StorageError::Unavailable))
        );
        let first = model.truncated.index + 1;
        assert_eq!(log.read(first, last.index + 1, u64::MAX).unwrap(), model.entries);
        // Raft gets a long backlog in steps.
        let step = log.entries(first, last.index + 1, u64::MAX, context()).unwrap();
        assert!(step.len() >= model.entries.len().min(MAX_STORED_ENTRIES as usize));
        assert!(model.entries.starts_with(&step));
        assert_eq!(
            log.entries(model.truncated.index, last.index + 1, u64::MAX, context()),
            Err(raft::Error::Store(StorageError::Compacted))
        );
        if let Some(entry) = model.entries.first() {
            let one = log.entries(first, last.index + 1, 0, context()).unwrap();
            assert_eq!(one, std::slice::from_ref(entry), "at least one");
            // A limit that fits exactly the first two entries.
            let two = log.entries(
                first,
                last.index + 1,
                model.entries.iter().take(2).map(size).sum::<usize>() as u64,
                context(),
            );
            assert_eq!(
                two.unwrap(),
                model.entries.get(..2.min(model.entries.len())).unwrap()
            );
        }
        let state = log.initial_state().unwrap().hard_state;
        assert!(state.commit >= self.applied.min(last.index) && state.commit <= last.index);
        assert_eq!(log.failure(), None);
        // Unpersisted entries must be cached.
        let in_memory = log.cache.front().map_or(last.index + 1, |entry| entry.index);
        assert!(in_memory <= self.persisted + 1);
        assert_eq!(log.cached_bytes, log.cache.iter().map(size).sum::<usize>());
    }
}

#[derive(Debug, Clone)]
enum Action {
    Append(u64, Vec<u16>),
    Many,
    Sync,
    Apply(u64),
    Truncate(u64),
    Reset(u64),
    Crash(usize),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        6 => (0_u64..4, proptest::collection::vec(0_u16..200, 0..6)).prop_map(|(back, sizes)| Action::Append(back, sizes)),
        1 => Just(Action::Many),
        4 => Just(Action::Sync),
        4 => (0_u64..400).prop_map(Action::Apply),
        2 => (0_u64..500).prop_map(Action::Truncate),
        1 => (1_u64..9).prop_map(Action::Reset),
        2 => any::<usize>().prop_map(Action::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn log_matches_model(actions in proptest::collection::vec(action(), 1..40)) {
        let mut harness = Harness::new();
        for action in &actions {
            match action {
                Action::Append(back, sizes) => harness.append(*back, sizes),
                // More entries than the cache holds.
                Action::Many => harness.append(0, &[1; 300]),
                Action::Sync => harness.sync(),
                Action::Apply(count) => harness.apply(*count),
                Action::Truncate(index) => harness.truncate(*index),
                Action::Reset(ahead) => harness.reset(*ahead),
                Action::Crash(kept) => harness.crash(*kept),
            }
            harness.assert_matches_model();
        }
    }

    #[test]
    fn read_errors_are_recorded(
        count in 1_u64..600,
        low in 1_u64..700,
        length in 0_u64..700,
        is_reopened in any::<bool>(),
    ) {
        let mut harness = Harness::new();
        for _ in 0..count {
            harness.append(0, &[5]);
        }
        // Entries of the last term need no read.
        harness.append(1, &[5]);
        harness.sync();
        harness.apply(count);
        if is_reopened {
            harness.crash(0);
        }
        harness.store.set_fault(Fault::Corrupt { prefix: vec![1] });
        let last = harness.model.last().index;
        let high = (low + length).min(last + 1);
        let first_cached = harness.log.cache.front().map_or(last + 1, |entry| entry.index);
        let (low, reads_store) = (low.max(2), low.max(2) < high.min(first_cached));
        if low < high {
            let found = harness.log.entries(low, high, u64::MAX, context()).unwrap();
            prop_assert_eq!(found.is_empty(), reads_store);
        }
        prop_assert_eq!(harness.log.failure().is_some(), low < high && reads_store);
        for index in 1..=last {
            let term = harness.log.term(index);
            prop_assert_eq!(term.is_ok(), index == 1 || index == last || index >= first_cached);
        }
        prop_assert_eq!(harness.log.failure().is_some(), first_cached > 2 && last > 2);
    }
}

#[test]
fn open_fails_on_corrupt_last_entry() {
    let mut harness = Harness::new();
    harness.append(0, &[5, 6]);
    harness.sync();
    harness.store.set_fault(Fault::Corrupt { prefix: vec![1] });
    let store = Arc::clone(&harness.store);
    assert!(GroupLog::open(store, GROUP, record(), Members::default(), 1).is_err());
}

#[test]
fn long_backlog_is_read_in_bounded_steps() {
    let mut harness = Harness::new();
    harness.append(0, &[4; 2_000]);
    harness.sync();
    harness.apply(2_000);
    let (mut read, end) = (Vec::new(), harness.model.last().index + 1);
    while read.len() < harness.model.entries.len() {
        let step = harness
            .log
            .entries(2 + read.len() as u64, end, 1 << 20, context())
            .unwrap();
        assert!((1..=MAX_STORED_ENTRIES as usize + CACHED_ENTRIES).contains(&step.len()));
        read.extend(step);
    }
    assert_eq!(read, harness.model.entries);
}

#[test]
fn missing_entry_is_a_read_error() {
    let mut harness = Harness::new();
    harness.append(0, &[5, 6, 8]);
    harness.sync();
    let mut batch = Batch::default();
    batch.delete(keys::entry(GROUP, 3));
    harness.store.write(&batch, Durability::Synced).unwrap();
    harness.crash(0);
    assert_eq!(harness.log.entries(2, 5, u64::MAX, context()), Ok(Vec::new()));
    assert!(matches!(harness.log.failure(), Some(StoreError::Corrupt(_))));
}

#[test]
fn unpersisted_entries_stay_cached() {
    let store = Arc::new(MemoryStore::default());
    let mut log = GroupLog::create(store, GROUP, record(), Members::default());
    let mut append = |term, indexes: std::ops::Range<u64>, persisted| {
        let entries: Vec<Entry> = indexes.map(|index| entry(index, term, 1)).collect();
        // The batch is never written.
        log.append(&mut Batch::default(), entries.clone()).unwrap();
        log.set_persisted(persisted);
        log.set_applied(log.last().index);
        let (first, last) = (entries[0].index, log.last().index);
        assert_eq!(log.entries(first, last + 1, u64::MAX, context()), Ok(entries));
        assert_eq!(log.failure(), None);
    };
    append(1, 2..600, 1);
    append(1, 600..700, 699);
    append(2, 400..1000, 1);
}

#[test]
fn logs_of_different_groups_are_isolated() {
    let mut harness = Harness::new();
    harness.append(0, &[5, 6]);
    harness.sync();
    let other = GroupId::new(2);
    let mut log = GroupLog::create(Arc::clone(&harness.store), other, record(), Members::default());
    let mut batch = Batch::default();
    log.append(&mut batch, vec![entry(2, 1, 4)]).unwrap();
    log.reset(&mut batch, point(9, 2), Members::default()).unwrap();
    let tombstone = Tombstone {
        incarnation: Incarnation::FIRST,
        replica: replica(1),
    };
    GroupLog::<MemoryStore>::destroy(other, &mut batch, tombstone).unwrap();
    harness.store.write(&batch, Durability::Synced).unwrap();
    harness.assert_matches_model();
    assert_eq!(read_tombstone(harness.store.as_ref(), other), Ok(Some(tombstone)));
    assert_eq!(read_tombstone(harness.store.as_ref(), GROUP), Ok(None));
    assert_eq!(read_records(harness.store.as_ref()).unwrap().len(), 1);
    harness.crash(0);
    harness.assert_matches_model();
}

#[test]
fn snapshot_is_offered_only_to_members_and_if_recent_enough() {
    let harness = &mut Harness::new();
    let to = ReplicaId::new(NodeId::new(2), 1);
    let members = Members::new([to].into(), std::collections::BTreeSet::new());
    let unavailable = Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
    assert_eq!(harness.log.snapshot(0, to.to_raft()), unavailable);
    assert!(harness.log.take_snapshot_request() && !harness.log.take_snapshot_request());
    let snapshot = crate::wire::raft::raft_snapshot(7, point(5, 1), &members);
    harness.log.set_available(Some(AvailableSnapshot {
        snapshot: snapshot.clone(),
        index: 5,
        members,
    }));
    assert_eq!(harness.log.snapshot(5, to.to_raft()), Ok(snapshot));
    assert!(!harness.log.take_snapshot_request());
    for (index, replica) in [(6, to), (0, replica(1))] {
        assert!(
            harness.log.snapshot(index, replica.to_raft()).is_err(),
            "the snapshot is too old, or the replica is not a member"
        );
        assert!(harness.log.take_snapshot_request());
    }
}

fn members() -> Members {
    Members {
        voters: [1, 2, 3].map(replica).into(),
        learners: [4].map(replica).into(),
        outgoing: [1, 5].map(replica).into(),
        learners_next: [5].map(replica).into(),
    }
}

/// See docs/contributing/testing.md.
#[test]
fn fuzz_records() {
    let config = GroupConfig {
        incarnation: Incarnation::FIRST,
        members: members(),
        epoch: Epoch::default().next(),
        changed_at: 8,
    };
    let record = LogRecord {
        forced: Some(config),
        fork: Some(point(3, 1)),
        ..record()
    };
    let change = MembershipChange::EnterJoint {
        voters: members().voters,
    };
    let epoch = Epoch::default().next();
    let payloads = [
        Payload::Command(vec![1, 2, 3]),
        Payload::Epoch(epoch),
        Payload::Membership { epoch, change },
        Payload::Meta(crate::meta::MetaCommand::Settled { group: GROUP, epoch }),
    ];
    let mut seeds = vec![records::encode(&record).unwrap()];
    for payload in payloads {
        let is_membership = matches!(payload, Payload::Membership { .. });
        let payload = payload.encode();
        seeds.push(payload.clone());
        let entry = WireEntry {
            term: 3,
            is_membership,
            payload: payload.into(),
        };
        seeds.push(records::encode(&entry).unwrap());
    }
    bolero::check!()
        .with_iterations(RUNS)
        .with_type::<Input>()
        .for_each(|input| {
            let bytes = bytes(input, &seeds);
            if let Ok(record) = records::decode::<LogRecord>("a record", &bytes) {
                let again = records::decode("a record", &records::encode(&record).unwrap());
                assert_eq!(again, Ok(record));
            }
            if let Ok(entry) = records::decode::<WireEntry>("an entry", &bytes) {
                let raft_entry = entry.clone().into_raft(1);
                assert_eq!(
                    raft_entry.get_entry_type() != EntryType::EntryNormal,
                    entry.is_membership
                );
                assert_eq!(WireEntry::from_raft(raft_entry), entry);
            }
            if let Ok(Some(payload)) = Payload::decode(&bytes) {
                assert_eq!(Payload::decode(&payload.encode()), Ok(Some(payload)));
            }
        });
}

#[test]
fn cache_of_unapplied_entries_is_bounded() {
    let mut harness = Harness::new();
    harness.log.set_unapplied_limit(10_000);
    harness.append(0, &[1_000; 100]);
    assert!(
        harness.log.cached_bytes() > 100_000,
        "unpersisted entries stay cached"
    );
    harness.sync();
    assert!(
        harness.log.cached_bytes() <= 10_000,
        "{}",
        harness.log.cached_bytes()
    );
    let entries = harness.model.entries.clone();
    let last = harness.model.last().index;
    let read = harness.log.entries(2, last + 1, u64::MAX, context()).unwrap();
    assert_eq!(read, entries);
    // Raft requests an unbounded range only to inspect entry types.
    let kinds = harness.log.entries(2, last + 1, None, context()).unwrap();
    assert_eq!(kinds.len(), 100);
    assert!(kinds.iter().all(|kind| kind.data.is_empty()));
}

#[test]
fn read_ends_without_touching_the_entry_after_its_limit() {
    let mut harness = Harness::new();
    harness.append(0, &[1000; 3]);
    harness.sync();
    harness.apply(3);
    harness.log.release_cache();
    let mut damage = Batch::default();
    damage.delete(keys::entry(GROUP, 3));
    harness.write(&damage);
    assert_eq!(harness.log.read(2, 5, 1000).unwrap(), harness.model.entries[..1]);
    assert!(harness.log.read(2, 5, 3000).is_err());
}
