//! Lazy views. Their entries are stored in the local slot.

use std::path::Path;
use std::time::Duration;

use pliantdb_core::{Collection, Connection, Emit, Freshness, Map, Reduce, TakeSnapshot, View};
use pliantdb_storage::check::check;
use pliantdb_storage::internal::store::{Batch, Durability, OrderedStore};
use pliantdb_storage::{AsyncDatabase, Database, DatabaseSnapshot, Error, Options};
use serde::{Deserialize, Serialize};

use crate::store::{everything, is_counter, rocks};

const DOCUMENTS: u64 = 300;
const LOCAL: u16 = u16::MAX;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "shapes", id = u64, views = [ByCorners])]
struct Shape {
    corners: u32,
}

#[derive(View)]
#[view(collection = Shape, name = "by-corners", key = u32, value = u64, reduce)]
struct ByCorners;

impl Map for ByCorners {
    fn map(id: &u64, shape: &Shape, emit: &mut Emit<Self>) {
        emit.entry(shape.corners, *id);
    }
}

impl Reduce for ByCorners {
    fn reduce(ids: &[u64]) -> u64 {
        ids.iter().sum()
    }
}

/// Creates a directory with original segments, documents and an up-to-date view.
fn create_directory(path: &Path) {
    crate::check::create_unpacked(path);
    let database = Database::open::<Shape>(path).unwrap();
    for id in 0..DOCUMENTS {
        let corners = (id % 7) as u32;
        let shapes = database.collection::<Shape>();
        shapes.insert_as(&id, Shape { corners }).unwrap();
    }
    assert_eq!(database.view::<ByCorners>().query().unwrap().len(), 300);
    assert_eq!(database.view::<ByCorners>().reduce(), Ok((0..DOCUMENTS).sum()));
    assert!(database.view::<ByCorners>().key(&3).reduce().is_ok());
    database.storage().unwrap().close().unwrap();
}

/// Counts the view records in document slots and in the local slot.
fn entries(path: &Path) -> (usize, usize) {
    let all = everything(&rocks(&path.join("state")));
    let of_views = all
        .iter()
        .filter(|(key, _)| key[3] == 1 && (4..=8).contains(&key[6]) && !is_counter(key));
    let (local, in_slots): (Vec<_>, Vec<_>) = of_views.partition(|(key, _)| key[4..6] == LOCAL.to_be_bytes());
    (in_slots.len(), local.len())
}

fn ids(database: &Database, freshness: Freshness) -> Vec<(u32, u64)> {
    let rows = database.view::<ByCorners>().freshness(freshness).query().unwrap();
    rows.into_iter().map(|row| (row.key, row.id)).collect()
}

/// The view's rows for these document ids.
fn expected(of: impl Iterator<Item = u64>) -> Vec<(u32, u64)> {
    let mut rows: Vec<_> = of.map(|id| ((id % 7) as u32, id)).collect();
    rows.sort_unstable();
    rows
}

#[test]
fn view_with_an_obsolete_position_record_is_built_again() {
    let root = tempfile::tempdir().unwrap();
    create_directory(root.path());
    let (store, mut batch) = (rocks(&root.path().join("state")), Batch::default());
    for (key, value) in everything(&store) {
        if key[..5] == [0, 0, 0, 0, 7] {
            batch.put(key, [&[1], &value[1..]].concat());
        } else if key[3] == 1 && key[4..6] == LOCAL.to_be_bytes() {
            batch.delete(key);
        }
    }
    store.write(&batch, Durability::Synced).unwrap();
    drop(store);
    assert_eq!(entries(root.path()), (0, 0));

    let database = Database::open::<Shape>(root.path()).unwrap();
    assert_eq!(ids(&database, Freshness::Current), expected(0..DOCUMENTS));
    database.storage().unwrap().close().unwrap();
    drop(database);
    let (in_slots, local) = entries(root.path());
    assert!(in_slots == 0 && local >= 600, "{in_slots} {local}");
    assert_eq!(check(root.path(), None).unwrap().faults, []);
}

#[test]
fn repack_keeps_the_view_correct() {
    let root = tempfile::tempdir().unwrap();
    create_directory(root.path());
    let database = Database::open::<Shape>(root.path()).unwrap();
    database.collection::<Shape>().delete_by_id(&0).unwrap();
    database.repack().unwrap();
    assert_eq!(ids(&database, Freshness::Current), expected(1..DOCUMENTS));
    assert_eq!(database.view::<ByCorners>().reduce(), Ok((1..DOCUMENTS).sum()));
    database.storage().unwrap().close().unwrap();
    drop(database);
    assert_eq!(entries(root.path()).1, 0);
    assert_eq!(check(root.path(), None).unwrap().faults, []);
}

fn ids_in(snapshot: &DatabaseSnapshot, freshness: Freshness) -> Vec<(u32, u64)> {
    let rows = snapshot.view::<ByCorners>().freshness(freshness).query().unwrap();
    rows.into_iter().map(|row| (row.key, row.id)).collect()
}

