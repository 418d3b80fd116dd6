//! WAL recovery. A log torn by a power failure opens with every acknowledged write, and a log that the disk corrupted
//! is an error. See docs/decisions/0006-torn-log.md.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use pliantdb_core::{Body, DatabaseName, Precondition};
use pliantdb_storage::Storage;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::{Batch, Durability, OrderedStore, RocksStore, StoreError};
use proptest::prelude::*;
use tempfile::TempDir;

use crate::store::{Entries, everything, largest};

/// The kind of WAL under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogKind {
    Database,
    /// The Raft log store's WAL, in a new file.
    Log,
    /// The Raft log store's WAL, in a recycled file.
    Recycled,
}

/// A WAL on disk after some writes, the last of which may be unacknowledged.
struct LogFixture {
    kind: LogKind,
    directory: TempDir,
    path: PathBuf,
    /// After each batch: the log's length, the store's contents, and the `SYNCED` file.
    after: Vec<(usize, Entries, Vec<u8>)>,
    durabilities: Vec<Durability>,
    /// The log's bytes after each batch. Only for a recycled file, which is overwritten in place.
    logs: Vec<Vec<u8>>,
    log: Vec<u8>,
}

impl LogFixture {
    /// Writes one batch per `(size, is_synced)`. The first is always synced.
    fn new(kind: LogKind, batches: &[(usize, bool)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = match kind {
            LogKind::Database => RocksStore::create(directory.path(), plan()).unwrap(),
            LogKind::Log => RocksStore::create_log(directory.path(), plan()).unwrap(),
            LogKind::Recycled => RocksStore::create_log(directory.path(), small()).unwrap(),
        };
        if kind == LogKind::Recycled {
            force_recycling(&store, directory.path());
        }
        let path = newest_log(directory.path());
        let (mut after, mut durabilities, mut logs) = (Vec::new(), Vec::new(), Vec::new());
        for (n, (size, is_synced)) in batches.iter().enumerate() {
            let mut batch = Batch::default();
            batch.put(format!("{n:04}-first"), filler(n, *size));
            batch.put(format!("{n:04}-last"), filler(n + 1000, size / 2));
            let durability = if *is_synced || n == 0 {
                Durability::Synced
            } else {
                Durability::Buffered
            };
            store.write(&batch, durability).unwrap();
            let length = match kind {
                LogKind::Recycled => {
                    logs.push(fs::read(&path).unwrap());
                    end_of_log(&logs[n], &path)
                }
                LogKind::Database | LogKind::Log => {
                    usize::try_from(fs::metadata(&path).unwrap().len()).unwrap()
                }
            };
            let synced = fs::read(directory.path().join("SYNCED")).unwrap();
            after.push((length, everything(&store), synced));
            durabilities.push(durability);
        }
        assert_eq!(newest_log(directory.path()), path, "all batches are in one log");
        drop(store);
        let log = match kind {
            LogKind::Recycled => logs[batches.len() - 1].clone(),
            LogKind::Database | LogKind::Log => fs::read(&path).unwrap(),
        };
        Self {
            kind,
            directory,
            path,
            after,
            durabilities,
            logs,
            log,
        }
    }

    /// Rewinds to when `batch` was written but not acknowledged. Returns the last acknowledged batch.
    fn crash_in(&mut self, batch: usize) -> usize {
        let acknowledged = (0..batch)
            .rev()
            .find(|n| self.durabilities[*n] == Durability::Synced);
        let acknowledged = acknowledged.expect("the first is synced");
        match self.kind {
            LogKind::Recycled => self.log.clone_from(&self.logs[batch]),
            LogKind::Database | LogKind::Log => self.log.truncate(self.after[batch].0),
        }
        self.set_synced(Some(acknowledged));
        self.after.truncate(batch + 1);
        acknowledged
    }

    /// Restores `SYNCED` to its state after `batch`, or deletes it for `None`.
    fn set_synced(&self, batch: Option<usize>) {
        let path = self.directory.path().join("SYNCED");
        match batch {
            Some(batch) => fs::write(path, &self.after[batch].2).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
    }

    fn open(&self) -> Result<RocksStore, StoreError> {
        fs::write(&self.path, &self.log).unwrap();
        self.open_again()
    }

    fn open_again(&self) -> Result<RocksStore, StoreError> {
        match self.kind {
            LogKind::Database => RocksStore::open(self.directory.path(), plan()),
            LogKind::Log | LogKind::Recycled => RocksStore::open_log(self.directory.path(), plan()),
        }
    }

    /// The number of recovered batches. Panics unless they are an intact prefix.
    fn recovered(&self, store: &RocksStore) -> usize {
        let found = everything(store);
        if found.is_empty() {
            return 0;
        }
        let recovered = self.after.iter().position(|(_, entries, _)| *entries == found);
        recovered.expect("the store holds an intact prefix of the batches") + 1
    }
}

/// Large enough that nothing is flushed, so that all writes stay in one log.
fn plan() -> MemoryPlan {
    MemoryPlan::for_limit(1 << 30)
}

/// Large enough for one test, but quick to fill so that logs are recycled.
fn small() -> MemoryPlan {
    MemoryPlan {
        write_buffer: 5 << 20,
        ..plan()
    }
}

fn log(directory: &TempDir) -> PathBuf {
    largest(directory.path(), "log")
}

fn number(log: &Path) -> u32 {
    log.file_stem().unwrap().to_str().unwrap().parse().unwrap()
}

fn newest_log(directory: &Path) -> PathBuf {
    let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    logs.max_by_key(|log| number(log)).unwrap()
}

/// Writes until the newest log is in a recycled file that is full of stale records.
fn force_recycling(store: &RocksStore, directory: &Path) {
    let mut log = newest_log(directory);
    for n in 0..10_000 {
        let mut batch = Batch::default();
        // Delete in the same batch, so that the store stays empty.
        batch.put(*b"filler", filler(n, 3000 + n % 7 * 10_000));
        batch.delete(*b"filler");
        store.write(&batch, Durability::Buffered).unwrap();
        let newest = newest_log(directory);
        if newest != log {
            log = newest;
            // Only a recycled file is this large right after the switch.
            if fs::metadata(&log).unwrap().len() > 4 << 20 {
                store.sync().unwrap();
                return;
            }
        }
    }
    panic!("no log was recycled");
}

/// The end offset of the current log in a recycled file.
fn end_of_log(bytes: &[u8], log: &Path) -> usize {
    let number = number(log).to_le_bytes();
    let mut at = 0;
    loop {
        let left = 32_768 - at % 32_768;
        let start = if left < 11 { at + left } else { at };
        let is_own = bytes.len() >= start + 11
            && matches!(bytes[start + 6], 5..=8)
            && bytes[start + 7..start + 11] == number;
        if !is_own {
            return at;
        }
        at = start + 11 + usize::from(u16::from_le_bytes([bytes[start + 4], bytes[start + 5]]));
    }
}

fn any_log_kind() -> impl Strategy<Value = LogKind> {
    prop_oneof![
        Just(LogKind::Database),
        Just(LogKind::Log),
        Just(LogKind::Recycled)
    ]
}

/// Not compressible, and different for every batch.
fn filler(n: usize, size: usize) -> Vec<u8> {
    let mut state = n as u64 + 1;
    let mut bytes = Vec::with_capacity(size + 8);
    while bytes.len() < size {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        bytes.extend_from_slice(&(state ^ (state >> 29)).to_le_bytes());
    }
    bytes
}

/// A way to corrupt part of a log. Offsets are fractions of that part.
#[derive(Debug, Clone)]
enum Damage {
    Truncated(f64),
    Zeroed(f64, usize),
    /// Stale pages, simulated by copying from the given distance earlier in the file.
    Stale(f64, usize, usize),
    Flipped(f64, u8),
    Random(f64, Vec<u8>),
}

fn damage() -> impl Strategy<Value = Damage> {
    let length = || prop_oneof![Just(1usize), Just(512), Just(4096), Just(32768), 1..100_000usize];
    prop_oneof![
        3 => (0.0..1.0).prop_map(Damage::Truncated),
        3 => (0.0..1.0, length()).prop_map(|(at, length)| Damage::Zeroed(at, length)),
        3 => (0.0..1.0, length(), prop_oneof![Just(4096usize), Just(32768), Just(65536), 1..100_000usize])
            .prop_map(|(at, length, before)| Damage::Stale(at, length, before)),
        3 => (0.0..1.0, 0..8u8).prop_map(|(at, bit)| Damage::Flipped(at, bit)),
        1 => (0.0..1.0, prop::collection::vec(any::<u8>(), 1..300)).prop_map(|(at, bytes)| Damage::Random(at, bytes)),
    ]
}

impl Damage {
    /// The affected byte range, aligned to disk pages if it spans at least one.
    fn range(at: f64, part: &Range<usize>, length: usize, page: usize) -> Range<usize> {
        let start = part.start + (at * part.len() as f64) as usize;
        let aligned = if length >= page {
            start / page * page
        } else {
            start
        };
        aligned.max(part.start)..(aligned.max(part.start) + length).min(part.end)
    }

    fn apply(&self, log: &mut Vec<u8>, part: &Range<usize>) {
        let part = part.start.min(log.len())..part.end.min(log.len());
        if part.is_empty() {
            return;
        }
        match self {
            Self::Truncated(at) => log.truncate(Self::range(*at, &part, 1, 2).start),
            Self::Zeroed(at, length) => log[Self::range(*at, &part, *length, 512)].fill(0),
            Self::Stale(at, length, before) => {
                let range = Self::range(*at, &part, *length, 512);
                for at in range {
                    log[at] = at.checked_sub(*before).map_or(0, |from| log[from]);
                }
            }
            Self::Flipped(at, bit) => log[Self::range(*at, &part, 1, 2).start] ^= 1 << bit,
            Self::Random(at, bytes) => {
                let range = Self::range(*at, &part, bytes.len(), 512);
                log[range.clone()].copy_from_slice(&bytes[..range.len()]);
            }
        }
    }
}

fn batches() -> impl Strategy<Value = Vec<(usize, bool)>> {
    let size = prop_oneof![6 => 0..2000usize, 2 => 10_000..70_000usize, 1 => 70_000..200_000usize];
    prop::collection::vec((size, prop::bool::weighted(0.7)), 2..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// However a power failure corrupts the unsynced bytes, the store opens with every synced batch.
    #[test]
    fn torn_tail_loses_no_acknowledged_write(
        kind in any_log_kind(),
        batches in batches(),
        crash in any::<prop::sample::Index>(),
        damages in prop::collection::vec(damage(), 0..4),
        synced_batch in prop::option::of(any::<prop::sample::Index>()),
    ) {
        let mut fixture = LogFixture::new(kind, &batches);
        let last = 1 + crash.index(batches.len() - 1);
        let acknowledged = fixture.crash_in(last);
        // After a power failure, SYNCED can be arbitrarily stale.
        fixture.set_synced(synced_batch.map(|synced_batch| synced_batch.index(acknowledged + 1)));
        let torn = fixture.after[acknowledged].0..fixture.after[last].0;
        for damage in &damages {
            damage.apply(&mut fixture.log, &torn);
        }
        let store = fixture.open().unwrap();
        let recovered = fixture.recovered(&store);
        prop_assert!(recovered > acknowledged, "{} of {}", recovered, acknowledged + 1);
        let has_tail = recovered <= last && fixture.log.len() > fixture.after[recovered - 1].0;
        // A recycled log always has stale bytes past its end.
        if has_tail && (kind != LogKind::Recycled || !store.torn().is_empty()) {
            prop_assert_eq!(store.torn().len(), 1);
            let torn = &store.torn()[0];
            let kept = fs::read(&torn.kept).unwrap();
            prop_assert!(fixture.log.ends_with(&kept) && torn.length == kept.len() as u64 && !kept.is_empty());
        }
        // The store accepts new writes, and they survive a reopen.
        let mut batch = Batch::default();
        batch.put(*b"after", *b"the crash");
        store.write(&batch, Durability::Synced).unwrap();
        let after = everything(&store);
        drop(store);
        let store = fixture.open_again().unwrap();
        prop_assert!(everything(&store) == after && store.torn().is_empty());
    }

    /// Corruption of acknowledged writes is either an error or harmless.
    #[test]
    fn corruption_is_never_silent(
        kind in any_log_kind(),
        batches in batches(),
        damages in prop::collection::vec(damage(), 1..3),
    ) {
        let mut fixture = LogFixture::new(kind, &batches);
        let acknowledged = fixture.durabilities.iter().rposition(|d| *d == Durability::Synced).unwrap();
        let part = 0..fixture.after[acknowledged].0;
        for damage in &damages {
            damage.apply(&mut fixture.log, &part);
        }
        match fixture.open() {
            Ok(store) => prop_assert!(fixture.recovered(&store) > acknowledged),
            Err(error) => prop_assert!(matches!(error, StoreError::Corrupt(_)), "{}", error),
        }
    }

    /// Without SYNCED, corrupt final writes look like a torn tail, so they are truncated, reported and saved.
    /// Corruption followed by an intact write is an error. Truncation between two writes is undetectable.
    #[test]
    fn corruption_is_never_silent_without_synced_file(
        kind in any_log_kind(),
        batches in batches(),
        damage in damage().prop_filter("leaves a trace", |damage| !matches!(damage, Damage::Truncated(_))),
    ) {
        let batches = batches.iter().map(|(size, _)| (*size, true)).collect::<Vec<_>>();
        let mut fixture = LogFixture::new(kind, &batches);
        let part = 0..fixture.log.len();
        damage.apply(&mut fixture.log, &part);
        fixture.set_synced(None);
        match fixture.open() {
            Ok(store) => {
                let recovered = fixture.recovered(&store);
                // A recycled log always has stale bytes past its end, so they are saved but not reported.
                let is_reported = match kind {
                    LogKind::Recycled => fixture.directory.path().join("torn").exists(),
                    LogKind::Database | LogKind::Log => store.torn().len() == 1,
                };
                prop_assert!(recovered == batches.len() || is_reported);
                let is_small = matches!(damage, Damage::Flipped(..) | Damage::Zeroed(_, 1) | Damage::Stale(_, 1, _));
                prop_assert!(!is_small || recovered >= batches.len() - 1, "only the last batch can be mistaken for a torn tail");
            }
            Err(error) => prop_assert!(matches!(error, StoreError::Corrupt(_)), "{}", error),
        }
    }
}

/// A page in the middle of a large final write never reached the disk, but the write's end did.
#[test]
fn hole_in_unacknowledged_write_is_truncated_and_saved() {
    let mut fixture = LogFixture::new(LogKind::Database, &[(10, true), (300_000, true)]);
    fixture.crash_in(1);
    fixture.log[100_000..104_096].fill(0);
    let store = fixture.open().unwrap();
    assert_eq!(fixture.recovered(&store), 1);
    let [torn] = store.torn() else {
        panic!("{:?}", store.torn())
    };
    assert_eq!(torn.from, fixture.after[0].0 as u64);
    assert_eq!(fs::read(&torn.kept).unwrap(), fixture.log[fixture.after[0].0..]);
}

#[test]
fn hole_in_acknowledged_write_is_an_error() {
    let mut fixture = LogFixture::new(LogKind::Database, &[(10, true), (300_000, true)]);
    fixture.log[100_000..104_096].fill(0);
    for _ in 0..2 {
        let error = fixture.open().map(|_| ()).unwrap_err();
        assert!(matches!(error, StoreError::Corrupt(_)), "{error}");
        let log = log(&fixture.directory);
        for part in [log.to_str().unwrap(), "acknowledged", "backup"] {
            assert!(error.to_string().contains(part), "{error}");
        }
        assert!(fs::read(log).unwrap() == fixture.log, "nothing was dropped");
    }
    assert!(!fixture.directory.path().join("torn").exists());
}

/// On its own, RocksDB silently skips a zeroed block and its writes if no record spans the block's boundaries.
#[test]
fn a_zeroed_block_is_an_error() {
    let write = |directory: &TempDir, sizes: &[usize]| {
        let store = RocksStore::create(directory.path(), plan()).unwrap();
        for (n, size) in sizes.iter().enumerate() {
            let mut batch = Batch::default();
            batch.put([n as u8], vec![b'x'; *size]);
            store.write(&batch, Durability::Synced).unwrap();
        }
        fs::read(log(directory)).unwrap()
    };
    let overhead = write(&tempfile::tempdir().unwrap(), &[30_000]).len() - 30_000;
    let directory = tempfile::tempdir().unwrap();
    let mut bytes = write(&directory, &[32_768 - overhead; 4]);
    assert_eq!(bytes.len(), 4 * 32_768, "each write is one block");
    bytes[32_768..65_536].fill(0);
    fs::write(log(&directory), bytes).unwrap();
    fs::remove_file(directory.path().join("SYNCED")).unwrap();
    let error = RocksStore::open(directory.path(), plan())
        .map(|_| ())
        .unwrap_err();
    assert!(matches!(error, StoreError::Corrupt(_)), "{error}");
}

/// A truncated or missing log is shorter than the acknowledged length.
#[test]
fn truncation_between_writes_is_an_error() {
    let mut fixture = LogFixture::new(LogKind::Database, &[(100, true); 5]);
    fixture.log.truncate(fixture.after[2].0);
    for _ in 0..2 {
        let error = fixture.open().map(|_| ()).unwrap_err();
        assert!(error.to_string().contains("missing"), "{error}");
    }
}

/// An unsynced write and the complete write after it are both in flight during one power failure.
#[test]
fn unsynced_writes_are_torn_together() {
    let mut fixture = LogFixture::new(LogKind::Database, &[(100, true), (5000, false), (100, true)]);
    assert_eq!(fixture.crash_in(2), 0);
    fixture.log[fixture.after[0].0..][..4096].fill(0);
    let store = fixture.open().unwrap();
    assert_eq!((fixture.recovered(&store), store.torn().len()), (1, 1));
}

/// Simulates a process that was killed while it recovered a torn log.
#[test]
fn interrupted_truncation_is_repeated() {
    let mut fixture = LogFixture::new(LogKind::Database, &[(100, true), (300_000, true)]);
    fixture.crash_in(1);
    fixture.log.truncate(200_000);
    let torn = fixture.directory.path().join("torn");
    fs::create_dir(&torn).unwrap();
    fs::write(
        torn.join(kept_name(&log(&fixture.directory), fixture.after[0].0)),
        "half",
    )
    .unwrap();
    let store = fixture.open().unwrap();
    assert_eq!(
        fs::read(&store.torn()[0].kept).unwrap(),
        fixture.log[fixture.after[0].0..]
    );
}

fn kept_name(log: &Path, from: usize) -> String {
    format!("{}-{from}", log.file_stem().unwrap().to_str().unwrap())
}

/// Only the newest torn tails are kept. Other files in the directory are not touched.
#[test]
fn old_torn_tails_are_pruned() {
    let mut fixture = LogFixture::new(LogKind::Database, &[(100, true), (300_000, true)]);
    fixture.crash_in(1);
    fixture.log.truncate(200_000);
    let torn = fixture.directory.path().join("torn");
    fs::create_dir(&torn).unwrap();
    let newest = kept_name(&log(&fixture.directory), fixture.after[0].0);
    for old in ["000000-5", "000000-10", "000001-0", "000001-7", "a note"] {
        fs::write(torn.join(old), "old").unwrap();
    }
    for before in 1..=6 {
        fs::write(torn.join(format!("000002-{before}")), "old").unwrap();
    }
    let store = fixture.open().unwrap();
    assert_eq!(
        fs::read(&store.torn()[0].kept).unwrap(),
        fixture.log[fixture.after[0].0..]
    );
    let pieces = fs::read_dir(&torn)
        .unwrap()
        .map(|piece| piece.unwrap().file_name());
    let mut kept: Vec<_> = pieces.map(|name| name.into_string().unwrap()).collect();
    kept.sort();
    let mut expected: Vec<_> = (1..=6).map(|before| format!("000002-{before}")).collect();
    expected.extend(["000001-7".to_owned(), newest, "a note".to_owned()]);
    expected.sort();
    assert_eq!(kept, expected);
}

/// Space that was allocated to the log but never written.
#[test]
fn trailing_zeroes_are_harmless() {
    for length in [1, 6, 7, 5000, 100_000] {
        let mut fixture = LogFixture::new(LogKind::Database, &[(500, true); 20]);
        fixture.log.extend(vec![0; length]);
        let store = fixture.open().unwrap();
        assert_eq!(fixture.recovered(&store), 20, "{length} zeroes");
    }
}

#[test]
fn storage_reports_torn_logs() {
    let directory = tempfile::tempdir().unwrap();
    let open = || {
        let storage = Storage::open(directory.path()).unwrap();
        let database = storage.get(&DatabaseName::default_database()).unwrap();
        (storage, database)
    };
    let (collection, id) = ("c".parse().unwrap(), "1".parse().unwrap());
    let body = Body::parse(b"1".to_vec()).unwrap();
    let (storage, database) = open();
    assert_eq!(storage.torn_logs(), []);
    database.put(&collection, &id, body, Precondition::None).unwrap();
    drop((storage, database));
    let log = largest(&directory.path().join("state"), "log");
    let mut bytes = fs::read(&log).unwrap();
    let intact_length = bytes.len() as u64;
    bytes.extend_from_within(..100);
    fs::write(&log, bytes).unwrap();
    let (storage, database) = open();
    let [torn] = storage.torn_logs() else {
        panic!("{:?}", storage.torn_logs())
    };
    assert_eq!((torn.from, torn.length), (intact_length, 100));
    assert!(database.get(&collection, &id).unwrap().is_some());
}
