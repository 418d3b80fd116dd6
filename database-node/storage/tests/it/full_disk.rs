//! Behaviour on a full file system.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use pliantdb_core::{
    Body, CollectionName, Connection, DatabaseName, DocumentId, FeedStart, Freshness, Number, Precondition,
    StorageConnection, TakeSnapshot, Transaction,
};
use pliantdb_storage::internal::store::{Batch, Durability, OrderedStore, RocksStore, StoreError};
use pliantdb_storage::{Database, Error, Storage};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::features_model::{ByGroups, ByWeight, Item, Stock};
use crate::store::Kind;

/// A small tmpfs, unmounted on drop.
struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    /// Returns `None` without permission to mount.
    fn new(size: &str) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
            .arg(directory.path())
            .output();
        match mounted {
            Ok(output) if output.status.success() => Some(Self(directory)),
            _ => None,
        }
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).output();
    }
}

fn open(path: &Path) -> (Storage, Database) {
    let storage = Storage::open(path).unwrap();
    let database = storage.get(&DatabaseName::default_database()).unwrap();
    (storage, database)
}

/// With default settings, writes are rejected before the disk fills. The directory reopens after a crash with every
/// acknowledged write, accepts deletes, and then accepts writes again.
#[test]
fn reopens_deletes_and_recovers() {
    let Some(disk) = Tmpfs::new("300m") else {
        eprintln!("skipped: mounting a tmpfs requires root");
        return;
    };
    let collection: CollectionName = "c".parse().unwrap();
    for megabytes in [10, 1] {
        let data = disk.path().join(megabytes.to_string());
        let id = |n: usize| -> DocumentId { n.to_string().parse().unwrap() };
        // Pseudo-random digits, which compress poorly.
        let body = |n: usize| {
            let mut text = String::from("\"");
            let mut state = n as u64 + 1;
            while text.len() < megabytes << 20 {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                text.push_str(&format!("{:016x}", state ^ (state >> 29)));
            }
            text.push('"');
            Body::parse(text.into_bytes()).unwrap()
        };
        let (storage, database) = open(&data);
        let mut written = 0;
        let error = loop {
            match database.put(&collection, &id(written), body(written), Precondition::None) {
                Ok(_) => written += 1,
                Err(error) => break error,
            }
        };
        assert!(matches!(error, Error::DiskFull(_)), "{error}");
        assert!(written * megabytes > 80, "{written} of {megabytes} MiB");
        // Dropped without a flush, as a crash would.
        drop((storage, database));
        let (storage, database) = open(&data);
        for n in 0..written {
            assert!(
                database.get(&collection, &id(n)).unwrap().unwrap().body == body(n),
                "{n}"
            );
            database.delete(&collection, &id(n), Precondition::None).unwrap();
        }
        let start = Instant::now();
        while let Err(error) = database.put(&collection, &id(0), body(0), Precondition::None) {
            assert!(matches!(error, Error::DiskFull(_)), "{error}");
            assert!(start.elapsed() < Duration::from_secs(30), "{error}");
            std::thread::sleep(Duration::from_millis(100));
        }
        drop((storage, database));
        std::fs::remove_dir_all(&data).unwrap();
    }
}