#[test]
fn snapshot_is_consistent_with_and_without_free_space() {
    let root = tempfile::tempdir().unwrap();
    create_directory(root.path());
    let database = Database::open::<Shape>(root.path()).unwrap();
    let shapes = database.collection::<Shape>();
    shapes.delete_by_id(&5).unwrap();
    shapes.insert_as(&1000, Shape { corners: 6 }).unwrap();
    shapes.overwrite(&6, Shape { corners: 6 }).unwrap();
    database.storage().unwrap().close().unwrap();
    drop(database);
    let before = entries(root.path());
    let now = || (0..DOCUMENTS).filter(|id| *id != 5).chain([1000]);

    // Simulate a full disk.
    let options = Options {
        min_free_space: Some(1 << 60),
        ..Options::default()
    };
    let database = Database::open_with::<Shape>(root.path(), options).unwrap();
    let written = database
        .collection::<Shape>()
        .insert_as(&2000, Shape { corners: 1 });
    assert!(matches!(written, Err(Error::DiskFull(_))), "{written:?}");
    assert_eq!(ids(&database, Freshness::Stale), expected(0..DOCUMENTS));
    assert_eq!(ids(&database, Freshness::Current), expected(now()));
    assert_eq!(database.view::<ByCorners>().reduce(), Ok(now().sum()));
    let snapshot = database.snapshot().unwrap();
    assert_eq!(ids_in(&snapshot, Freshness::Stale), expected(0..DOCUMENTS));
    let stale = || snapshot.view::<ByCorners>().freshness(Freshness::Stale);
    assert_eq!(stale().reduce(), Ok((0..DOCUMENTS).sum()));
    assert_eq!(stale().reduce_grouped().unwrap().len(), 7);
    assert_eq!(ids_in(&snapshot, Freshness::Current), expected(now()));
    assert_eq!(snapshot.view::<ByCorners>().reduce(), Ok(now().sum()));
    let groups = snapshot.view::<ByCorners>().reduce_grouped().unwrap();
    assert_eq!(groups[6], (6, now().filter(|id| id % 7 == 6).sum()));
    database.storage().unwrap().close().unwrap();
    drop((database, snapshot));
    assert_eq!(entries(root.path()), before);

    // With free space the view is updated, and the snapshot ignores later writes.
    let database = Database::open::<Shape>(root.path()).unwrap();
    let snapshot = database.snapshot().unwrap();
    database.collection::<Shape>().delete_by_id(&7).unwrap();
    let rest: Vec<_> = now().filter(|id| *id != 7).collect();
    assert_eq!(ids(&database, Freshness::Current), expected(rest.into_iter()));
    for freshness in [Freshness::Stale, Freshness::Current] {
        assert_eq!(ids_in(&snapshot, freshness), expected(now()));
    }
    assert_eq!(snapshot.view::<ByCorners>().reduce(), Ok(now().sum()));
    database.storage().unwrap().close().unwrap();
    drop((database, snapshot));
    assert_eq!(entries(root.path()).0, 0);
    let report = check(root.path(), None).unwrap();
    assert!(report.is_sound(), "{:?}", report.faults);
}

/// A query of a current, cached view needs no blocking thread. A query that has to catch up is correct too.
#[test]
fn async_query_of_current_view_needs_no_blocking_thread() {
    let root = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(1)
        .enable_time()
        .build()
        .unwrap();
    runtime.block_on(async {
        let database = AsyncDatabase::open::<Shape>(root.path()).await.unwrap();
        let shapes = database.collection::<Shape>();
        for id in 0..10 {
            shapes.insert_as(&id, Shape { corners: 3 }).await.unwrap();
        }
        let count = || async { database.view::<ByCorners>().query().await.unwrap().len() };
        assert_eq!(count().await, 10);
        // Occupy the only blocking thread.
        let (release, held) = std::sync::mpsc::channel::<()>();
        let busy = tokio::task::spawn_blocking(move || held.recv());
        let immediate = tokio::time::timeout(Duration::from_secs(60), count()).await;
        release.send(()).unwrap();
        busy.await.unwrap().unwrap();
        assert_eq!(immediate, Ok(10));
        shapes.insert_as(&10, Shape { corners: 4 }).await.unwrap();
        assert_eq!(count().await, 11);
    });
}

/// The view's next version, whose build the test can block.
mod later {
    use std::sync::Mutex;

    use super::*;

    /// The build blocks while this is locked.
    pub(super) static BUILD_GATE: Mutex<()> = Mutex::new(());

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
    #[collection(name = "shapes", id = u64, views = [ByCorners])]
    pub(super) struct Shape {
        corners: u32,
    }

    #[derive(View)]
    #[view(collection = Shape, name = "by-corners", key = u32, value = u64, version = 2, policy = eager, reduce)]
    pub(super) struct ByCorners;

    impl Map for ByCorners {
        fn map(id: &u64, shape: &Shape, emit: &mut Emit<Self>) {
            drop(BUILD_GATE.lock().unwrap());
            emit.entry(shape.corners + 1, *id);
        }
    }

    impl Reduce for ByCorners {
        fn reduce(ids: &[u64]) -> u64 {
            ids.iter().sum()
        }
    }
}

/// The old version serves stale reads until the new one is built, and is then deleted.
#[test]
fn old_version_serves_stale_reads_during_rebuild() {
    let root = tempfile::tempdir().unwrap();
    create_directory(root.path());
    let held = later::BUILD_GATE.lock().unwrap();
    let database = Database::open::<later::Shape>(root.path()).unwrap();
    let view = || database.view::<later::ByCorners>();
    let stale = || view().freshness(Freshness::Stale);
    let rows = stale().query().unwrap().into_iter();
    let rows: Vec<_> = rows.map(|row| (row.key, row.id)).collect();
    let sum = stale().reduce();
    // Release before asserting: closing the database waits for the builder.
    drop(held);
    assert_eq!(rows, expected(0..DOCUMENTS));
    assert_eq!(sum, Ok((0..DOCUMENTS).sum()));
    assert_eq!(view().key(&0).query().unwrap().len(), 0);
    assert_eq!(view().query().unwrap().len(), 300);
    database.storage().unwrap().close().unwrap();
    drop(database);
    let (in_slots, local) = entries(root.path());
    assert!(in_slots >= 600 && local == 0, "{in_slots} {local}");
    let report = check(root.path(), None).unwrap();
    assert!(report.is_sound(), "{:?}", report.faults);
}
