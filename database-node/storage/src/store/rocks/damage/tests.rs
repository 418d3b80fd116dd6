use std::path::PathBuf;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rocksdb::{BottommostLevelCompaction, CompactOptions};
use tempfile::TempDir;

use super::*;
use crate::store::{Snapshot, Workload, generations};

const KEYS: u32 = 300;

struct Disk {
    store: RocksStore,
    root: TempDir,
}

fn key(database: u8, number: u32) -> Vec<u8> {
    [&[0, 0, 0, database, 0, 0, 9][..], &number.to_be_bytes()].concat()
}

fn database_range(database: u8) -> KeyRange {
    KeyRange::prefixed(&[0, 0, 0, database, 0, 0])
}

fn puts(database: u8, value_bytes: usize) -> Batch {
    let (mut puts, mut value, mut rng) = (Batch::default(), vec![0; value_bytes], StdRng::seed_from_u64(1));
    for number in 0..KEYS {
        rng.fill_bytes(&mut value);
        puts.put(key(database, number), &value);
    }
    puts
}

impl Disk {
    /// Databases 1 to 3 each have one table in the last level.
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(&root.path().join("state"), MemoryPlan::for_limit(0)).unwrap();
        for database in 1..=3 {
            let tables = store.tables().unwrap();
            tables.ingest_batch(1, &puts(database, 1000), false).unwrap();
        }
        Self { store, root }
    }

    fn reopen(self) -> Self {
        let (path, Self { store, root }) = (self.root.path().join("state"), self);
        drop(store);
        generations::settle(&path).unwrap();
        let store = RocksStore::open_state(&path, MemoryPlan::for_limit(0)).unwrap();
        Self { store, root }
    }

    /// The highest table that starts in a database.
    fn table(&self, database: u8) -> PathBuf {
        let files = self.store.db().live_files().unwrap().into_iter();
        let files = files.filter(|file| file.start_key == Some(key(database, 0)));
        let name = files.min_by_key(|file| file.level).unwrap().name;
        self.store.path().join(name.trim_start_matches('/'))
    }

    fn failed_reads(&self, database: u8) -> usize {
        let snapshot = self.store.snapshot();
        let reads = (0..KEYS).map(|number| snapshot.get(&key(database, number), |_| ()));
        reads
            .filter(|read| matches!(read, Err(StoreError::Corrupt(_))))
            .count()
    }

    fn count(&self, database: u8) -> usize {
        let found = |number: &u32| self.store.get(&key(database, *number), |_| ()).unwrap().is_some();
        (0..KEYS).filter(found).count()
    }

    /// Runs the maintenance until `is_done`.
    fn maintain(&self, is_done: impl Fn() -> bool) {
        for _ in 0..3000 {
            self.store.tune(u64::MAX, Workload::default()).unwrap();
            self.store.reclaim().unwrap();
            if is_done() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("{:?}", self.store.damage());
    }
}

fn flip_bit(file: &PathBuf) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[test]
fn damaged_or_missing_table_is_dropped_without_its_neighbours() {
    let damages: [fn(&PathBuf); 3] = [
        flip_bit,
        |file| fs::remove_file(file).unwrap(),
        |file| fs::write(file, "short").unwrap(),
    ];
    for damage in damages {
        let disk = Disk::new();
        damage(&disk.table(2));
        let disk = disk.reopen();
        assert_eq!(disk.store.damage(), None);
        assert!(disk.failed_reads(2) > 0);
        let found = disk.store.damage().unwrap();
        assert_eq!(
            (&found.unreadable[..], found.is_total),
            (&[database_range(2)][..], false)
        );
        assert_eq!(found.files[0].start, key(2, 0));

        disk.store.remove_file(&found.files[0]).unwrap();
        disk.store.forget_unreadable(&found.unreadable[0]);
        disk.maintain(|| disk.store.damage().is_none());
        let disk = disk.reopen();
        assert_eq!([1, 2, 3].map(|database| disk.count(database)), [300, 0, 300]);
    }
}

#[test]
fn removal_spares_keys_that_were_written_meanwhile() {
    let disk = Disk::new();
    flip_bit(&disk.table(2));
    disk.failed_reads(2);
    let range = disk.store.damage().unwrap().files.remove(0);
    disk.store.remove_file(&range).unwrap();
    disk.store.write(&puts(2, 10), Durability::Synced).unwrap();
    disk.maintain(|| !disk.store.instance().health.damage.blocks_compaction());
    assert_eq!(disk.count(2), 300);
}

#[test]
fn removal_does_not_wait_for_later_snapshots() {
    let disk = Disk::new();
    flip_bit(&disk.table(2));
    disk.failed_reads(2);
    disk.store
        .remove_file(&disk.store.damage().unwrap().files[0])
        .unwrap();
    // Each snapshot outlives one attempt.
    let snapshot = std::cell::RefCell::new(disk.store.snapshot());
    disk.maintain(|| {
        snapshot.replace(disk.store.snapshot());
        disk.store.damage().unwrap().files.is_empty()
    });
}

