//! Kills a process while it writes to a store. A prefix of its batches must survive, each one complete, including all
//! synced batches.
//!
//! `PLIANT_CRASH_ROUNDS` sets the rounds per store kind (default 40). `PLIANT_CRASH_SEED` repeats a run's random
//! choices.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use pliantdb_storage::internal::store::{Batch, Durability, OrderedStore, RocksStore};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::store::Kind;

const WORK: &str = "PLIANT_KILLED_STORE";

/// The parameters of the child process, which writes batches until it is killed.
#[derive(Debug, Serialize, Deserialize)]
struct Work {
    kind: Kind,
    path: PathBuf,
    seed: u64,
    /// The maximum value size. Large values fill a memtable, and small ones do not.
    max_value_size: usize,
}

/// A child process that is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn value(number: u64, rng: &mut StdRng, max_value_size: usize) -> Vec<u8> {
    let mut value = number.to_be_bytes().to_vec();
    value.resize(8 + rng.random_range(0..max_value_size), number.to_be_bytes()[7]);
    value
}

/// Returns the number of the store's last batch, after checking that all earlier ones are present.
fn check_prefix(store: &RocksStore) -> u64 {
    let number = |key: &[u8]| {
        let number = |value: &[u8]| u64::from_be_bytes(*value.first_chunk().unwrap());
        store.get(key, number).unwrap()
    };
    let last = number(b"last").unwrap_or(0);
    for batch in 1..=last + 100 {
        for part in [b'a', b'b'] {
            // Every third batch is deleted ten batches later.
            let is_present = batch <= last && (batch % 3 > 0 || batch + 10 > last);
            let key = [&[part][..], &batch.to_be_bytes()].concat();
            assert_eq!(number(&key), is_present.then_some(batch), "{batch} of {last}");
        }
    }
    last
}

#[test]
fn kill_leaves_prefix_with_all_synced_batches() {
    let number = |name| {
        let value = std::env::var(name).ok();
        value.map(|value| value.parse::<u64>().expect(name))
    };
    let rounds = number("PLIANT_CRASH_ROUNDS").unwrap_or(40);
    let seed = number("PLIANT_CRASH_SEED").unwrap_or_else(rand::random);
    eprintln!("{rounds} rounds, PLIANT_CRASH_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    for kind in [Kind::State, Kind::Log] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        let (mut recovered, mut lost, mut kept_unsynced) = (0, 0, 0);
        for round in 0..rounds {
            std::fs::create_dir_all(&path).unwrap();
            let work = Work {
                kind,
                path: path.clone(),
                seed: rng.random(),
                max_value_size: [30, 3000, 100_000, 600_000]
                    [rng.random_range(0..if kind == Kind::Log { 4 } else { 3 })],
            };
            let (synced, written) = kill(&work, Duration::from_micros(rng.random_range(0..60_000)));
            if !path.join("CURRENT").exists() {
                // It was killed while it created the store.
                assert_eq!(recovered, 0);
                std::fs::remove_dir_all(&path).unwrap();
                continue;
            }
            let store = kind.open(&path);
            let found = check_prefix(&store);
            assert!(
                found >= synced.max(recovered),
                "{found} of {synced} in round {round} of {work:?}"
            );
            // A write that reached the kernel survives the process.
            assert!(
                kind == Kind::State || found >= written,
                "{found} of {written} in round {round} of {work:?}"
            );
            (lost, kept_unsynced) = (
                lost + u64::from(found < written),
                kept_unsynced + u64::from(found > synced),
            );
            recovered = found;
        }
        eprintln!(
            "{kind:?}: {recovered} batches; {lost} rounds lost unsynced batches, {kept_unsynced} rounds kept some"
        );
    }
}

/// Starts a child and kills it `after` its first write. Returns the last batches that it reported as synced and as
/// written.
fn kill(work: &Work, after: Duration) -> (u64, u64) {
    let arguments = [
        "--exact",
        "killed_stores::process",
        "--ignored",
        "--nocapture",
        "--test-threads=1",
    ];
    let child = Command::new("/proc/self/exe")
        .args(arguments)
        .env(WORK, serde_json::to_string(work).unwrap())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut process = Process(child);
    let reports = BufReader::new(process.0.stderr.take().unwrap());
    let (started_tx, started_rx) = channel();
    let reader = std::thread::spawn(move || {
        let (mut synced, mut written) = (0, 0);
        for line in reports.lines().map_while(Result::ok) {
            // The last line may be truncated, which can only make its number smaller.
            match line
                .split_once(' ')
                .and_then(|(event, number)| Some((event, number.parse().ok()?)))
            {
                Some(("synced", number)) => synced = synced.max(number),
                Some(("written", number)) => written = written.max(number),
                _ => eprintln!("child output: {line}"),
            }
            let _ = started_tx.send(());
        }
        (synced, written)
    });
    // A kill before the store is open is a valid case too.
    let _ = started_rx.recv_timeout(after * 10);
    std::thread::sleep(after);
    process.0.kill().unwrap();
    process.0.wait().unwrap();
    reader.join().unwrap()
}

#[test]
#[ignore = "the child process of another test"]
fn process() {
    let work = std::env::var(WORK).expect("set by the parent test");
    let work: Work = serde_json::from_str(&work).unwrap();
    write(&work, &work.path);
}

fn write(work: &Work, path: &Path) {
    let store = work.kind.open(path);
    store.enable_value_files();
    let mut rng = StdRng::seed_from_u64(work.seed);
    let report = |event: &str, number: u64| {
        let line = format!("{event} {number}\n");
        std::io::stderr().write_all(line.as_bytes()).unwrap();
    };
    let mut number = check_prefix(&store);
    loop {
        number += 1;
        let mut batch = Batch::default();
        batch.put(*b"last", number.to_be_bytes());
        for part in [b'a', b'b'] {
            let key = |number: u64| [&[part][..], &number.to_be_bytes()].concat();
            batch.put(key(number), value(number, &mut rng, work.max_value_size));
            if let Some(old) = number.checked_sub(10).filter(|old| *old > 0 && old % 3 == 0) {
                batch.delete(key(old));
            }
        }
        let durability = if rng.random_bool(0.05) {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        store.write(&batch, durability).unwrap();
        report("written", number);
        if durability == Durability::Synced || rng.random_bool(0.03) {
            store.sync().unwrap();
            report("synced", number);
        }
    }
}
