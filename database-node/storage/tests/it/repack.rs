//! Repacking a standalone database.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use pliantdb_core::{Command, Operation, SEGMENTS_VERSION};
use pliantdb_storage::internal::machine::StateMachine;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::RocksStore;
use pliantdb_storage::{
    AsyncDatabase, Body, Database, Error, Listing, Options, Precondition, Request, Storage, TakeSnapshot,
    Timestamp, check, dump,
};
use tempfile::TempDir;

/// Creates a directory whose databases, apart from the default one, have one original segment per slot.
pub(crate) fn create_original(path: &Path, databases: &[(&str, u16)]) {
    drop(Storage::open(path).unwrap());
    let store = RocksStore::open(&path.join("state"), MemoryPlan::for_limit(0)).unwrap();
    let mut machine = StateMachine::open(Arc::new(store)).unwrap();
    for (name, slots) in databases {
        let create = Command {
            version: SEGMENTS_VERSION - 1,
            timestamp: Timestamp::from_bits(machine.applied().timestamp.bits() + 1),
            operation: Operation::CreateDatabase {
                name: name.parse().unwrap(),
                slots: (*slots).try_into().unwrap(),
            },
        };
        machine.apply(&[create]).unwrap().remove(0).unwrap();
    }
}

fn open(path: &Path, min_free_space: u64) -> Database {
    let options = Options {
        min_free_space: Some(min_free_space),
        ..Options::default()
    };
    Storage::open_with(path, options)
        .unwrap()
        .get(&"old".parse().unwrap())
        .unwrap()
}

fn put(database: &Database, id: u32, text: &str) {
    let (id, body) = (id.to_string().parse().unwrap(), Body::of(&text).unwrap());
    database
        .put(&"notes".parse().unwrap(), &id, body, Precondition::None)
        .unwrap();
}

/// Enough data for several steps.
fn filled() -> (TempDir, Database) {
    let directory = tempfile::tempdir().unwrap();
    create_original(directory.path(), &[("old", 16)]);
    let database = open(directory.path(), 0);
    (10..40).for_each(|id| put(&database, id, &"x".repeat(30_000)));
    (directory, database)
}

fn contents(database: &Database) -> Vec<String> {
    let mut bytes = Vec::new();
    dump::dump(&database.storage().unwrap(), &mut bytes).unwrap();
    let mut lines: Vec<_> = str::from_utf8(&bytes)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect();
    lines.sort();
    lines
}

/// Returns the progress that was reported, which starts with 0 unless the repack resumed.
fn pause_after_a_step(database: &Database) -> Vec<u64> {
    let mut seen = Vec::new();
    let paused = database.repack_with(|bytes| {
        seen.push(bytes);
        if bytes == 0 {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    assert_eq!(paused, Err(Error::Closed));
    seen
}

fn assert_sound(path: &Path) {
    let report = check::check(path, None).unwrap();
    assert!(report.is_sound(), "{report:?}");
}

fn unpack(archive: &Path) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut tar = std::process::Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(directory.path());
    assert!(
        tar.args(["--strip-components=1", "standalone"])
            .status()
            .unwrap()
            .success()
    );
    directory
}

#[test]
fn writes_between_steps_are_kept_and_snapshots_outlive_the_commit() {
    let (directory, database) = filled();
    let list = Request::List {
        collection: "notes".parse().unwrap(),
        listing: Listing::default(),
    };
    let mut snapshots = Vec::new();
    let report = database.repack_with(|bytes| {
        let step = u32::try_from(snapshots.len()).unwrap();
        for id in [10, 39, 100 + step, 900 + step] {
            put(&database, id, &bytes.to_string());
        }
        let id = (11 + step).to_string().parse().unwrap();
        database
            .delete(&"notes".parse().unwrap(), &id, Precondition::None)
            .unwrap();
        snapshots.push((
            database.snapshot().unwrap(),
            database.execute(list.clone()).unwrap(),
        ));
        ControlFlow::Continue(())
    });
    assert_eq!(
        (report.unwrap().segments_before, database.segment_count()),
        (16, Ok(1))
    );
    assert!(snapshots.len() >= 4);
    assert!(database.execute(list.clone()).unwrap() == snapshots.last().unwrap().1);
    for (snapshot, expected) in snapshots {
        assert!(snapshot.execute(&list).unwrap() == expected);
    }
    drop(database);
    assert_sound(directory.path());
}

#[test]
fn a_paused_repack_resumes_after_a_restart() {
    let (directory, database) = filled();
    let before = contents(&database);
    let first = pause_after_a_step(&database);
    assert!(contents(&database) == before, "a dump ignores the partial copy");
    drop(database);
    assert_sound(directory.path());
    let database = open(directory.path(), 0);
    assert!(pause_after_a_step(&database)[0] > first[1]);
    assert!(database.repack().unwrap().bytes > 900_000);
    assert!(contents(&database) == before);
}

#[test]
fn a_full_disk_aborts_a_repack_and_refuses_the_next() {
    let (directory, database) = filled();
    let before = contents(&database);
    pause_after_a_step(&database);
    drop(database);
    let database = open(directory.path(), 1 << 60);
    for _ in 0..2 {
        assert!(matches!(database.repack(), Err(Error::DiskFull(_))));
    }
    drop(database);
    let database = open(directory.path(), 0);
    assert_eq!(pause_after_a_step(&database)[0], 0, "it starts over");
    database.repack().unwrap();
    assert!(contents(&database) == before);
}

#[tokio::test]
async fn a_new_database_needs_no_repack() {
    let directory = tempfile::tempdir().unwrap();
    let database = AsyncDatabase::open::<()>(directory.path()).await.unwrap();
    let report = database.repack().await.unwrap();
    assert_eq!((report.segments_before, report.bytes), (1, 0));
}

#[test]
fn directories_of_earlier_releases_get_format_2_at_open_and_keep_their_segments_until_a_repack() {
    for commit in ["d71e3fe", "5c9f81c1", "c1fa101a"] {
        let directory = unpack(Path::new(&format!("../server/tests/fixtures/{commit}.tar.gz")));
        let format = || fs::read_to_string(directory.path().join("FORMAT")).unwrap();
        assert_eq!(format(), "pliantdb 1\n");
        let database = Database::open::<()>(directory.path()).unwrap();
        put(&database, 1, "new");
        let (before, storage) = (contents(&database), database.storage().unwrap());
        assert_eq!(
            (format().as_str(), database.segment_count()),
            ("pliantdb 2\n", Ok(16))
        );
        for name in storage.names() {
            storage.get(&name).unwrap().repack().unwrap();
        }
        drop((database, storage));
        assert_sound(directory.path());
        let database = Database::open::<()>(directory.path()).unwrap();
        assert_eq!(
            (format().as_str(), database.segment_count()),
            ("pliantdb 2\n", Ok(1))
        );
        assert_eq!(contents(&database), before, "{commit}");
    }
}
