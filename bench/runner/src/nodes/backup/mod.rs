//! Backs up a database under write load and restores it, beside mongodump and mongorestore.
//!
//! Both write to an empty directory on the servers' disk, and a backup ends when its files are synced. The part `tmpfs` stands
//! for another volume or an object store. Both restore to new servers of the source's layout, and a restore ends when a majority
//! has the data on disk and serves it. The contenders run one after the other, which halves the disk space.

mod archive;
mod mongodb;
mod pliantdb;
mod report;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use load::process::Process;
use load::{Failure, env_number};
use tokio::runtime::Runtime;

use super::foreground::Workload;
use super::rounds::wait_until_idle;
use report::Results;

const PARTS: [&str; 5] = ["backup", "tmpfs", "increment", "archive", "restore"];
const NODES: usize = 6;
const TMPFS: &str = "/dev/shm";
const WARM_UP: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const MIB: f64 = 1024.0 * 1024.0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    Standalone,
    Sharded,
}

struct Setup<'s> {
    runtime: &'s Runtime,
    layout: Layout,
    workload: Workload<'s>,
    parts: Vec<String>,
    rounds: u64,
    /// Spans several archive intervals, and keeps a single slow fsync from deciding the p99 at rest.
    duration: Duration,
    /// The host of a virtual disk can write back data half a minute after its sync, and delays other syncs meanwhile.
    writeback: Duration,
    directory: &'s Path,
}

/// A contender's running processes. Dropping this kills them.
trait Servers {
    /// The `-url` of `document-load`.
    fn url(&self) -> Result<String, Failure>;
    fn pids(&self) -> BTreeSet<u32>;
    /// Returns the client's peak memory in MiB.
    fn back_up(&self, to: &Path) -> Result<f64, Failure>;
}

struct Restored<S> {
    servers: S,
    seconds: f64,
    client_peak_mib: f64,
}

/// `peer` is empty, or has `mongod` and the directory of its tools.
pub fn run(
    runtime: &Runtime,
    layout: Layout,
    node: &Path,
    go_programs: &Path,
    peer: &[&Path],
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let parts = std::env::var("BACKUP_PARTS").unwrap_or_else(|_| PARTS.join(" "));
    if let Some(unknown) = parts.split_whitespace().find(|part| !PARTS.contains(part)) {
        return Err(format!("BACKUP_PARTS contains '{unknown}': use {}", PARTS.join(", ")).into());
    }
    let setup = Setup {
        runtime,
        layout,
        workload: Workload {
            go_programs,
            mib: env_number("BACKUP_MIB", 2048)?.max(1),
            writes_per_second: env_number("BACKUP_WRITES", 200)?.max(1),
        },
        parts: parts.split_whitespace().map(str::to_owned).collect(),
        rounds: env_number("BACKUP_ROUNDS", 3)?.max(1),
        duration: Duration::from_secs(env_number("BACKUP_SECONDS", 30)?.max(1)),
        writeback: Duration::from_secs(env_number("BACKUP_SETTLE", 45)?),
        directory,
    };
    let ours = pliantdb::measure(&setup, node)?;
    let has_comparison = ["backup", "tmpfs", "restore"]
        .iter()
        .any(|part| setup.selects(part));
    let theirs = match peer {
        [mongod, tools] if has_comparison => mongodb::measure(&setup, mongod, tools)?,
        _ => Results::default(),
    };
    Ok(report::lines(layout, &ours, &theirs))
}

impl Setup<'_> {
    fn selects(&self, part: &str) -> bool {
        self.parts.iter().any(|selected| selected == part)
    }

    /// Deletes what an earlier step left under this name.
    fn vacant_path(&self, name: &str) -> Result<PathBuf, Failure> {
        let path = self.directory.join(name);
        if path.exists() {
            std::fs::remove_dir_all(&path)?;
        }
        Ok(path)
    }

    fn settle(&self, pids: &BTreeSet<u32>) -> Result<(), Failure> {
        wait_until_idle(pids, IDLE_TIMEOUT)?;
        Command::new("sync").status()?;
        sleep(self.writeback);
        Ok(())
    }

    /// Leaves a backup for [`Self::measure_restores`].
    fn measure_backups(&self, source: &impl Servers, results: &mut Results) -> Result<(), Failure> {
        if self.selects("backup") || self.selects("tmpfs") {
            self.back_up_under_load(source, results)?;
        }
        if self.selects("restore") && !self.selects("backup") {
            source.back_up(&self.vacant_path("backup")?)?;
        }
        Ok(())
    }

    fn back_up_under_load(&self, source: &impl Servers, results: &mut Results) -> Result<(), Failure> {
        let url = source.url()?;
        // An overwrite reads the old document. With cold caches, that read would hide the effect of the backup.
        self.workload.client(&url).run("get-all", &[])?;
        for _ in 0..self.rounds {
            let (on_disk, in_memory) = (self.vacant_path("backup")?, tempfile::tempdir_in(TMPFS)?);
            self.settle(&source.pids())?;
            let at_rest = self.workload.measure(&url, WARM_UP, || {
                sleep(self.duration);
                Ok(())
            })?;
            results.add("p99_ms_at_rest", at_rest.p99_ms);
            // The backup to disk is last, so that its writeback delays no other measurement.
            for (part, name, to) in [
                ("tmpfs", "backup_to_tmpfs", in_memory.path()),
                ("backup", "backup", on_disk.as_path()),
            ] {
                if self.selects(part) {
                    let backup = self.workload.measure(&url, WARM_UP, || source.back_up(to))?;
                    results.add(&format!("{name}_s"), backup.seconds);
                    results.add(&format!("p99_ms_during_{name}"), backup.p99_ms);
                    results.add("backup_client_peak_mib", backup.result);
                }
            }
        }
        results.add("backup_server_peak_mib", peak_mib(source.pids())?);
        Ok(())
    }

    /// `restore` takes the backup and a directory for new servers.
    fn measure_restores<S: Servers>(
        &self,
        results: &mut Results,
        restore: impl Fn(&Path, &Path) -> Result<Restored<S>, Failure>,
    ) -> Result<(), Failure> {
        if !self.selects("restore") {
            return Ok(());
        }
        let backup = self.directory.join("backup");
        for _ in 0..self.rounds {
            let directory = self.vacant_path("servers")?;
            self.settle(&BTreeSet::new())?;
            let restored = restore(&backup, &directory)?;
            // This fails if one of many random documents is missing.
            self.workload
                .client(&restored.servers.url()?)
                .measure("get", 4, 2000)?;
            results.add("restore_s", restored.seconds);
            results.add("restore_client_peak_mib", restored.client_peak_mib);
            results.add("restore_server_peak_mib", peak_mib(restored.servers.pids())?);
        }
        Ok(())
    }
}

/// The largest resident set that any of the processes has had since it started.
fn peak_mib(pids: impl IntoIterator<Item = u32>) -> Result<f64, Failure> {
    let mut largest = 0;
    for pid in pids {
        largest = Process::with_pid(pid).peak()?.max(largest);
    }
    Ok(largest as f64 / MIB)
}

/// Returns the command's peak resident set in MiB. It has no memory limit, because files in tmpfs would count against that.
fn run_and_sync(command: &Command) -> Result<f64, Failure> {
    let output = Command::new("/usr/bin/time")
        .args(["--format", "\n%M"])
        .arg(command.get_program())
        .args(command.get_args())
        .output()?;
    let messages = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(format!("{command:?} failed: {messages}").into());
    }
    Command::new("sync").status()?;
    let kib: f64 = messages.lines().next_back().unwrap_or_default().parse()?;
    Ok(kib / 1024.0)
}
