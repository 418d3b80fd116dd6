//! Integrity checks of a data directory.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use pliantdb_core::{Collection, Connection, DocumentId, Emit, Map, SlotCount, View};
use pliantdb_storage::check::{CheckReport, Fault, check};
use pliantdb_storage::internal::store::{Batch, Durability, OrderedStore};
use pliantdb_storage::{Database, StorageError};

use serde::{Deserialize, Serialize};

use crate::encryption::{content, master_key, open, put};
use crate::store::{largest, rocks};

/// That of the default database's first packed segment.
const DESCRIPTOR: &[u8] = b"\0\0\0\x01\x20\0\0";

/// Sets or deletes a record of a closed directory, and returns its old value.
fn replace(path: &Path, key: &[u8], value: Option<&[u8]>) -> Option<Vec<u8>> {
    let (store, mut batch) = (rocks(&path.join("state")), Batch::default());
    let old = store.get(key, <[u8]>::to_vec).unwrap();
    match value {
        Some(value) => batch.put(key, value),
        None => batch.delete(key),
    }
    store.write(&batch, Durability::Synced).unwrap();
    old
}

/// Creates a directory whose default database is empty, and has original segments.
pub(crate) fn create_unpacked(path: &Path) {
    open(path, None).unwrap().close().unwrap();
    replace(path, DESCRIPTOR, None).unwrap();
}

/// Expects a fault while a record is replaced.
fn assert_fault(path: &Path, key: &[u8], value: Option<&[u8]>, expected: &str) {
    let old = replace(path, key, value);
    let faults = check(path, None).unwrap().faults;
    assert!(
        faults.iter().any(|fault| fault.to_string().contains(expected)),
        "{expected}: {faults:?}"
    );
    replace(path, key, old.as_deref());
}

/// Creates a cleanly closed directory with `documents` documents and an empty WAL.
fn directory(path: &Path, documents: usize) {
    let storage = open(path, None).unwrap();
    for n in 0..documents {
        let noise: String = (0..300u64)
            .map(|at| char::from(b'a' + ((n as u64 * 31 + at * at * 7) % 26) as u8))
            .collect();
        put(&storage, &format!("document-{n:04}"), &format!("\"{noise}\""));
    }
    storage.close().unwrap();
}

fn documents(report: &CheckReport) -> u64 {
    report.databases.iter().map(|database| database.documents).sum()
}

#[test]
fn check_passes_and_modifies_nothing() {
    for key in [None, Some(master_key(1))] {
        let root = tempfile::tempdir().unwrap();
        let storage = open(root.path(), key.clone()).unwrap();
        put(&storage, "ada", "1815");
        put(&storage, "large", &format!("\"{}\"", "x".repeat(100_000)));
        assert!(matches!(
            check(root.path(), key.as_deref()),
            Err(StorageError::DirectoryInUse { .. })
        ));
        // Dropped without a close, so the check has to read the WAL.
        drop(storage);
        let stored = |path: &Path| {
            let mut files = content(path);
            files.retain(|(name, _)| !name.contains("LOG"));
            files
        };
        let before = stored(root.path());
        let report = check(root.path(), key.as_deref()).unwrap();
        assert!(report.is_sound(), "{:?}", report.faults);
        assert_eq!((report.databases.len(), documents(&report)), (1, 2));
        assert!(report.databases[0].bytes > 100_000);
        assert!(before == stored(root.path()), "nothing was written");
    }
    let empty = tempfile::tempdir().unwrap();
    assert!(check(empty.path(), None).is_err());
    assert_eq!(fs::read_dir(empty.path()).unwrap().count(), 0);
}

#[test]
fn check_continues_after_corrupt_block() {
    let root = tempfile::tempdir().unwrap();
    directory(root.path(), 1000);
    let path = largest(&root.path().join("state"), "sst");
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x40;
    fs::write(&path, bytes).unwrap();
    let report = check(root.path(), None).unwrap();
    let [Fault::Unreadable { after, reason, .. }] = report.faults.as_slice() else {
        panic!("{:?}", report.faults)
    };
    assert!(
        after.contains("document-") && after.contains("\"people\""),
        "{after}"
    );
    assert!(
        matches!(reason, pliantdb_storage::internal::store::StoreError::Corrupt(_)),
        "{reason}"
    );
    let read = documents(&report);
    assert!((500..1000).contains(&read), "{read} documents could be read");
}

