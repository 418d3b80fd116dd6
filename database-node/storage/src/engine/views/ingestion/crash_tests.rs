//! Kills a process between the steps of an ingestion, and resumes the build from its files.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, fs};

use rustix::process::{Signal, getpid, kill_process};

use super::MIN_DOCUMENTS;
use super::tests::{Item, MEMORY, name, open, put, start, view_records};
use crate::store::{
    Batch, BatchNumber, Durability, Holds, KeyRange, MemoryStore, OrderedStore, RocksStore, StoreError,
    TableId, TableWriter, Tables,
};

/// The test runs itself as a child process, with `STEP:DIRECTORY` in this variable.
const CHILD: &str = "PLIANT_TEST_INGESTION_CRASH";
const TEST: &str = "engine::views::ingestion::crash_tests::build_resumes_after_a_kill_at_each_step";

struct CrashingStore {
    store: Arc<RocksStore>,
    remaining_steps: AtomicUsize,
}

impl CrashingStore {
    fn step(&self) {
        if self.remaining_steps.fetch_sub(1, Ordering::Relaxed) == 0 {
            kill_process(getpid(), Signal::KILL).unwrap();
        }
    }
}

impl Tables for CrashingStore {
    fn create(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError> {
        self.store.create_fast(owner).inspect(|_| self.step())
    }

    fn list(&self) -> Result<Vec<TableId>, StoreError> {
        self.store.list()
    }

    fn remove(&self, table: TableId) -> Result<(), StoreError> {
        self.store.remove(table).inspect(|()| self.step())
    }

    fn ingest(&self, tables: &[TableId]) -> Result<(), StoreError> {
        self.step();
        self.store.ingest(tables).inspect(|()| self.step())
    }

    fn mark_deleted(&self, _: KeyRange) {}

    fn mark_large(&self, _: &[u8]) {}

    fn stored_bytes(&self, range: &KeyRange) -> u64 {
        self.store.stored_bytes(range)
    }
}

impl OrderedStore for CrashingStore {
    type Snapshot<'a> = <RocksStore as OrderedStore>::Snapshot<'a>;
    type Kept = <RocksStore as OrderedStore>::Kept;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.store.get(key, read)
    }

    fn snapshot(&self) -> Self::Snapshot<'_> {
        self.store.snapshot()
    }

    fn keep(holder: Arc<dyn Holds<Self>>) -> Self::Kept {
        RocksStore::keep(Arc::<RocksStore>::clone(&holder.held().store))
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
        self.store.write(batch, durability)
    }

    fn sync(&self) -> Result<BatchNumber, StoreError> {
        self.store.sync()
    }

    fn tables(&self) -> Option<&dyn Tables> {
        Some(self)
    }

    fn written(&self) -> BatchNumber {
        self.store.written()
    }

    fn durable(&self) -> BatchNumber {
        self.store.durable()
    }
}

fn build_until_killed(step: usize, directory: &Path) {
    let node = open(CrashingStore {
        store: Arc::new(RocksStore::open(directory, MEMORY).unwrap()),
        remaining_steps: AtomicUsize::new(step),
    });
    node.engine.define_schema::<Item>(&name()).unwrap();
    put(node.engine.as_ref(), 0..6, 1);
    node.engine.views().build_views(Duration::MAX, &|| true);
}

#[test]
fn build_resumes_after_a_kill_at_each_step() {
    if let Ok(arguments) = env::var(CHILD) {
        let (step, directory) = arguments.split_once(':').unwrap();
        return build_until_killed(step.parse().unwrap(), Path::new(directory));
    }
    let model = start(MemoryStore::default());
    model.engine.define_schema::<Item>(&name()).unwrap();
    model.engine.views().build_views(Duration::MAX, &|| true);
    put(model.engine.as_ref(), 0..12, 1);
    put(model.engine.as_ref(), 12..MIN_DOCUMENTS, 0);
    let expected = view_records(model.engine.as_ref());
    model.close();

    let original = tempfile::tempdir().unwrap();
    let node = start(RocksStore::create(original.path(), MEMORY).unwrap());
    put(node.engine.as_ref(), 0..MIN_DOCUMENTS, 0);
    node.close();
    node.engine.store.flush().unwrap();
    drop(node);

    for (step, state) in [
        (0, "the first table is unfinished"),
        (1, "the second table is unfinished"),
        (2, "both tables are finished"),
        (3, "both tables are ingested"),
        (4, "one table is removed"),
        (9, "the second run is ingested"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        for file in fs::read_dir(original.path()).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), directory.path().join(file.file_name())).unwrap();
        }
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", TEST, "--include-ignored"])
            .env(CHILD, format!("{step}:{}", directory.path().display()))
            .output()
            .unwrap();
        assert_eq!(
            child.status.signal(),
            Some(Signal::KILL.as_raw()),
            "{state}: {child:?}"
        );

        let store = RocksStore::open(directory.path(), MEMORY).unwrap();
        assert!(!store.list().unwrap().is_empty(), "{state}");
        let node = open(store);
        let engine = node.engine.as_ref();
        assert!(engine.store.list().unwrap().is_empty(), "{state}");
        engine.define_schema::<Item>(&name()).unwrap();
        // An update removes ingested entries only if their emitted records have survived too.
        put(engine, 6..12, 1);
        engine.views().build_views(Duration::MAX, &|| true);
        assert!(view_records(engine) == expected, "{state}");
        node.close();
    }
}
