//! Bulk steps, which ingest tables.

use pliantdb_core::{APPLY_VERSION, Body, Command, DocumentAction, DocumentChange};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::shard::{Entry, RepackOperation, ShardOperation};
use pliantdb_storage::internal::store::{Fault, MemoryStore, OrderedStore, RocksStore};
use rand::prelude::*;

use super::twin::contents;
use super::{Replica, begin, filled, put, write};
use crate::groups::{GROUP, at, read_all, replicated};
use crate::store::encrypted;

const STEP: RepackOperation = RepackOperation::BulkStep {
    bytes: 800,
    run_bytes: 2_000,
};

/// Its runs have so many steps that their tables are sealed before they end.
const SMALL_STEP: RepackOperation = RepackOperation::BulkStep {
    bytes: 20,
    run_bytes: 1_280,
};

fn is_copied(replica: &Replica<impl OrderedStore>) -> bool {
    replica.state.segments().repack.as_ref().unwrap().is_copied
}

fn change(rng: &mut StdRng) -> DocumentChange {
    let body = Body::of(&"x".repeat(rng.random_range(0..60))).unwrap();
    let action = if rng.random_bool(0.3) {
        DocumentAction::Delete
    } else {
        DocumentAction::Put {
            body,
            emitted: Vec::new(),
        }
    };
    DocumentChange {
        action,
        ..put(&format!("d{}", rng.random_range(0..120)))
    }
}

/// Repacks three times under inserts, updates and deletes, and compares the result with a replica that has only the writes.
fn repack_under_writes<S: OrderedStore>(seed: u64, store: S) -> Vec<Entry> {
    let (mut rng, mut log) = (StdRng::seed_from_u64(seed), Vec::new());
    let (mut replica, mut twin) = (Replica::on(store), Replica::on(MemoryStore::default()));
    let mut apply = |replica: &mut Replica<S>, writes, operation| {
        for _ in 0..writes {
            let command = Command::new(twin.next_time(), write(vec![change(&mut rng)], None));
            let entry = Entry::from(twin.entry(Some(command)));
            assert_eq!(replica.apply(&entry), twin.apply(&entry));
            log.push(entry);
        }
        twin.advance(RepackOperation::Abort);
        log.push(replica.shard_entry(ShardOperation::Repack(RepackOperation::clone(&operation))));
        replica.advance(operation);
    };
    for (cuts, step) in [
        ([0, 100, 256], STEP),
        ([0, 50, 256], STEP),
        ([0, 80, 256], SMALL_STEP),
    ] {
        apply(&mut replica, 100, begin(&cuts));
        while !is_copied(&replica) {
            apply(&mut replica, 2, step.clone());
        }
        apply(&mut replica, 2, RepackOperation::Commit);
    }
    assert_eq!(contents(&*replica.store), contents(&*twin.store), "seed {seed}");
    assert_eq!(read_all(&replica.state), read_all(&twin.state), "seed {seed}");
    assert_eq!(replica.store.tables().unwrap().list().unwrap(), []);
    log
}

#[test]
fn encrypted_tables_include_the_writes_during_their_run() {
    let directory = tempfile::tempdir().unwrap();
    repack_under_writes(
        0,
        encrypted(RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap()),
    );
}

#[test]
fn crash_leaves_exactly_the_state_of_an_earlier_entry() {
    for seed in 1..4 {
        let log = repack_under_writes(seed, MemoryStore::default());
        let [mut steady, mut crashing] = [(); 2].map(|()| Replica::on(MemoryStore::default()));
        let applied = |replica: &Replica| replica.state.position().index as usize;
        let mut rng = StdRng::seed_from_u64(seed);
        crashing.store.sync().unwrap();
        while applied(&crashing) < log.len() {
            for entry in log.iter().skip(applied(&crashing)).take(70) {
                crashing.apply(entry);
            }
            crashing.store.crash_keeping(rng.random_range(0..70));
            crashing.reopen();
            for entry in &log[applied(&steady)..applied(&crashing)] {
                steady.apply(entry);
            }
            assert_eq!(
                replicated(&*crashing.store),
                replicated(&*steady.store),
                "seed {seed}"
            );
            assert_eq!(read_all(&crashing.state), read_all(&steady.state), "seed {seed}");
        }
    }
}

#[test]
fn removed_replica_leaves_no_tables() {
    let directory = tempfile::tempdir().unwrap();
    let mut replica =
        Replica::on(RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap());
    replica
        .command(write(
            (0..50).map(|number| put(&format!("d{number}"))).collect(),
            None,
        ))
        .unwrap();
    for operation in [begin(&[0, 256]), STEP, STEP] {
        replica.advance(operation);
    }
    let tables = || replica.store.tables().unwrap().list().unwrap().len();
    assert_eq!(tables(), 1);
    GroupState::destroy(&replica.store, GROUP).unwrap();
    assert_eq!(tables(), 0);
}

#[test]
fn ingestion_on_a_full_disk_fails_like_a_write() {
    let (mut replica, step) = (
        filled(),
        RepackOperation::BulkStep {
            bytes: 1,
            run_bytes: 1,
        },
    );
    replica.advance(begin(&[0, 256]));
    replica.advance(step.clone());
    replica.store.set_fault(Fault::NoSpace);
    let entry = replica.shard_entry(ShardOperation::Repack(step));
    let applied = replica.state.apply_entries(APPLY_VERSION, &[entry]);
    assert!(matches!(applied, Err(StorageError::Commit(_))), "{applied:?}");
}

#[test]
fn most_bytes_bypass_the_batches() {
    let mut replica = Replica::on(MemoryStore::default());
    replica
        .command(write(
            (0..3_000).map(|number| put(&format!("d{number}"))).collect(),
            None,
        ))
        .unwrap();
    let stored = replica.store.counters().bytes;
    replica.advance(begin(&[0, 128, 256]));
    while !is_copied(&replica) {
        replica.advance(RepackOperation::BulkStep {
            bytes: 12_000,
            run_bytes: 20_000,
        });
    }
    assert!(replica.store.counters().bytes - stored < stored / 5);
}

#[test]
fn suspended_run_starts_over_and_loses_nothing() {
    let copied_after = |pause_ms| {
        let (mut replica, step) = (
            filled(),
            RepackOperation::BulkStep {
                bytes: 1,
                run_bytes: u32::MAX,
            },
        );
        let before = contents(&*replica.store);
        replica.advance(begin(&[0, 128, 256]));
        (0..5).for_each(|_| replica.advance(step.clone()));
        let mut late = replica.shard_entry(ShardOperation::Repack(step.clone()));
        late.shard_command.as_mut().unwrap().timestamp = at(pause_ms);
        replica.apply(&late);
        let copied = replica.state.segments().repack.as_ref().unwrap().copied_bytes;
        while !is_copied(&replica) {
            replica.advance(step.clone());
        }

        replica.advance(RepackOperation::Commit);
        assert_eq!(contents(&*replica.store), before);
        copied
    };
    assert!(copied_after(3_600_000) < copied_after(60_000));
}
