//! The loading of blocks, with retries and crashes.

use std::sync::Arc;

use pliantdb_core::APPLY_VERSION;
use pliantdb_storage::internal::SecretKey;
use pliantdb_storage::internal::group::{GroupState, clean_up, install, stage};
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::shard::{EntryResult, RecoveryOperation, ShardOutcome};
use pliantdb_storage::internal::store::{Batch, EncryptedStore, OrderedStore, RocksStore, Tables};

use super::super::interrupted::InterruptibleStore;
use super::super::transfer::chunks;
use super::super::{GROUP, create, replicated};
use super::{Node, ids, put, transact};

/// A base block that becomes a table, one that does not, an archived write, and the end of the restore.
fn operations() -> [RecoveryOperation; 4] {
    let mut source = Node::in_memory(1);
    source.fill(ids().take(10), 30_000);
    let start = source.start_archive(u64::MAX);
    let base = source.base();
    source.fill(ids().skip(8).take(4), 10);
    let archive = source.read_archive(start, source.now()).unwrap();
    base.operations(&archive, source.now()).try_into().unwrap()
}

/// A restored replica with a later write.
fn leader() -> Node {
    let mut leader = Node::in_memory(2);
    for operation in operations() {
        leader.complete(0, operation);
    }
    assert!(
        leader.store.counters().bytes < 30_000,
        "the base was not ingested"
    );
    leader.fill(ids().skip(9).take(5), 20);
    leader
}

fn catch_up<S: OrderedStore>(node: &mut Node<S>, leader: &Node) {
    let applied = node.shards[0].position().index as usize;
    node.shards[0]
        .apply_entries(APPLY_VERSION, &leader.log[applied..])
        .unwrap();
    assert!(replicated(&*node.store) == replicated(&*leader.store));
    node.check_counts();
}

#[test]
fn each_block_is_loaded_once_and_in_order() {
    let ([first, second, archived, finish], mut node) = (operations(), Node::in_memory(2));
    node.complete(0, first.clone());
    for early in [&archived, &finish] {
        assert!(matches!(node.attempt(early.clone()), ShardOutcome::Gone(_)));
    }
    node.shards[0] = GroupState::open(&node.store, GROUP).unwrap().unwrap();
    assert_eq!(
        node.write(0, transact(vec![put("a", 1, Vec::new())])),
        EntryResult::Locked
    );
    for operation in [&second, &archived, &first, &finish] {
        node.complete(0, operation.clone());
    }
    assert_eq!(node.shards[0].loaded_blocks().unwrap(), [3, 0, 0, 0, 0, 0, 0, 0]);
    node.check_counts();

    node.fill(ids().take(12), 1);
    let (served, mut extra) = (node.records(), archived.clone());
    if let RecoveryOperation::Load { number, .. } = &mut extra {
        *number += 1;
    }
    for delayed in [first, archived, extra, finish] {
        node.complete(0, delayed);
    }
    assert_eq!(node.records(), served);
}

#[test]
fn an_invalid_block_is_refused_and_changes_nothing() {
    let ([first, ..], mut node) = (operations(), Node::in_memory(2));
    node.complete(0, first.clone());
    let RecoveryOperation::Load { block: repeated, .. } = first else {
        panic!("the restore starts without a block");
    };
    let before = node.records_in(&[1, 8, 17]);
    for block in [repeated.slice(..100), repeated] {
        let outcome = node.attempt(RecoveryOperation::Load {
            slot: 0.into(),
            number: 1,
            is_base: true,
            block,
        });
        assert!(matches!(outcome, ShardOutcome::Refused(reason) if reason.contains("block 1 of slot 0")));
    }
    assert!(node.records_in(&[1, 8, 17]) == before);
}

#[test]
fn loading_survives_a_crash_at_every_write() {
    let (leader, key) = (leader(), SecretKey::generate().unwrap());
    let encrypted = |store: InterruptibleStore| EncryptedStore::open(store, key.clone()).unwrap();
    for kept in [0, 1, 2, 3, usize::MAX] {
        for writes in 0..9 {
            let mut node = Node::new(encrypted(InterruptibleStore::default()), 2);
            node.store.inner().interrupt_after(writes);
            let is_done = leader
                .log
                .chunks(1)
                .all(|entry| node.shards[0].apply_entries(APPLY_VERSION, entry).is_ok());
            assert!(is_done || writes < 8);
            node.shards.clear();
            let store = Arc::into_inner(node.store).unwrap().into_inner();
            store.crash_keeping(kept);
            node.store = Arc::new(encrypted(store));
            clean_up(&*node.store).unwrap();
            // Whatever has survived can be decrypted, and belongs to a replica.
            let state = GroupState::open(&node.store, GROUP).unwrap();
            assert!(node.records().is_empty() || state.is_some());
            let shard = leader.shards[0].shard().clone();
            node.shards = vec![state.unwrap_or_else(|| create(&node.store, GROUP, shard))];
            catch_up(&mut node, &leader);
            assert_eq!(node.store.inner().store.list().unwrap(), []);
        }
    }
}

#[test]
fn a_snapshot_with_a_table_ahead_of_its_position_ends_with_exact_counts() {
    let (leader, mut crashed, mut new) = (leader(), Node::in_memory(2), Node::in_memory(2));
    crashed.shards[0]
        .apply_entries(APPLY_VERSION, &leader.log)
        .unwrap();
    crashed.store.crash();
    let snapshot = GroupState::open(&crashed.store, GROUP)
        .unwrap()
        .unwrap()
        .snapshot();
    assert_eq!((snapshot.position().index, crashed.records().len()), (0, 10));
    new.shards.clear();
    for (number, chunk) in (0..).zip(chunks(&snapshot, 100_000)) {
        stage(&*new.store, GROUP, 1, number, &chunk).unwrap();
    }
    new.shards = vec![install(&new.store, GROUP).unwrap()];
    catch_up(&mut new, &leader);
}

#[test]
fn an_ingested_batch_is_durable_and_leaves_no_table() {
    let (directory, memory) = (tempfile::tempdir().unwrap(), MemoryPlan::for_limit(0));
    let store = RocksStore::create_state(directory.path(), memory).unwrap();
    for key in [b"b", b"a", b"b"] {
        let mut puts = Batch::default();
        puts.put(key, key);
        store.ingest_batch(1, &puts, false).unwrap();
    }
    assert_eq!(store.list().unwrap(), []);
    drop(store);
    let store = RocksStore::open_state(directory.path(), memory).unwrap();
    for key in [b"a", b"b"] {
        assert_eq!(store.get(key, <[u8]>::to_vec).unwrap(), Some(key.to_vec()));
    }
}

#[test]
fn an_ingested_batch_skips_futile_compression_only_while_space_is_plentiful() {
    let is_compressed = |(free_bytes, lz4_shrinks_it)| {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap();
        store
            .tune(free_bytes, pliantdb_storage::internal::store::Workload::default())
            .unwrap();
        let mut puts = Batch::default();
        puts.put(b"key", vec![0; 50_000]);
        store.ingest_batch(1, &puts, lz4_shrinks_it).unwrap();
        store.stats().table_bytes < 50_000
    };
    assert_eq!(
        [(u64::MAX, true), (u64::MAX, false), (0, false)].map(is_compressed),
        [true, false, true]
    );
}
