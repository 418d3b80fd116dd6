//! Processes in pods. The testbed's Kubernetes nodes are Linux namespaces on this host, so their processes are visible
//! here.

use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use serde_json::Value;

use crate::command::run;

/// Sends a signal to the pod's process called `name`.
///
/// # Panics
/// If the process is not running.
pub fn signal(pod: &Value, name: &str, signal: &str) {
    let process = find(pod, name);
    let id = process.file_name().expect("a process id").to_owned();
    run(Command::new("kill").args(["-s", signal]).arg(id)).ok();
}

/// The host path of the file that the pod's process called `name` sees at `path`.
///
/// # Panics
/// If the process is not running.
pub fn path(pod: &Value, name: &str, path: &str) -> PathBuf {
    find(pod, name).join("root").join(path.trim_start_matches('/'))
}

/// Calls `run` while one thread of the pod's process called `name` is suspended.
///
/// # Panics
/// If the process is not running or has no such thread.
pub fn with_thread_suspended<T>(pod: &Value, name: &str, thread: &str, run: impl FnOnce() -> T) -> T {
    let threads = std::fs::read_dir(find(pod, name).join("task")).expect("its threads");
    let mut threads = threads.filter_map(|entry| Some(entry.ok()?.path()));
    let is_match =
        |path: &PathBuf| std::fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim() == thread);
    let found = threads.find(is_match).expect("the thread");
    let id = found.file_name().and_then(|id| id.to_str()?.parse().ok());
    let id = Pid::from_raw(id.expect("a thread's id"));
    ptrace::attach(id).expect("ptrace attaches");
    // The guard resumes the thread even if `run` panics.
    let _suspended = Suspended(id);
    waitpid(id, Some(WaitPidFlag::__WALL)).expect("the thread stops");
    run()
}

/// Resumes a suspended thread on drop.
struct Suspended(Pid);

impl Drop for Suspended {
    fn drop(&mut self) {
        let _ = ptrace::detach(self.0, None);
    }
}

fn find(pod: &Value, name: &str) -> PathBuf {
    let cgroup_name = format!("pod{}", pod["metadata"]["uid"].as_str().expect("a pod"));
    let is_match = |process: &Path| {
        let read = |file: &str| std::fs::read_to_string(process.join(file)).unwrap_or_default();
        read("cgroup").contains(&cgroup_name) && read("comm").trim() == name
    };
    std::fs::read_dir("/proc")
        .expect("/proc")
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|process| is_match(process))
        .expect("the pod's process")
}
