//! Repeatedly kills a process that writes to the same directory, and checks the recovered data.
//!
//! `PLIANT_CRASH_ROUNDS` sets the number of rounds (default 300). `PLIANT_CRASH_SEED` repeats a run's random choices,
//! but not the exact timing of the kills.

mod history;
mod load;
mod report;
mod views;

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use pliantdb_storage::check::check;
use pliantdb_storage::encryption::{KeyVault, MasterKey};
use pliantdb_storage::{Options, Storage};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use history::History;
use report::{Load, Report};

const LOAD: &str = "PLIANT_CRASH_LOAD";
/// A child that runs this long is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// The phase whose start begins the delay before the kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Opening,
    Writing,
    Closing,
}

/// The number of processes killed in each phase, and of those that exited first.
#[derive(Debug, Default)]
struct ExitCounts {
    opening: u64,
    writing: u64,
    closing: u64,
    completed: u64,
}

#[test]
fn nothing_acknowledged_is_lost_when_the_process_is_killed() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|value| value.parse::<u64>().expect(name))
    };
    let rounds = number("PLIANT_CRASH_ROUNDS").unwrap_or(300);
    let seed = number("PLIANT_CRASH_SEED").unwrap_or_else(rand::random);
    eprintln!("{rounds} rounds, PLIANT_CRASH_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut directory, mut history) = (Directory::new(false), History::default());
    let (mut exits, mut tallies) = (ExitCounts::default(), Vec::new());
    // A running estimate of the time to open, so that kills can land within it.
    let mut opening = Duration::from_millis(100);
    for round in 0..rounds {
        if round > 0 && rng.random_bool(0.04) {
            directory.check();
            directory = Directory::new(rng.random_bool(0.4));
            tallies.push(std::mem::take(&mut history).tally);
        }
        let is_closing = rng.random_bool(0.2);
        let load = Load {
            path: directory.data(),
            key: directory.key.clone(),
            seed: rng.random(),
            number: round,
            writers: rng.random_range(1..6),
            counters: rng.random_range(0..4),
            views: rng.random_bool(0.5),
            memory_limit: rng.random_bool(0.25).then_some(16 << 20),
            close_after: is_closing.then(|| rng.random_range(0..60)),
        };
        let (phase, max_delay) = match rng.random_range(0..100) {
            0..15 => (Phase::Opening, opening.mul_f64(1.2)),
            _ if is_closing => (Phase::Closing, Duration::from_millis(12)),
            _ => (Phase::Writing, Duration::from_millis(200)),
        };
        let after = max_delay.mul_f64(rng.random_range(0.0..1.0));
        eprintln!("round {round}: {phase:?} after {after:?}, {load:?}");
        let run = Run::execute(&load, phase, after, &mut history);
        run.count(&mut exits);
        if let Some(took) = run.opened {
            opening = (opening + took) / 2;
        }
        // Also kill the process during recovery, possibly several times in a row.
        while rng.random_bool(0.3) {
            let load = Load {
                writers: 0,
                counters: 0,
                views: false,
                close_after: None,
                ..load.clone()
            };
            let after = opening.mul_f64(rng.random_range(0.0..1.2));
            Run::execute(&load, Phase::Opening, after, &mut history).count(&mut exits);
        }
        let storage = directory.open();
        history.check(&storage);
        views::check(&storage);
        if rng.random_bool(0.2) {
            storage.close().unwrap();
        }
    }
    directory.check();
    tallies.push(history.tally);
    eprintln!("{exits:?}\n{tallies:#?}");
    if rounds >= 100 {
        let seen = [exits.opening, exits.writing, exits.closing, exits.completed];
        assert!(
            seen.iter().all(|seen| *seen > 0),
            "not every phase was covered: {exits:?}"
        );
    }
}

/// A directory that is kept when the test fails.
struct Directory {
    directory: TempDir,
    /// The master key file, if the directory is encrypted.
    key: Option<PathBuf>,
}

fn options(key: Option<&Path>) -> Options {
    let vault = |key| Arc::new(MasterKey::from_file(key).unwrap()) as Arc<dyn KeyVault>;
    Options {
        encryption: key.map(vault),
        ..Options::default()
    }
}