/// Transactions and key writes are rejected atomically, all reads work, and writes resume once there is free space.
#[test]
fn rejects_every_write_and_serves_every_read() {
    let Some(disk) = Tmpfs::new("300m") else {
        eprintln!("skipped: mounting a tmpfs requires root");
        return;
    };
    let data = disk.path().join("data");
    let item = |n: u32| Item {
        groups: vec![["even", "odd"][n as usize % 2].to_owned()],
        weight: n,
        name: n.to_string(),
    };
    let open = || {
        let storage = Storage::open(&data).unwrap();
        let database = storage.database::<Stock>("default").unwrap();
        (storage, database)
    };
    let (storage, database) = open();
    for n in 0..50 {
        database
            .collection::<Item>()
            .overwrite(&u64::from(n), item(n))
            .unwrap();
        if n == 48 {
            assert_eq!(database.view::<ByGroups>().reduce(), Ok(49));
        }
    }
    database.key_value("n").increment("k", 5).unwrap();

    // Leave 2 MiB, which is within the free-space reserve.
    let ballast = disk.path().join("ballast");
    let free = usize::try_from(storage.stats().unwrap().disk_free).unwrap();
    std::fs::write(&ballast, vec![1; free - (2 << 20)]).unwrap();

    let is_full =
        |result: Result<(), Error>| assert!(matches!(result, Err(Error::DiskFull(_))), "{result:?}");
    let refuses_and_reads = |storage: &Storage, database: &Database| {
        let transaction = Transaction::new()
            .delete_by_id::<Item>(&1)
            .overwrite(&2, &item(2000))
            .overwrite(&100, &item(100));
        is_full(transaction.apply(database).map(drop));
        is_full(database.key_value("n").increment("k", 1).map(drop));
        is_full(database.key_value("n").set("other", &1).map(drop));
        is_full(storage.create_database::<Stock>("other").map(drop));
        assert!(storage.writable().is_err());

        let items = database.collection::<Item>();
        let found = items.list().all().unwrap().into_iter().map(|item| item.contents);
        assert_eq!(found.collect::<Vec<_>>(), (0..50).map(item).collect::<Vec<_>>());
        let odd = "odd".to_owned();
        let lazy = || database.view::<ByGroups>().key(&odd);
        assert_eq!(
            lazy().freshness(Freshness::Stale).reduce(),
            Ok(24),
            "the stale view is as of its last query"
        );
        // The view is one write behind, and its update cannot be persisted.
        assert_eq!(lazy().reduce(), Ok(25));
        assert_eq!(lazy().query_with_documents().unwrap().len(), 25);
        let groups = database.view::<ByGroups>().reduce_grouped().unwrap();
        assert_eq!(groups, [("even".to_owned(), 25), ("odd".to_owned(), 25)]);
        let snapshot = database.snapshot().unwrap();
        assert_eq!(snapshot.view::<ByGroups>().reduce(), Ok(50));
        assert_eq!(
            database.view::<ByWeight>().key_range(40..).reduce(),
            Ok((40..50).sum())
        );
        assert_eq!(database.key_value("n").get::<i64>("k"), Ok(Some(5)));
        let page = database.changes(FeedStart::Oldest, 100, Duration::ZERO).unwrap();
        assert_eq!(page.transactions.len(), 50);
        assert_eq!(storage.names().len(), 1);
    };
    refuses_and_reads(&storage, &database);
    // The behaviour is the same after a crash and reopen.
    drop((storage, database));
    let (storage, database) = open();
    refuses_and_reads(&storage, &database);

    std::fs::remove_file(ballast).unwrap();
    let start = Instant::now();
    while let Err(error) = database.key_value("n").increment("k", 1) {
        assert!(matches!(error, Error::DiskFull(_)), "{error}");
        assert!(start.elapsed() < Duration::from_secs(30), "{error}");
        std::thread::sleep(Duration::from_millis(100));
    }
    Transaction::new()
        .delete_by_id::<Item>(&1)
        .overwrite(&100, &item(100))
        .apply(&database)
        .unwrap();
    assert_eq!(database.key_value("n").increment("k", 1), Ok(Number::from(7)));
    assert_eq!(database.view::<ByGroups>().reduce(), Ok(50));
}

/// A cluster node's stores reject writes on a full disk, keep serving reads, and recover once there is free space.
/// The state store must be opened again, as it is after any failed write. No synced write is lost.
#[test]
fn cluster_stores_recover() {
    for kind in [Kind::State, Kind::Log] {
        let Some(disk) = Tmpfs::new("64m") else {
            eprintln!("skipped: mounting a tmpfs requires root");
            return;
        };
        let (path, filler) = (disk.path().join("store"), disk.path().join("filler"));
        std::fs::create_dir(&path).unwrap();
        std::fs::write(&filler, vec![0; 32 << 20]).unwrap();
        let mut store = kind.open(&path);
        let mut rng = StdRng::seed_from_u64(7);
        let mut written = 0u32;
        // Not compressible.
        let mut write = |store: &RocksStore, number: u32| {
            let mut value = vec![0; 100_000];
            rng.fill(&mut value[..]);
            let mut batch = Batch::default();
            batch.put(number.to_be_bytes(), value);
            store.write(&batch, Durability::Buffered)?;
            // Sync the first write, so that there is something durable to read.
            if number == 0 { store.sync() } else { Ok(0) }
        };
        let error = loop {
            match write(&store, written) {
                Ok(_) => written += 1,
                Err(error) => break error,
            }
            assert!(written < 1000, "{kind:?} accepted more data than the disk holds");
        };
        assert!(matches!(error, StoreError::NoSpace(_)), "{kind:?}: {error}");
        assert!(store.get(&0u32.to_be_bytes(), |_| ()).unwrap().is_some());
        std::fs::remove_file(&filler).unwrap();
        if matches!(kind, Kind::State) {
            drop(store);
            store = kind.open(&path);
            // The unflushed writes are lost, and the Raft log would replay them.
            let is_stored = |number: &u32| store.get(&number.to_be_bytes(), |_| ()).unwrap().is_some();
            written = (0..written).take_while(is_stored).last().unwrap() + 1;
        }
        let start = Instant::now();
        while let Err(error) = write(&store, written) {
            assert!(matches!(error, StoreError::NoSpace(_)), "{kind:?}: {error}");
            assert!(start.elapsed() < Duration::from_secs(20), "{kind:?}: {error}");
            std::thread::sleep(Duration::from_millis(100));
        }
        store.sync().unwrap();
        eprintln!("{kind:?} accepted writes again after {:?}", start.elapsed());
        drop(store);
        let store = kind.open(&path);
        for number in 0..=written {
            assert!(
                store.get(&number.to_be_bytes(), |_| ()).unwrap().is_some(),
                "{kind:?}: {number}"
            );
        }
    }
}
