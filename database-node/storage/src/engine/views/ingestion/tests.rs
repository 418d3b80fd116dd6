use std::cell::Cell;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use pliantdb_core::{
    Body, Change, ChangeAction, Collection, Emit, Id, Map, Operation, Order, Precondition, Request,
    SlotCount, View,
};
use serde::{Deserialize, Serialize};

use super::*;
use crate::directory::disk_space::DiskSpace;
use crate::encryption::SecretKey;
use crate::engine::standalone::Standalone;
use crate::error::StorageError;
use crate::layout::catalog::ViewState;
use crate::resources::memory::MemoryPlan;
use crate::store::{Cursor, EncryptedStore, MemoryStore, RocksStore};

/// A build takes two runs.
pub(super) const MEMORY: MemoryPlan = MemoryPlan {
    cache: 8 << 20,
    write_buffer: 512 << 10,
    table_file: 1 << 20,
};

#[derive(Debug, Serialize, Deserialize, Collection)]
#[collection(name = "items", id = u64, views = [ByLabel])]
pub(super) struct Item(u64);

#[derive(View)]
#[view(collection = Item, name = "by-label", key = String, value = u64, policy = eager)]
struct ByLabel;

impl Map for ByLabel {
    fn map(_: &u64, item: &Item, emit: &mut Emit<Self>) {
        for repeat in 0..item.0 % 3 {
            emit.entry(format!("label{}", item.0 * 7919 % 5000), repeat);
        }
    }
}

pub(super) fn name() -> DatabaseName {
    DatabaseName::default_database()
}

pub(super) fn open<S: OrderedStore>(store: S) -> Standalone<S> {
    let disk = DiskSpace::new(std::env::temp_dir(), Some(0), MEMORY);
    Standalone::start(Arc::new(store), disk, Box::new(|_| {}), Box::new(|_| {})).unwrap()
}

pub(super) fn start<S: OrderedStore>(store: S) -> Standalone<S> {
    let node = open(store);
    node.engine
        .create_database(&name(), SlotCount::default())
        .unwrap();
    node
}

pub(super) fn put(engine: &Engine<impl OrderedStore>, ids: Range<u64>, offset: u64) {
    let change = |id: u64| Change {
        collection: "items".parse().unwrap(),
        action: ChangeAction::Put {
            id: id.to_document_id().unwrap(),
            body: Body::of(&Item(id + offset)).unwrap(),
            precondition: Precondition::None,
        },
    };
    engine
        .execute(&name(), Request::Transact(ids.map(change).collect()), None)
        .unwrap();
}

pub(super) fn view_records(engine: &Engine<impl OrderedStore>) -> Batch {
    let (snapshot, state) = engine.snapshot_of(&name()).unwrap();
    assert_eq!(state.metadata.views[0].state, ViewState::Ready);
    let mut records = Batch::default();
    for range in keys::view_ranges(
        state.entry.id,
        state.segments.active()[0],
        state.metadata.views[0].id,
    ) {
        let mut cursor = snapshot.scan(range, Order::Ascending).unwrap();
        while let Some((key, value)) = cursor.entry() {
            records.put(key, value);
            cursor.advance().unwrap();
        }
    }
    records
}

/// Writes `ids` near the end of a build, and compares the view with one that only writes have filled. Returns the WAL bytes
/// of the build.
fn build_while_writing(path: &Path, ids: Range<u64>) -> u64 {
    let store = RocksStore::create(path, MEMORY).unwrap();
    let node = start(EncryptedStore::open(store, SecretKey::generate().unwrap()).unwrap());
    let (engine, calls) = (node.engine.as_ref(), Cell::new(0));
    put(engine, 0..MIN_DOCUMENTS, 0);
    engine.define_schema::<Item>(&name()).unwrap();
    put(engine, 0..6, 1);
    let before = engine.store.inner().stats().wal_bytes;
    engine.views().build_views(Duration::MAX, &|| {
        if calls.replace(calls.get() + 1) == MIN_DOCUMENTS - 100 {
            put(engine, ids.clone(), 1);
        }
        true
    });
    let model = start(MemoryStore::default());
    model.engine.define_schema::<Item>(&name()).unwrap();
    model.engine.views().build_views(Duration::MAX, &|| true);
    for (ids, offset) in [(0..MIN_DOCUMENTS, 0), (0..6, 1), (ids, 1)] {
        put(model.engine.as_ref(), ids, offset);
    }
    assert!(view_records(engine) == view_records(model.engine.as_ref()));
    assert!(engine.store.inner().list().unwrap().is_empty());
    model.close();
    node.close();
    engine.store.inner().stats().wal_bytes - before
}

#[test]
fn build_bypasses_the_wal_despite_inserts() {
    let directory = tempfile::tempdir().unwrap();
    let logged = build_while_writing(directory.path(), MIN_DOCUMENTS..MIN_DOCUMENTS + 6);
    assert!(logged < MIN_DOCUMENTS, "{logged}");
    assert!(
        RocksStore::open(directory.path(), MEMORY)
            .unwrap()
            .torn()
            .is_empty()
    );
}

#[test]
fn commands_finish_the_build_after_an_update() {
    let directory = tempfile::tempdir().unwrap();
    let logged = build_while_writing(directory.path(), MIN_DOCUMENTS - 200..MIN_DOCUMENTS);
    assert!(logged > 10 * MIN_DOCUMENTS, "{logged}");
}

#[test]
fn writer_refuses_outdated_tables() {
    let node = start(MemoryStore::default());
    let engine = node.engine.as_ref();
    put(engine, 0..1, 0);
    engine.define_schema::<Item>(&name()).unwrap();
    for table in [ENTRIES_TABLE, EMITTED_TABLE] {
        engine
            .store
            .create(table.owner)
            .unwrap()
            .finish(table.name)
            .unwrap();
    }
    let state = engine.state(&name()).unwrap();
    let view = state.metadata.views[0].id;
    let source = || TableSource {
        database: name(),
        collection: "items".parse().unwrap(),
        view,
        segments: state.segments.clone(),
        valid_at: engine.progress.applied(),
        read_at: engine.progress.applied(),
    };
    let before_update = source();
    put(engine, 0..1, 1);
    assert_eq!(node.writer.ingest(before_update), Err(StorageError::Busy));
    assert_eq!(node.writer.ingest(source()), Ok(()));

    let segments = crate::layout::segment_map::SegmentMap::packed(state.entry.into());
    assert_eq!(
        node.writer.ingest(TableSource { segments, ..source() }),
        Err(StorageError::Busy)
    );

    engine
        .propose(Operation::FailView {
            database: name(),
            view,
            reason: String::new(),
        })
        .unwrap();
    assert_eq!(node.writer.ingest(source()), Err(StorageError::Busy));
    node.close();
}