#[test]
fn shortened_manifest_costs_no_table() {
    let disk = Disk::new();
    let path = disk.store.path().to_owned();
    let manifest = path.join(fs::read_to_string(path.join("CURRENT")).unwrap().trim_end());
    let length = manifest.metadata().unwrap().len();
    disk.store.write(&puts(2, 10), Durability::Synced).unwrap();
    disk.store.db().compact_range(None::<&[u8]>, None::<&[u8]>);
    let newest = disk
        .store
        .db()
        .live_files()
        .unwrap()
        .into_iter()
        .map(|file| file.name)
        .max()
        .unwrap();
    drop(disk.store);
    fs::File::options()
        .write(true)
        .open(manifest)
        .unwrap()
        .set_len(length)
        .unwrap();
    let error = RocksStore::open_state(&path, MemoryPlan::for_limit(0)).err();
    assert!(matches!(error, Some(StoreError::Corrupt(_))), "{error:?}");
    assert!(path.join(&newest[1..]).exists());
}

#[test]
fn failed_compaction_names_its_table_and_stops_no_write() {
    let disk = Disk::new();
    flip_bit(&disk.table(2));
    let overwrite = |times| {
        for _ in 0..times {
            disk.store.write(&puts(2, 1000), Durability::Synced).unwrap();
        }
    };
    overwrite(4);
    disk.maintain(|| disk.store.tuning.lock().is_blocked());
    let found = disk.store.damage().unwrap();
    assert_eq!(
        (found.files.len(), found.unreadable.len(), found.is_total),
        (1, 0, false)
    );
    // Beyond the number of level 0 files at which RocksDB stops writes.
    overwrite(50);
    let disk = disk.reopen();
    disk.store.write(&puts(2, 10), Durability::Synced).unwrap();
    assert_eq!([1, 2, 3].map(|database| disk.count(database)), [300; 3]);
}

#[test]
fn verification_finds_damage_to_a_cached_block() {
    let disk = Disk::new();
    assert_eq!(disk.failed_reads(2), 0);
    flip_bit(&disk.table(2));
    assert_eq!(disk.failed_reads(2), 0);
    let start = disk.store.verify(database_range(2), 10_000).unwrap();
    assert_eq!(start.next, Some(key(2, 10)));
    assert_eq!(
        disk.store.verify(database_range(1), usize::MAX).unwrap().next,
        None
    );
    assert_eq!(disk.store.damage(), None);
    let error = disk.store.verify(database_range(2), usize::MAX).unwrap_err();
    assert!(matches!(error, StoreError::Corrupt(_)), "{error}");
    assert_eq!(disk.store.damage().unwrap().unreadable, [database_range(2)]);
}

#[test]
fn missing_blob_file_makes_only_its_keys_unreadable() {
    let disk = Disk::new();
    disk.store.write(&puts(4, 70_000), Durability::Synced).unwrap();
    disk.store.db().compact_range_opt(None::<&[u8]>, None::<&[u8]>, &{
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Skip);
        options
    });
    let files = fs::read_dir(disk.store.path())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let blob = files
        .filter(|file| file.extension() == Some("blob".as_ref()))
        .max();
    fs::remove_file(blob.unwrap()).unwrap();
    let disk = disk.reopen();
    assert!(disk.failed_reads(4) > 0);
    let found = disk.store.damage().unwrap();
    assert_eq!(
        (found.unreadable, found.files, found.is_total),
        (vec![database_range(4)], vec![], false)
    );
}

#[test]
fn damage_in_level_0_needs_a_cleared_store() {
    let disk = Disk::new();
    disk.store.write(&puts(2, 1000), Durability::Synced).unwrap();
    flip_bit(&disk.table(2));
    assert!(disk.failed_reads(2) > 0);
    assert!(disk.store.damage().unwrap().is_total);

    for _ in 0..2 {
        let (earlier, version) = (disk.store.snapshot(), disk.store.damage_version());
        disk.store.clear().unwrap();
        // An earlier snapshot fails instead of missing a key, and its errors do not count against the new files.
        assert_ne!(earlier.get(&key(3, 7), |_| ()), Ok(None));
        assert_eq!((disk.store.damage(), disk.count(3)), (None, 0));
        assert!(version == 0 || disk.store.damage_version() != version);
        disk.store.write(&puts(3, 10), Durability::Buffered).unwrap();
    }
    assert_eq!(disk.root.path().read_dir().unwrap().count(), 1);
    let disk = disk.reopen();
    assert_eq!([1, 2, 3].map(|database| disk.count(database)), [0, 0, 300]);
}
