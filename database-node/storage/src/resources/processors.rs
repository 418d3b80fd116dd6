//! The processor time that the process may use, and has used.

use std::path::Path;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::cgroup;

/// The limit in thousandths of a core. Unlike [`std::thread::available_parallelism`], it does not round a quota.
#[must_use]
pub fn millicores() -> u64 {
    let cores = || std::thread::available_parallelism().map_or(1, usize::from) as u64;
    quota_under(Path::new("/")).unwrap_or_else(|| cores() * 1_000)
}

fn quota_under(root: &Path) -> Option<u64> {
    let quotas = cgroup::folders(root, "cpu").into_iter().filter_map(|folder| {
        let (quota, period): (u64, u64) = match cgroup::read::<String>(&folder, "cpu.max") {
            Some(line) => {
                let (quota, period) = line.split_once(' ')?;
                (quota.parse().ok()?, period.parse().ok()?)
            }
            None => (
                cgroup::read(&folder, "cpu.cfs_quota_us")?,
                cgroup::read(&folder, "cpu.cfs_period_us")?,
            ),
        };
        quota.saturating_mul(1_000).checked_div(period)
    });
    quotas.min()
}

/// The processor time of all threads since the process started.
#[must_use]
pub fn process_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// The processor time of this thread since it started.
#[must_use]
pub fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smallest_quota_of_either_cgroup_version_counts() {
        let quota = |files: &[_]| quota_under(cgroup::system(files).path());
        let v2 = [
            ("proc/self/cgroup", "0::/pod/container\n"),
            ("sys/fs/cgroup/pod/cpu.max", "250000 100000\n"),
            ("sys/fs/cgroup/pod/container/cpu.max", "max 100000\n"),
        ];
        assert_eq!(quota(&v2), Some(2_500));
        let v1 = |quota| {
            [
                ("proc/self/cgroup", "3:cpu,cpuacct:/node\n"),
                ("sys/fs/cgroup/cpu/node/cpu.cfs_quota_us", quota),
                ("sys/fs/cgroup/cpu/node/cpu.cfs_period_us", "20000\n"),
            ]
        };
        assert_eq!(quota(&v1("2000\n")), Some(100));
        assert_eq!(quota(&v1("-1\n")), None);
    }
}
