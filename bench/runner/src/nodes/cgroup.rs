//! The resource limits of a pod, for local processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use load::Failure;

/// With the kernel's default of 100 ms, a small quota would stall a node for most of a heartbeat interval.
const CPU_PERIOD_US: u64 = 20_000;

static CREATED: AtomicU32 = AtomicU32::new(0);

#[derive(Clone, Copy)]
pub enum Limit {
    /// It includes the page cache.
    MemoryBytes(u64),
    Millicores(u64),
}

/// Dropping this removes the cgroup, if its processes have exited.
pub struct Cgroup {
    path: PathBuf,
    limit: Limit,
    is_v2: bool,
}

impl Cgroup {
    pub fn create(limit: Limit) -> Result<Self, Failure> {
        let controller = match limit {
            Limit::MemoryBytes(_) => "memory",
            Limit::Millicores(_) => "cpu",
        };
        // In v1, nesting keeps the benchmark's own limit in effect. In v2, a cgroup with processes cannot limit its children.
        let parent = fs::read_to_string("/proc/self/cgroup")?.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_match = controllers.split(',').any(|name| name == controller);
            is_match.then(|| format!("{controller}{path}"))
        });
        let (is_v2, parent) = (parent.is_none(), parent.unwrap_or_default());
        let (pid, number) = (std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed));
        let path = PathBuf::from(format!("/sys/fs/cgroup/{parent}/pliantdb-bench-{pid}-{number}"));
        fs::create_dir(&path)
            .map_err(|error| format!("cannot create {}: {error}; run as root", path.display()))?;
        let cgroup = Self { path, limit, is_v2 };
        cgroup.set_enforced(true)?;
        Ok(cgroup)
    }

    /// Lifts or restores the limit.
    pub fn set_enforced(&self, is_enforced: bool) -> Result<(), Failure> {
        let unlimited = if self.is_v2 { "max" } else { "-1" };
        let value = match self.limit {
            _ if !is_enforced => unlimited.to_owned(),
            Limit::MemoryBytes(bytes) => bytes.to_string(),
            Limit::Millicores(millicores) => (CPU_PERIOD_US * millicores / 1000).to_string(),
        };
        match (self.limit, self.is_v2) {
            (Limit::MemoryBytes(_), true) => self.write("memory.max", &value),
            (Limit::MemoryBytes(_), false) => self.write("memory.limit_in_bytes", &value),
            (Limit::Millicores(_), true) => self.write("cpu.max", &format!("{value} {CPU_PERIOD_US}")),
            (Limit::Millicores(_), false) => {
                self.write("cpu.cfs_period_us", &CPU_PERIOD_US.to_string())?;
                self.write("cpu.cfs_quota_us", &value)
            }
        }
    }

    /// The process joins the cgroup before `program` starts, because a node sizes its caches and threads at startup.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]);
        command.arg(&self.path).arg(program);
        command
    }

    /// Adds a running process.
    pub fn add(&self, pid: u32) -> Result<(), Failure> {
        self.write("cgroup.procs", &pid.to_string())
    }

    pub fn pids(&self) -> Result<Vec<u32>, Failure> {
        let pids = fs::read_to_string(self.path.join("cgroup.procs"))?;
        pids.lines().map(|pid| Ok(pid.parse()?)).collect()
    }

    fn write(&self, file: &str, value: &str) -> Result<(), Failure> {
        let path = self.path.join(file);
        fs::write(&path, value)
            .map_err(|error| format!("cannot write {value} to {}: {error}", path.display()).into())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Best effort: `drop` cannot return errors.
        let _ = fs::remove_dir(&self.path);
    }
}
