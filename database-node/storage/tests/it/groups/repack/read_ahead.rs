//! The caches of bulk steps.

use pliantdb_core::{Body, Command, DocumentAction, DocumentChange, Operation};
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::shard::{Entry, RepackOperation, ShardOperation};
use pliantdb_storage::internal::store::{Fault, MemoryStore, OrderedStore, RocksStore};
use rand::prelude::*;

use super::{Replica, begin, filled, put, write};
use crate::groups::{at, replicated, shard};

fn step(bytes: u32) -> RepackOperation {
    RepackOperation::BulkStep {
        bytes,
        run_bytes: 20 * bytes,
    }
}

fn trim(millis: u64) -> Operation {
    Operation::TrimChanges {
        database: shard(0, 8).database,
        before: at(millis),
    }
}

fn random_write(rng: &mut StdRng, step_bytes: u32) -> Operation {
    let body = Body::of(&"x".repeat(rng.random_range(0..step_bytes as usize / 4))).unwrap();
    let action = if rng.random_bool(0.3) {
        DocumentAction::Delete
    } else {
        DocumentAction::Put {
            body,
            emitted: Vec::new(),
        }
    };
    write(
        vec![DocumentChange {
            action,
            ..put(&format!("d{}", rng.random_range(0..300)))
        }],
        None,
    )
}

#[test]
fn cached_steps_equal_those_of_a_replica_that_keeps_restarting() {
    // The large steps are read on another thread.
    for (seed, bytes) in [(1, 400), (2, 400), (3, 1_000), (4, 40_000)] {
        let mut rng = StdRng::seed_from_u64(seed);
        let [mut cached, mut restarting] = [(); 2].map(|()| Replica::on(MemoryStore::default()));
        let mut trimmed = 0;
        while !cached
            .state
            .segments()
            .repack
            .as_ref()
            .is_some_and(|repack| repack.is_copied)
        {
            let command =
                |operation| Entry::from(cached.entry(Some(Command::new(cached.next_time(), operation))));
            let entry = match (cached.state.position().index, rng.random_range(0..10)) {
                (500, _) => cached.shard_entry(ShardOperation::Repack(begin(&[0, 100, 256]))),
                (501.., 0 | 1) => {
                    restarting.reopen();
                    cached.shard_entry(ShardOperation::Repack(step(rng.random_range(bytes..2 * bytes))))
                }
                (501.., 2) => {
                    trimmed += rng.random_range(0..200);
                    command(trim(trimmed))
                }
                _ => command(random_write(&mut rng, bytes)),
            };
            assert_eq!(cached.apply(&entry), restarting.apply(&entry), "seed {seed}");
            assert_eq!(
                cached.state.segments(),
                restarting.state.segments(),
                "seed {seed}"
            );
        }
        assert!(
            replicated(&*cached.store) == replicated(&*restarting.store),
            "seed {seed}"
        );
    }
}

#[test]
fn step_after_a_trim_reads_no_stored_document() {
    let mut replica = filled();
    replica.repack(&[0, 256]);
    let stored = replicated(&*replica.store);
    let (document, _) = stored
        .iter()
        .find(|(key, _)| key.ends_with(b"plain\0d0"))
        .unwrap();
    for operation in [begin(&[0, 128, 256]), step(100), step(100)] {
        replica.advance(operation);
    }
    replica.command(trim(5)).unwrap();
    replica.store.set_fault(Fault::Corrupt {
        prefix: document[..7].to_vec(),
    });
    replica.advance(step(100));
}

#[test]
fn trim_removes_only_the_tables_of_a_suspended_run() {
    let directory = tempfile::tempdir().unwrap();
    let mut replica =
        Replica::on(RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap());
    replica
        .command(write(
            (0..50).map(|number| put(&format!("d{number}"))).collect(),
            None,
        ))
        .unwrap();
    for operation in [begin(&[0, 256]), step(100), step(100)] {
        replica.advance(operation);
    }
    let tables = [10_000, 3_600_000].map(|millis| {
        replica.apply(&replica.entry(Some(Command::new(at(millis), trim(millis)))).into());
        replica.store.tables().unwrap().list().unwrap().len()
    });
    assert_eq!(tables, [1, 0]);
}
