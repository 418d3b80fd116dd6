//! Removes the namespaces, processes and mounts that killed runs left behind. Live runs are not touched.

use std::path::{Path, PathBuf};

use load::Failure;
use rustix::process::{Pid, Signal, kill_process};

use super::{PREFIX, run};

/// Removes all leftovers.
///
/// # Errors
/// If `ip` or `umount` fails.
pub fn remove_leftovers() -> Result<(), Failure> {
    let listed = run("ip", &["netns", "list"])?;
    let names = listed.lines().filter_map(|line| line.split_whitespace().next());
    for name in names.filter(|name| is_orphaned(name)) {
        for process in run("ip", &["netns", "pids", name])?.split_whitespace() {
            if let Some(process) = process.parse().ok().and_then(Pid::from_raw) {
                // The process may have exited already.
                let _ = kill_process(process, Signal::KILL);
            }
        }
        run("ip", &["netns", "delete", name])?;
    }
    for disk in orphaned_disks(&std::fs::read_to_string("/proc/mounts")?) {
        run("umount", &["--lazy", &disk.display().to_string()])?;
    }
    Ok(())
}

/// The mount points that belong to dead runs.
fn orphaned_disks(mounts: &str) -> Vec<PathBuf> {
    let paths = mounts
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(Path::new);
    paths
        .filter(|path| path.iter().any(|part| part.to_str().is_some_and(is_orphaned)))
        .map(Path::to_owned)
        .collect()
}

/// Whether a name belongs to a run whose process no longer exists.
fn is_orphaned(name: &str) -> bool {
    let id = name
        .strip_prefix(PREFIX)
        .map(|rest| rest.split('-').next().unwrap_or(rest));
    id.and_then(|id| id.parse::<u32>().ok())
        .is_some_and(|id| !Path::new("/proc").join(id.to_string()).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resources_of_dead_runs_are_orphaned() {
        let this = std::process::id();
        assert!(!is_orphaned(&format!("{PREFIX}{this}-n1")));
        // No process can have this PID.
        assert!(
            is_orphaned(&format!("{PREFIX}4294967295-n1")) && is_orphaned(&format!("{PREFIX}4294967295"))
        );
        assert!(!is_orphaned("pliant-test") && !is_orphaned(&format!("{PREFIX}mine-n1")));
        let mounts =
            format!("pliant-chaos /var/tmp/{PREFIX}4294967295/n1 tmpfs rw 0 0\nproc /proc proc rw 0 0\n");
        assert_eq!(
            orphaned_disks(&mounts),
            [PathBuf::from(format!("/var/tmp/{PREFIX}4294967295/n1"))]
        );
    }
}
