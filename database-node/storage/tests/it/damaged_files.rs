//! Corrupts every kind of file in a data directory. Reads must return an error or correct data, and never panic.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use pliantdb_core::{Body, CollectionName, DatabaseName, DocumentId, Listing, Precondition};
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::{Batch, Durability, OrderedStore, RocksStore, StoreError};
use pliantdb_storage::{Options, Storage};
use proptest::prelude::*;
use proptest::sample::Index;
use tempfile::TempDir;

/// A way to corrupt a file. Offsets are fractions of its length.
#[derive(Debug, Clone)]
enum Damage {
    Deleted,
    Emptied,
    Truncated(f64),
    Flipped(f64, u8),
    Zeroed(f64, usize),
    Removed(f64, usize),
    Extended(Vec<u8>),
    /// Replaced by another file of the same kind.
    Swapped(Index),
}

fn damage() -> impl Strategy<Value = Damage> {
    let length = || prop_oneof![Just(1usize), Just(512), Just(4096), 1..20_000usize];
    prop_oneof![
        1 => Just(Damage::Deleted),
        1 => Just(Damage::Emptied),
        3 => (0.0..1.0).prop_map(Damage::Truncated),
        6 => (0.0..1.0, 0..8u8).prop_map(|(at, bit)| Damage::Flipped(at, bit)),
        3 => (0.0..1.0, length()).prop_map(|(at, length)| Damage::Zeroed(at, length)),
        2 => (0.0..1.0, length()).prop_map(|(at, length)| Damage::Removed(at, length)),
        1 => prop::collection::vec(any::<u8>(), 1..200).prop_map(Damage::Extended),
        1 => any::<Index>().prop_map(Damage::Swapped),
    ]
}

impl Damage {
    fn apply(&self, path: &Path, all: &[PathBuf]) {
        let mut bytes = fs::read(path).unwrap();
        let range = |at: f64, length: usize| {
            let start = ((at * bytes.len() as f64) as usize).min(bytes.len());
            start..(start + length).min(bytes.len())
        };
        match self {
            Self::Deleted => return fs::remove_file(path).unwrap(),
            Self::Emptied => bytes.clear(),
            Self::Truncated(at) => bytes.truncate(range(*at, 0).start),
            Self::Flipped(at, bit) => {
                let range = range(*at, 1);
                bytes[range].iter_mut().for_each(|byte| *byte ^= 1 << bit);
            }
            Self::Zeroed(at, length) => {
                let range = range(*at, *length);
                bytes[range].fill(0);
            }
            Self::Removed(at, length) => drop(bytes.drain(range(*at, *length))),
            Self::Extended(more) => bytes.extend(more),
            Self::Swapped(other) => {
                let same_kind = |other: &&PathBuf| other.extension() == path.extension();
                let same_kind = all.iter().filter(same_kind).collect::<Vec<_>>();
                bytes = fs::read(other.get(&same_kind)).unwrap();
            }
        }
        fs::write(path, bytes).unwrap();
    }
}

type Documents = BTreeMap<DocumentId, Body>;

/// An intact directory with every kind of file, and its documents.
static INTACT: LazyLock<(TempDir, Documents)> = LazyLock::new(|| {
    let directory = tempfile::tempdir().unwrap();
    let mut documents = Documents::new();
    for generation in 0..4 {
        let storage = open(directory.path()).unwrap();
        let database = storage.get(&DatabaseName::default_database()).unwrap();
        for n in 0..60 {
            let id: DocumentId = format!("{:03}", (n * 7 + generation * 13) % 100).parse().unwrap();
            let size = if n % 10 == 0 { 70_000 } else { 300 };
            let text = format!("\"{generation}-{n} {}\"", "0123456789abcdef".repeat(size / 16));
            let body = Body::parse(text.into_bytes()).unwrap();
            database
                .put(&collection(), &id, body.clone(), Precondition::None)
                .unwrap();
            documents.insert(id, body);
        }
        // Leave the last generation unclosed, so that it has a WAL.
        if generation < 3 {
            storage.close().unwrap();
        }
    }
    (directory, documents)
});

fn collection() -> CollectionName {
    "c".parse().unwrap()
}