#[test]
fn missing_acknowledged_writes_fail_the_check() {
    let root = tempfile::tempdir().unwrap();
    let storage = open(root.path(), None).unwrap();
    for n in 0..10 {
        put(&storage, &n.to_string(), "1");
    }
    // Not closed, so all writes are only in the WAL.
    drop(storage);
    check(root.path(), None).unwrap();
    let log = largest(&root.path().join("state"), "log");
    fs::write(log, "").unwrap();
    let error = check(root.path(), None).unwrap_err();
    assert!(
        error.to_string().contains("acknowledged writes are missing"),
        "{error}"
    );
}

#[test]
fn reports_invalid_records() {
    let root = tempfile::tempdir().unwrap();
    create_unpacked(root.path());
    directory(root.path(), 1);
    let store = rocks(&root.path().join("state"));
    let mut batch = Batch::default();
    // A document record is a version, a revision and the JSON body.
    let (slot, good) = (b"\0\0\0\x01\0\x06\x01orders\0", b"\x01\0\0\0\0\0\0\0\x01{}");
    let document = |id: &str| [&slot[..], id.as_bytes()].concat();
    // A valid document: "order-1" hashes to slot 6.
    batch.put(document("order-1"), *good);
    let is_elsewhere = |id: &String| SlotCount::default().slot_of(id.as_bytes()).get() != 6;
    let misplaced = (0..).map(|n| format!("astray-{n}")).find(is_elsewhere).unwrap();
    batch.put(document(&misplaced), *good);
    batch.put(document("\u{1}"), *good);
    batch.put(b"\0\0\0\x01\0\x06\x01_x\0order-1", *good);
    batch.put(b"\0\0\0\x01\0\x06\x01two\0order-1", *b"\x01\0\0\0\0\0\0\0\x01{");
    batch.put(b"\0\0\0\x01\0\x06\x01old\0order-1", *b"\x01\0");
    batch.put(b"\0\0\0\x01\0\x06\x01new\0order-1", *b"\x02\0\0\0\0\0\0\0\x01{}");
    batch.put(
        b"\0\0\0\x01\0\x06\x01far\0order-1",
        *b"\x01\xff\xff\0\0\0\0\0\x01{}",
    );
    batch.put(b"\0\0\0\x01\0\x06\xee", *b"");
    batch.put(b"\0\0\0\x01\0\x06\x02", *b"\x01\x09");
    batch.put(b"\0\0\0\x09\0\x06\x01orders\0order-1", *good);
    batch.put(b"\0\0\0\0\x02again", *b"\x01\x01\x10");
    batch.put(b"\0\0\0\0\xee", *b"");
    batch.put(b"\0\0", *b"");
    store.write(&batch, Durability::Synced).unwrap();
    drop(store);
    let report = check(root.path(), None).unwrap();
    let faults: Vec<_> = report.faults.iter().map(ToString::to_string).collect();
    let mut missing = vec![
        "it is in slot 6, but belongs in slot ",
        r#"the document "\u{1}""#,
        r#"the collection "_x""#,
        r#"the collection "two""#,
        r#"the collection "old""#,
        r#"of kind document has version 2"#,
        "later than the last commit",
        "unknown record kind 238",
        "unknown change kind 9",
        "1 records of the database with id 9",
        "has the same id 1 as the database",
        "of the directory: unknown record kind",
        "not a PliantDB key",
    ];
    missing.retain(|part| !faults.iter().any(|fault| fault.contains(part)));
    assert!(
        missing.is_empty() && faults.len() == 13,
        "{missing:?} of {faults:#?}"
    );
}

#[test]
fn reports_invalid_descriptors_and_records_outside_the_segments() {
    let root = tempfile::tempdir().unwrap();
    directory(root.path(), 1);
    assert_fault(root.path(), DESCRIPTOR, None, "no descriptor");
    assert_fault(
        root.path(),
        DESCRIPTOR,
        Some(b"\x01\x01\x10\0"),
        "does not fit segment 8192",
    );
    let (key, document) = (
        b"\0\0\0\x01\0\x06\x01orders\0order-1",
        b"\x01\0\0\0\0\0\0\0\x01{}",
    );
    assert_fault(
        root.path(),
        key,
        Some(document),
        "segment 6, which the database does not have",
    );
}

