//! Snapshots that are ingested as tables, and the disk space of removed replicas.

use std::sync::Arc;

use pliantdb_core::{
    Body, DocumentAction, DocumentChange, GroupId, Operation, Precondition, Response, WriteAction,
};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::{
    GroupSnapshot, GroupState, Receiver, clean_up, estimate_size, install, is_installing,
};
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::{
    EncryptedStore, KeyRange, MemoryStore, OrderedStore, RocksStore, Tables, Workload,
};
use pliantdb_storage::internal::{DatabaseId, SecretKey};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;

use super::interrupted::InterruptibleStore;
use super::log::apply;
use super::script::log_entry;
use super::transfer::{chunks, sample_log};
use super::{GROUP, create, data, read_all, shard};
use crate::store::entries;

const MARKER: &str = "a plaintext marker";

/// Writes incompressible documents.
fn fill<S: OrderedStore>(state: &mut GroupState<S>, documents: u64, bytes: usize) {
    let text = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), bytes);
    for number in 0..documents {
        let body = Body::parse(format!("\"{MARKER}{text}\"").into_bytes()).unwrap();
        let change = DocumentChange {
            collection: "plain".parse().unwrap(),
            id: format!("{bytes}-{number}").parse().unwrap(),
            precondition: Precondition::None,
            action: DocumentAction::Put {
                body,
                emitted: Vec::new(),
            },
        };
        let operation = Operation::write(
            state.shard().database.clone(),
            WriteAction::Transact(vec![change]),
            None,
        );
        let results = state
            .apply(&[log_entry(state.position().index + 1, operation)])
            .unwrap();
        assert!(matches!(results[..], [Some(Ok(_))]));
    }
}

fn filled(documents: u64, bytes: usize) -> (Arc<MemoryStore>, GroupState<MemoryStore>) {
    let store = Arc::new(MemoryStore::default());
    let mut state = create(&store, GROUP, shard(0, 8));
    fill(&mut state, documents, bytes);
    (store, state)
}

/// A store with files of 1 MiB.
fn rocks(directory: &tempfile::TempDir) -> RocksStore {
    RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0).on_disk(0)).unwrap()
}

/// Continues a transfer as a node does after its start.
fn receive<S: OrderedStore>(
    target: &Arc<S>,
    snapshot: &GroupSnapshot<MemoryStore>,
) -> Result<GroupState<S>, StorageError> {
    clean_up(&**target)?;
    let mut receiver = Receiver::new(GROUP);
    loop {
        let progress = receiver.progress(&**target)?;
        let (number, Some(after)) =
            progress.map_or((0, Some(Vec::new())), |(staged, _)| (staged.chunks, staged.next))
        else {
            return install(target, GROUP);
        };
        receiver.stage(&**target, 1, number, &snapshot.chunk(&after, 2_000)?.compressed())?;
    }
}

#[test]
fn ingestion_survives_a_crash_at_every_write() {
    let (source, state) = filled(30, 1_000);
    let shard = shard(0, 8);
    for kept in [0, 1, 2, 5, usize::MAX] {
        for writes in 0.. {
            let target = Arc::new(InterruptibleStore::default());
            fill(&mut create(&target, GROUP, shard.clone()), 5, 10);
            target.sync().unwrap();
            let allowed = [data(&*target, &shard), data(&*source, &shard)];
            target.interrupt_after(writes);
            let is_done = receive(&target, &state.snapshot()).is_ok();
            assert_eq!(target.store.list().unwrap().is_empty(), is_done);
            target.crash_keeping(kept);
            assert!(is_installing(&*target, GROUP).unwrap() || allowed.contains(&data(&*target, &shard)));
            let new = if is_done {
                GroupState::open(&target, GROUP).unwrap().unwrap()
            } else {
                receive(&target, &state.snapshot()).unwrap()
            };
            assert!(
                data(&*target, &shard) == allowed[1],
                "{writes} writes, {kept} kept"
            );
            assert_eq!(read_all(&new), read_all(&state));
            assert_eq!(target.store.list().unwrap(), []);
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn ingested_tables_are_encrypted_and_large_values_move_to_blob_files() {
    let (source, state) = filled(8, 300_000);
    let directory = tempfile::tempdir().unwrap();
    let key = SecretKey::generate().unwrap();
    let encrypted = |store| EncryptedStore::open(store, key.clone()).unwrap();
    let target = Arc::new(encrypted(rocks(&directory)));
    drop(receive(&target, &state.snapshot()).unwrap());
    for file in std::fs::read_dir(directory.path()).unwrap() {
        let bytes = std::fs::read(file.unwrap().path()).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&bytes).contains(MARKER));
    }
    for _ in 0..8 {
        target.inner().reclaim().unwrap();
    }
    assert!(target.inner().stats().table_bytes < 300_000);
    drop(target);
    let target = encrypted(RocksStore::open_state(directory.path(), MemoryPlan::for_limit(0)).unwrap());
    assert!(data(&target, &shard(0, 8)) == data(&*source, &shard(0, 8)));
}

#[test]
fn a_removed_replica_frees_its_space_once_no_snapshot_reads_it() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(rocks(&directory));
    // No regular compaction frees the space.
    store
        .tune(
            u64::MAX,
            Workload {
                has_moves: true,
                has_bulk_writes: true,
                ..Workload::default()
            },
        )
        .unwrap();
    let (_, state) = filled(300, 20_000);
    drop(receive(&store, &state.snapshot()).unwrap());
    let mut elsewhere = shard(0, 8);
    (elsewhere.database, elsewhere.entry.id) = ("else".parse().unwrap(), DatabaseId::new(2).unwrap());
    let mut neighbour = create(&store, GroupId::new(8), elsewhere);
    fill(&mut neighbour, 10, 100);
    let (sending, reader) = (neighbour.snapshot(), store.snapshot());
    let read = || entries(&reader, KeyRange::prefixed(&[0]));
    let before = (read(), chunks(&sending, 500));

    GroupState::destroy(&store, GROUP).unwrap();
    store.reclaim().unwrap();
    assert!(read() == before.0 && store.stats().table_bytes > 5 << 20);
    drop(reader);
    store.reclaim().unwrap();
    assert!(store.stats().table_bytes < 1 << 20);
    assert_eq!(data(&*store, &shard(0, 8)), []);
    assert_eq!(chunks(&sending, 500), before.1);
}

#[test]
fn counts_and_sizes_match_the_data_after_every_batch() {
    let store = Arc::new(MemoryStore::default());
    let mut state = create(&store, GROUP, shard(0, 8));
    for entries in sample_log().chunks(3) {
        apply(&mut state, entries, &[3]);
        let records = data(&*store, &shard(0, 8));
        let counts = read_all(&state).into_iter().map(|response| match response {
            Response::Count(count) => count,
            _ => 0,
        });
        assert_eq!(
            counts.sum::<u64>(),
            records.iter().filter(|(key, _)| key[6] == 1).count() as u64
        );
        let bytes: usize = records.iter().map(|(key, value)| key.len() + value.len()).sum();
        let size = estimate_size(&*store, &shard(0, 8)).unwrap();
        assert_eq!((size.bytes, size.records), (bytes as u64, records.len() as u64));
    }
}
