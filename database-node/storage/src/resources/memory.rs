//! Detects the memory limit and derives the store's budget.

use std::fs;
use std::path::Path;

use super::cgroup;

const MIB: u64 = 1 << 20;

/// The store's memory budget, in bytes.
///
/// The block cache gets a quarter of the memory limit. It also holds indexes and filters, and memtables are charged
/// against it. The rest is left for requests, the allocator and the kernel's page cache.
///
/// | limit    | cache, memtables included | one write buffer (two at most) |
/// |----------|---------------------------|--------------------------------|
/// | 128 MiB  | 32 MiB                    | 4 MiB                          |
/// | 256 MiB  | 64 MiB                    | 8 MiB                          |
/// | 1 GiB    | 256 MiB                   | 32 MiB                         |
/// | 4 GiB    | 1 GiB                     | 64 MiB                         |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    /// The block cache, memtables included.
    pub cache: usize,
    /// The usual size of one memtable. Two exist during a flush. Some workloads get larger ones while the disk has space.
    pub write_buffer: usize,
    /// The target size of a table or blob file. The temporary disk space for a compaction grows with it.
    pub table_file: usize,
}

impl MemoryPlan {
    /// Adapts the plan to a disk of `total` bytes. Write buffers and files are capped at 1/64 of the disk (but at least
    /// 1 MiB), so that flushes and compactions fit in the reserve.
    #[must_use]
    pub fn on_disk(self, total: u64) -> Self {
        let max = usize::try_from((total / 64).max(MIB)).unwrap_or(usize::MAX);
        Self {
            write_buffer: self.write_buffer.min(max),
            table_file: self.table_file.min(max),
            ..self
        }
    }

    /// The size to which an embedded store's memtable can grow during bulk writes. A restart after a crash replays up to two.
    pub(crate) fn bulk_write_buffer(self) -> usize {
        (self.cache / 8).clamp(self.write_buffer, self.write_buffer.saturating_mul(4))
    }

    /// The block cache's capacity, at most the memory that exists. RocksDB maps a fifth of it up front, and aborts if
    /// that fails.
    pub(crate) fn block_cache(self) -> usize {
        let available = limit_under(Path::new("/")).unwrap_or(1 << 40);
        self.cache.min(usize::try_from(available).unwrap_or(usize::MAX))
    }

    /// The size of the document cache, which is not part of the block cache.
    pub(crate) fn document_cache(self) -> usize {
        self.cache / 16
    }

    /// The size of the filter of document ids that exists during bulk inserts. It is not part of the block cache either.
    pub(crate) fn key_filter(self) -> usize {
        (self.cache / 32).min(32 << 20)
    }

    /// The plan for a process that may use `limit` bytes.
    #[must_use]
    pub fn for_limit(limit: u64) -> Self {
        let cache = (limit / 4).max(8 * MIB);
        let write_buffer = (cache / 8).clamp(MIB, 64 * MIB);
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        Self {
            cache: size(cache),
            write_buffer: size(write_buffer),
            table_file: size(64 * MIB),
        }
    }
}

/// Returns this process's memory limit in bytes: the smallest limit of its cgroup and that cgroup's ancestors, or the
/// host's memory. Defaults to 1 GiB if none can be read.
#[must_use]
pub fn limit() -> u64 {
    limit_under(Path::new("/")).unwrap_or(1024 * MIB)
}

/// [`limit`], with the file system at `root`.
fn limit_under(root: &Path) -> Option<u64> {
    // "Unlimited" is "max" in v2, which does not parse, and a huge number in v1, which exceeds the host's memory.
    let cgroup_limits = cgroup::folders(root, "memory").into_iter().filter_map(|folder| {
        cgroup::read(&folder, "memory.max").or_else(|| cgroup::read(&folder, "memory.limit_in_bytes"))
    });
    let host_memory = fs::read_to_string(root.join("proc/meminfo"))
        .ok()
        .and_then(|text| total(&text));
    cgroup_limits.chain(host_memory).min()
}

/// `MemTotal` of /proc/meminfo, in bytes.
fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::cgroup::system;
    use super::*;

    const MEMINFO: (&str, &str) = ("proc/meminfo", "MemTotal:        1048576 kB\nMemFree: 5 kB\n");

    #[test]
    fn cgroup_v2_in_a_container() {
        let root = system(&[
            MEMINFO,
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", "134217728\n"),
        ]);
        assert_eq!(limit_under(root.path()), Some(128 * MIB));
    }

    #[test]
    fn cgroup_v2_uses_the_smallest_ancestor_limit() {
        let root = system(&[
            MEMINFO,
            ("proc/self/cgroup", "0::/kubepods/pod7/c1\n"),
            ("sys/fs/cgroup/kubepods/memory.max", "max\n"),
            ("sys/fs/cgroup/kubepods/pod7/memory.max", "268435456\n"),
            ("sys/fs/cgroup/kubepods/pod7/c1/memory.max", "max\n"),
        ]);
        assert_eq!(limit_under(root.path()), Some(256 * MIB));
    }

    #[test]
    fn cgroup_v1() {
        let root = system(&[
            MEMINFO,
            (
                "proc/self/cgroup",
                "9:cpu,cpuacct:/x\n7:memory:/docker/abc\n0::/x\n",
            ),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "268435456\n"),
        ]);
        assert_eq!(limit_under(root.path()), Some(256 * MIB));
    }

    #[test]
    fn falls_back_to_host_memory() {
        let unlimited = (
            "sys/fs/cgroup/memory/memory.limit_in_bytes",
            "9223372036854771712\n",
        );
        let root = system(&[MEMINFO, ("proc/self/cgroup", "7:memory:/\n"), unlimited]);
        assert_eq!(limit_under(root.path()), Some(1024 * MIB));
        assert_eq!(limit_under(system(&[MEMINFO]).path()), Some(1024 * MIB));
        assert_eq!(limit_under(system(&[]).path()), None);
        assert!(limit() > 0);
    }

    #[test]
    fn small_disks_have_small_buffers() {
        let plan = MemoryPlan::for_limit(4096 * MIB);
        assert_eq!(plan.on_disk(1 << 40), plan);
        assert_eq!(plan.on_disk(640 * MIB).write_buffer >> 20, 10);
        assert_eq!(plan.on_disk(MIB).write_buffer >> 20, 1);
    }

    #[test]
    fn plans_are_as_documented() {
        for (limit, cache, buffer) in [
            (128, 32, 4),
            (256, 64, 8),
            (1024, 256, 32),
            (4096, 1024, 64),
            (16, 8, 1),
        ] {
            let plan = MemoryPlan::for_limit(limit * MIB);
            assert_eq!(
                (plan.cache >> 20, plan.write_buffer >> 20),
                (cache, buffer),
                "{limit} MiB"
            );
        }
    }
}
