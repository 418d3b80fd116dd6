//! The files in which a log store keeps its large values.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use pliantdb_core::Order;
use pliantdb_storage::internal::store::{
    Batch, Durability, KeyRange, OrderedStore, RocksStore, Snapshot, StoreError,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::store::{Entries, Kind, encrypted, entries, everything};

const LARGE: usize = 256 << 10;

fn open(path: &Path) -> RocksStore {
    let store = Kind::Log.open(path);
    store.enable_value_files();
    store
}

fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path.join("values")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn put(store: &impl OrderedStore, key: u8, value: &[u8], durability: Durability) {
    let mut batch = Batch::default();
    batch.put([key], value);
    store.write(&batch, durability).unwrap();
}

fn get(store: &impl OrderedStore, key: u8) -> Result<Option<Vec<u8>>, StoreError> {
    store.get(&[key], <[u8]>::to_vec)
}

#[test]
fn random_changes_match_a_map_and_leak_no_file() {
    let (directory, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(1));
    let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    for _ in 0..6 {
        let store = open(directory.path());
        for _ in 0..30 {
            let mut batch = Batch::default();
            for _ in 0..rng.random_range(1..4) {
                let [key, end] = [(); 2].map(|()| vec![rng.random_range(0..8_u8)]);
                match rng.random_range(0..10) {
                    0 => {
                        model.remove(&key);
                        batch.delete(key);
                    }
                    1 | 2 => {
                        let end = Some(end).filter(|_| rng.random_bool(0.8));
                        model.retain(|kept, _| *kept < key || end.as_ref().is_some_and(|end| kept >= end));
                        batch.delete_range(KeyRange { start: key, end });
                    }
                    _ => {
                        let length = [9, LARGE - 1, LARGE, 2 * LARGE, 5 * LARGE][rng.random_range(0..5)];
                        let value =
                            [rng.random::<[u8; 8]>().to_vec(), vec![rng.random(); length - 8]].concat();
                        batch.put(&key, &value);
                        model.insert(key, value);
                    }
                }
            }
            let durability = [Durability::Synced, Durability::Buffered][rng.random_range(0..2)];
            store.write(&batch, durability).unwrap();
            assert!(everything(&store) == Entries::from_iter(model.clone()));
        }
        if rng.random_bool(0.5) {
            store.make_room().unwrap();
        }
    }
    let store = open(directory.path());
    store.make_room().unwrap();
    assert!((0..8).all(|key| get(&store, key).unwrap().as_ref() == model.get([key].as_slice())));
    let large = model.values().filter(|value| value.len() >= LARGE).count();
    assert_eq!(files(directory.path()).len(), large);
}

#[test]
fn large_value_bypasses_the_wal_only_once_enabled() {
    let directory = tempfile::tempdir().unwrap();
    let store = Kind::Log.open(directory.path());
    put(&store, 1, &vec![1; LARGE], Durability::Synced);
    assert!(!directory.path().join("values").exists());

    store.enable_value_files();
    let before = store.stats().wal_bytes;
    put(&store, 2, &vec![2; LARGE], Durability::Synced);
    assert!(store.stats().wal_bytes - before < 200);
    drop(store);
    let found = everything(&Kind::Log.open(directory.path()));
    assert!(found == [1, 2].map(|key| (vec![key], vec![key; LARGE])));
}

#[test]
fn file_is_reused_only_after_its_deletion_is_durable_and_unobserved() {
    let directory = tempfile::tempdir().unwrap();
    let (store, count) = (open(directory.path()), || files(directory.path()).len());
    put(&store, 1, &vec![1; LARGE], Durability::Synced);
    put(&store, 1, b"small", Durability::Buffered);
    put(&store, 2, &vec![2; LARGE], Durability::Synced);
    assert_eq!(
        count(),
        2,
        "a power failure could have restored the first reference"
    );
    put(&store, 3, &vec![3; LARGE], Durability::Synced);
    assert_eq!(count(), 2);

    let snapshot = store.snapshot();
    let before = entries(&snapshot, KeyRange::prefixed(b""));
    put(&store, 2, b"small", Durability::Synced);
    store.make_room().unwrap();
    put(&store, 4, &vec![4; LARGE], Durability::Synced);
    assert!(entries(&snapshot, KeyRange::prefixed(b"")) == before);
    assert_eq!(snapshot.get(&[2], <[u8]>::len), Ok(Some(LARGE)));
    drop(snapshot);
    store.make_room().unwrap();
    assert_eq!(count(), 2);
}

#[test]
fn damaged_or_missing_file_is_named() {
    let damages: [fn(&Path); 3] = [
        |path| fs::remove_file(path).unwrap(),
        |path| fs::write(path, &fs::read(path).unwrap()[..1000]).unwrap(),
        |path| {
            let mut bytes = fs::read(path).unwrap();
            bytes[1000] ^= 1;
            fs::write(path, bytes).unwrap();
        },
    ];
    for damage in damages {
        let directory = tempfile::tempdir().unwrap();
        put(&open(directory.path()), 1, &vec![1; LARGE], Durability::Synced);
        let file = files(directory.path()).remove(0);
        damage(&file);
        let store = open(directory.path());
        let scanned = store
            .snapshot()
            .scan(KeyRange::prefixed(b""), Order::Descending)
            .map(drop);
        for result in [get(&store, 1).map(drop), scanned] {
            let is_named =
                matches!(&result, Err(StoreError::Corrupt(text)) if text.contains(file.to_str().unwrap()));
            assert!(is_named, "{result:?}");
        }
    }
}

#[test]
fn file_with_a_damaged_header_is_neither_reused_nor_removed() {
    for position in [0, 8, 16] {
        let directory = tempfile::tempdir().unwrap();
        put(&open(directory.path()), 1, &vec![1; LARGE], Durability::Synced);
        let file = files(directory.path()).remove(0);
        let mut bytes = fs::read(&file).unwrap();
        bytes[position] ^= 1;
        fs::write(file, bytes).unwrap();

        let store = open(directory.path());
        put(&store, 2, &vec![2; LARGE], Durability::Synced);
        store.make_room().unwrap();
        assert!(get(&store, 1) == Ok(Some(vec![1; LARGE])), "{position}");
    }
}

#[test]
fn value_that_resembles_a_reference_is_returned_unchanged() {
    let (directory, value) = (
        tempfile::tempdir().unwrap(),
        [b"\xffpliant\x01".as_slice(), &[0; 24]].concat(),
    );
    let store = open(directory.path());
    put(&store, 1, &vec![1; LARGE], Durability::Synced);
    put(&store, 2, &value, Durability::Synced);
    assert_eq!(get(&store, 2), Ok(Some(value)));
}

#[test]
fn file_of_an_encrypted_store_has_no_plaintext() {
    let (directory, value) = (tempfile::tempdir().unwrap(), b"a secret".repeat(LARGE));
    let store = encrypted(open(directory.path()));
    put(&store, 1, &value, Durability::Synced);
    let stored = fs::read(&files(directory.path())[0]).unwrap();
    assert!(!stored.windows(8).any(|window| window == b"a secret"));
    assert!(get(&store, 1) == Ok(Some(value)));
}