fn open(path: &Path) -> Result<Storage, pliantdb_storage::StorageError> {
    let options = Options {
        memory_limit: Some(16 << 20),
        ..Options::default()
    };
    Storage::open_with(path, options)
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (from, to) = (
            entry.as_ref().unwrap().path(),
            to.join(entry.unwrap().file_name()),
        );
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

/// The files that hold state, sorted. RocksDB's info log and lock file are excluded.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for folder in [directory.to_owned(), directory.join("state")] {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            if path.is_file() && !name.starts_with("LOG") && name != "LOCK" {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

/// Lists and gets every document. Panics on wrong data, and returns any error.
fn read(path: &Path, expected: &Documents) -> Result<(), String> {
    let storage = open(path).map_err(|error| error.to_string())?;
    let database = storage
        .get(&DatabaseName::default_database())
        .map_err(|error| error.to_string())?;
    let listing = Listing {
        limit: usize::MAX,
        max_bytes: usize::MAX,
        ..Listing::default()
    };
    let listed = database.list(&collection(), &listing).map(|page| {
        page.documents
            .into_iter()
            .map(|found| (found.id, found.body))
            .collect::<Documents>()
    });
    if let Ok(listed) = &listed {
        assert!(
            listed == expected,
            "listed {} of {}",
            listed.len(),
            expected.len()
        );
    }
    let mut failed = listed.err().map(|error| error.to_string());
    for (id, body) in expected {
        match database.get(&collection(), id) {
            Ok(found) => assert!(found.is_some_and(|found| found.body == *body), "{id}"),
            Err(error) => failed = Some(error.to_string()),
        }
    }
    failed.map_or(Ok(()), Err)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn corruption_gives_error_or_correct_data(file in any::<Index>(), damage in damage()) {
        let (intact, documents) = &*INTACT;
        let directory = tempfile::tempdir().unwrap();
        copy(intact.path(), directory.path());
        let files = files(directory.path());
        let file = file.get(&files);
        damage.apply(file, &files);
        for _ in 0..2 {
            if let Err(error) = read(directory.path(), documents) {
                prop_assert!(error.len() > 20, "{:?} {:?}: {}", file, damage, error);
            }
        }
    }
}

/// RocksDB loops forever on such a record.
#[test]
fn recyclable_log_record_type_is_an_error() {
    let memory = MemoryPlan::for_limit(16 << 20);
    for (kind, record_type) in [
        ("MANIFEST-", 5),
        ("MANIFEST-", 11),
        ("MANIFEST-", 131),
        (".log", 5),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create(directory.path(), memory).unwrap();
        for key in [b"a", b"b", b"c"] {
            let mut batch = Batch::default();
            batch.put(key, b"value");
            store.write(&batch, Durability::Synced).unwrap();
        }
        // Copy the open store, so that the copy has a WAL.
        let damaged = tempfile::tempdir().unwrap();
        copy(directory.path(), damaged.path());
        let mut files = fs::read_dir(damaged.path())
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let file = files.find(|file| file.to_str().unwrap().contains(kind)).unwrap();
        let mut bytes = fs::read(&file).unwrap();
        let second_record = 7 + usize::from(u16::from_le_bytes([bytes[4], bytes[5]]));
        bytes[second_record + 6] = record_type;
        fs::write(&file, bytes).unwrap();
        for open in [RocksStore::open_read_only, RocksStore::open] {
            let error = open(damaged.path(), memory).err();
            assert!(
                matches!(error, Some(StoreError::Corrupt(_))),
                "{kind} {record_type}: {error:?}"
            );
        }
    }
}

#[test]
fn fixture_is_readable_and_has_every_file_kind() {
    let (intact, documents) = &*INTACT;
    let directory = tempfile::tempdir().unwrap();
    copy(intact.path(), directory.path());
    let files = files(directory.path());
    let kinds = [
        "FORMAT",
        "CURRENT",
        "MANIFEST-",
        "OPTIONS-",
        "SYNCED",
        ".sst",
        ".blob",
        ".log",
    ];
    for kind in kinds {
        assert!(
            files.iter().any(|file| file.to_str().unwrap().contains(kind)),
            "{kind}: {files:?}"
        );
    }
    assert_eq!(read(directory.path(), documents), Ok(()));
}