#[test]
fn accepts_a_repack_in_progress_and_compares_its_copies() {
    let root = tempfile::tempdir().unwrap();
    create_unpacked(root.path());
    let storage = open(root.path(), None).unwrap();
    for id in 10..30 {
        put(&storage, &id.to_string(), &format!("\"{}\"", "x".repeat(30_000)));
    }
    let database = storage
        .get(&pliantdb_core::DatabaseName::default_database())
        .unwrap();
    let paused = database.repack_with(|bytes| {
        if bytes == 0 {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    assert!(paused.is_err());
    storage.close().unwrap();
    drop((database, storage));
    let report = check(root.path(), None).unwrap();
    assert_eq!((documents(&report), report.faults), (20, Vec::new()));
    let (copy, other) = (
        |id: &[u8]| [&DESCRIPTOR[..6], b"\x01people\0", id].concat(),
        b"\x01\0\0\0\0\0\0\0\x01{}",
    );
    assert_fault(
        root.path(),
        &copy(b"10"),
        None,
        "missing or different in segment 8192",
    );
    assert_fault(
        root.path(),
        &copy(b"10"),
        Some(other),
        "missing or different in slot",
    );
    assert_fault(root.path(), &copy(b"28"), Some(other), "has not reached it");
}

#[test]
fn reports_swapped_encrypted_values() {
    let root = tempfile::tempdir().unwrap();
    let storage = open(root.path(), Some(master_key(1))).unwrap();
    put(&storage, "ada", "1");
    put(&storage, "bob", "2");
    storage.close().unwrap();
    drop(storage);
    let store = rocks(&root.path().join("state"));
    let all = crate::store::everything(&store);
    let of = |id: &str| {
        let found = all
            .iter()
            .find(|(key, _)| key.ends_with(id.as_bytes()) && key[6] == 1);
        found.unwrap().clone()
    };
    let mut batch = Batch::default();
    batch.put(of("ada").0, of("bob").1);
    store.write(&batch, Durability::Synced).unwrap();
    drop(store);
    let report = check(root.path(), Some(&*master_key(1))).unwrap();
    assert!(
        matches!(report.faults.as_slice(), [Fault::Document { id, reason, .. }] if id == "ada" && reason.contains("another key")),
        "{:?}",
        report.faults
    );
    assert!(check(root.path(), None).is_err());
}

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "users", named_by = name, views = [ByAge])]
struct User {
    name: String,
    age: u32,
}

#[derive(View)]
#[view(collection = User, name = "by-age", key = u32)]
struct ByAge;

impl Map for ByAge {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        emit.entry(user.age, ());
    }
}

/// Deletes one record of each keyspace in turn, and expects a missing or orphaned view entry.
#[test]
fn reports_views_inconsistent_with_documents() {
    let root = tempfile::tempdir().unwrap();
    let database = Database::open::<User>(root.path()).unwrap();
    for age in 0..20 {
        let name = format!("user {age}");
        database.collection::<User>().insert(User { name, age }).unwrap();
    }
    assert_eq!(database.view::<ByAge>().query().unwrap().len(), 20);
    drop(database);
    let report = check(root.path(), None).unwrap();
    assert!(report.is_sound(), "{:?}", report.faults);

    for (space, expected) in [
        (1, "entries for the document"),
        (4, "lacks an entry"),
        (5, "has not emitted"),
        (6, "not recorded as the owner"),
    ] {
        let store = rocks(&root.path().join("state"));
        let all = crate::store::everything(&store);
        let of_space = |(key, _): &&(Vec<u8>, Vec<u8>)| key[3] == 1 && key[6] == space;
        let (key, value) = all.iter().find(of_space).unwrap().clone();
        let mut batch = Batch::default();
        batch.delete(key.clone());
        store.write(&batch, Durability::Synced).unwrap();
        drop(store);
        let report = check(root.path(), None).unwrap();
        let faults: Vec<String> = report.faults.iter().map(ToString::to_string).collect();
        assert!(
            faults
                .iter()
                .any(|fault| fault.contains(expected) && fault.contains("view")),
            "{faults:?}"
        );
        let mut batch = Batch::default();
        batch.put(key, value);
        rocks(&root.path().join("state"))
            .write(&batch, Durability::Synced)
            .unwrap();
        assert!(check(root.path(), None).unwrap().is_sound());
    }
}