impl Directory {
    fn new(is_encrypted: bool) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let key = is_encrypted.then(|| {
            let key = directory.path().join("key");
            let mut file = OpenOptions::new();
            let mut file = file.write(true).create_new(true).mode(0o600).open(&key).unwrap();
            file.write_all("a7".repeat(32).as_bytes()).unwrap();
            key
        });
        Self { directory, key }
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn open(&self) -> Storage {
        Storage::open_with(self.data(), options(self.key.as_deref())).unwrap()
    }

    /// Runs the full integrity check.
    fn check(&self) {
        let report = check(&self.data(), options(self.key.as_deref()).encryption.as_deref()).unwrap();
        assert!(report.is_sound(), "{:?}", report.faults);
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("the directory is kept: {}", self.directory.path().display());
        }
    }
}

/// The outcome of one child process.
struct Run {
    /// The time it took to open the storage.
    opened: Option<Duration>,
    killed: Option<Phase>,
}

impl Run {
    /// Runs a child with this load, and kills it `after` the start of `phase`.
    fn execute(load: &Load, phase: Phase, after: Duration, history: &mut History) -> Self {
        let start = Instant::now();
        let (mut process, reports) = Process::start(load);
        let mut kill = (phase == Phase::Opening).then_some(start + after);
        let mut run = Self {
            opened: None,
            killed: None,
        };
        let mut reached = Phase::Opening;
        loop {
            let wait = kill
                .unwrap_or(start + HANG_TIMEOUT)
                .saturating_duration_since(Instant::now());
            match reports.recv_timeout(wait) {
                Ok(report) => {
                    match report {
                        Report::Opened => {
                            reached = Phase::Writing;
                            run.opened = Some(start.elapsed());
                        }
                        Report::Closing => reached = Phase::Closing,
                        _ => {}
                    }
                    if reached == phase && kill.is_none() && run.killed.is_none() {
                        kill = Some(Instant::now() + after);
                    }
                    history.record(report);
                }
                Err(RecvTimeoutError::Timeout) if kill.is_none() => panic!("the process hangs: {load:?}"),
                Err(RecvTimeoutError::Timeout) if run.killed.is_none() => {
                    process.0.kill().unwrap();
                    run.killed = Some(reached);
                    kill = None;
                }
                Err(RecvTimeoutError::Timeout) => unreachable!(),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        let status = process.0.wait().unwrap();
        if status.success() {
            run.killed = None;
        } else {
            assert!(run.killed.is_some(), "the process failed: {status}, {load:?}");
        }
        run
    }

    fn count(&self, exits: &mut ExitCounts) {
        *match self.killed {
            Some(Phase::Opening) => &mut exits.opening,
            Some(Phase::Writing) => &mut exits.writing,
            Some(Phase::Closing) => &mut exits.closing,
            None => &mut exits.completed,
        } += 1;
    }
}

/// A child process of this test binary, killed on drop.
struct Process(Child);

impl Process {
    /// Starts the child and forwards its reports until it exits.
    fn start(load: &Load) -> (Self, Receiver<Report>) {
        // This path works even if the binary was rebuilt in the meantime.
        let mut child = Command::new("/proc/self/exe")
            .args([
                "--exact",
                "killed::process",
                "--ignored",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(LOAD, serde_json::to_string(load).unwrap())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut reader = BufReader::new(child.stderr.take().unwrap());
        let (reports, received) = channel();
        std::thread::spawn(move || {
            let mut line = Vec::new();
            while reader.read_until(b'\n', &mut line).unwrap() > 0 {
                let Ok(report) = serde_json::from_slice(&line) else {
                    // Anything but a report is a multi-line failure message.
                    reader.read_to_end(&mut line).unwrap();
                    eprintln!("child output: {}", String::from_utf8_lossy(&line));
                    return;
                };
                if reports.send(report).is_err() {
                    return;
                }
                line.clear();
            }
        });
        (Self(child), received)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "the child process of another test"]
fn process() {
    let load = std::env::var(LOAD).expect("set by the parent test");
    load::run(&serde_json::from_str(&load).unwrap());
}
