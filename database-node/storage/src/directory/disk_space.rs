//! Rejects writes before the disk fills up.

use std::io;
use std::path::{Path, PathBuf};

use crate::error::StorageError;
use crate::resources::memory::MemoryPlan;

const MIB: u64 = 1 << 20;

/// The size of a file system, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    /// Available to this process.
    pub(crate) free: u64,
    pub(crate) total: u64,
}

/// Guards the free space on a data directory's disk.
///
/// RocksDB needs free space to start, flush memtables and compact, so a completely full disk stops it. The rules are:
///
/// - A write needs `reserve + unflushed + 2 × its size` free, because it goes to the WAL and later to a table. The WAL
///   can therefore always be flushed, both at run time and in crash recovery. On a cluster node the factor is 3,
///   because the Raft log is flushed to its own tables.
/// - The default reserve is 5 % of the file system, clamped to between 64 MiB and 1 GiB, but never less than four write
///   buffers. A write buffer is at most 1/64 of the file system ([`crate::resources::memory::MemoryPlan::on_disk`]).
/// - Deletes need only a quarter of the reserve. That is still one write buffer, which RocksDB preallocates for a new
///   WAL file.
pub struct DiskSpace {
    path: PathBuf,
    reserve: Option<u64>,
    write_buffer: u64,
    /// How many times each write reaches the disk.
    copies: u64,
    measure: Box<dyn Fn() -> io::Result<Space> + Send + Sync>,
}

impl DiskSpace {
    pub(crate) fn new(path: PathBuf, reserve: Option<u64>, memory: MemoryPlan) -> Self {
        let measured = path.clone();
        let measure = Box::new(move || {
            let stat = rustix::fs::statvfs(&measured)?;
            let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
            Ok(Space {
                free: bytes(stat.f_bavail),
                total: bytes(stat.f_blocks),
            })
        });
        Self {
            path,
            reserve,
            write_buffer: memory.write_buffer as u64,
            copies: 2,
            measure,
        }
    }

    /// Creates the guard for a cluster node's directory, which has two stores.
    pub(crate) fn for_node(path: PathBuf, reserve: Option<u64>, memory: MemoryPlan) -> Self {
        Self {
            copies: 3,
            ..Self::new(path, reserve, memory)
        }
    }

    /// Returns the size in bytes of the file system at `path`.
    pub(crate) fn total(path: &Path) -> Result<u64, StorageError> {
        let measured = rustix::fs::statvfs(path);
        let stat = measured.map_err(|error| StorageError::io("measure the free space of", path, error))?;
        Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
    }

    /// Returns the size of the file system in bytes.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn size(&self) -> Result<u64, StorageError> {
        Self::total(&self.path)
    }

    /// Returns the free bytes and the reserve.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn measure(&self) -> Result<(u64, u64), StorageError> {
        let space = (self.measure)()
            .map_err(|error| StorageError::io("measure the free space of", &self.path, error))?;
        let reserve = self
            .reserve
            .unwrap_or_else(|| default_reserve(space.total, self.write_buffer));
        Ok((space.free, reserve))
    }

    /// Measures the disk once, so that several writes can be checked against the result.
    pub(crate) fn budget(&self, unflushed: u64) -> Result<SpaceBudget<'_>, StorageError> {
        let (free, reserve) = self.measure()?;
        Ok(SpaceBudget {
            disk: self,
            free,
            reserve,
            charged: unflushed,
        })
    }

    /// Checks that there is enough free space to accept any write.
    pub(crate) fn check(&self, unflushed: u64) -> Result<(), StorageError> {
        self.check_write(unflushed, 0, false)
    }

    /// Checks that a write of `bytes` fits while `unflushed` bytes still await a flush. Set `is_delete` for a write
    /// that frees space.
    ///
    /// # Errors
    /// [`StorageError::DiskFull`], or [`StorageError::Io`] if the free space cannot be measured.
    pub fn check_write(&self, unflushed: u64, bytes: usize, is_delete: bool) -> Result<(), StorageError> {
        self.budget(unflushed)?.charge(bytes, is_delete)
    }
}

/// One measurement of free space, against which writes are charged.
pub(crate) struct SpaceBudget<'a> {
    disk: &'a DiskSpace,
    free: u64,
    reserve: u64,
    /// Unflushed bytes, plus the writes charged so far.
    charged: u64,
}

impl SpaceBudget<'_> {
    /// Charges a write of `bytes`. A delete needs some space before it frees any, so it may use three quarters of the
    /// reserve.
    pub(crate) fn charge(&mut self, bytes: usize, is_delete: bool) -> Result<(), StorageError> {
        let reserve = if is_delete { self.reserve / 4 } else { self.reserve };
        let charged = self.charged.saturating_add(self.disk.copies * bytes as u64);
        let needed = reserve.saturating_add(charged);
        if self.free < needed {
            return Err(StorageError::DiskFull {
                path: self.disk.path.clone(),
                free: self.free,
                needed,
            });
        }
        self.charged = charged;
        Ok(())
    }
}

fn default_reserve(total: u64, write_buffer: u64) -> u64 {
    (total / 20).clamp(64 * MIB, 1024 * MIB).max(4 * write_buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free: u64, total: u64, reserve: Option<u64>) -> DiskSpace {
        DiskSpace {
            path: PathBuf::new(),
            reserve,
            write_buffer: MIB,
            copies: 2,
            measure: Box::new(move || Ok(Space { free, total })),
        }
    }

    fn check(free: u64, total: u64, reserve: Option<u64>, is_delete: bool) -> bool {
        disk(free, total, reserve)
            .budget(0)
            .unwrap()
            .charge(0, is_delete)
            .is_ok()
    }

    #[test]
    fn keeps_a_reserve() {
        assert!(check(64 * MIB, 500 * MIB, None, false));
        assert!(!check(64 * MIB - 1, 500 * MIB, None, false));
        assert!(check(500 * MIB, 10_000 * MIB, None, false));
        assert!(!check(499 * MIB, 10_000 * MIB, None, false));
        assert!(check(1024 * MIB, 1 << 50, None, false));
        assert!(check(10, 100, Some(10), false));
        assert!(!check(9, 100, Some(10), false));
        assert_eq!(
            default_reserve(500 * MIB, 64 * MIB),
            256 * MIB,
            "four write buffers"
        );
    }

    #[test]
    fn counts_charged_and_unflushed_bytes() {
        let disk = disk(100, 1000, Some(10));
        assert!(disk.check(90).is_ok() && disk.check(91).is_err());
        let mut budget = disk.budget(50).unwrap();
        assert!(
            budget.charge(21, false).is_err(),
            "counted once for the WAL and once for a table"
        );
        assert_eq!(
            (budget.charge(15, false), budget.charge(5, false)),
            (Ok(()), Ok(()))
        );
        assert!(budget.charge(1, false).is_err(), "earlier writes count");
    }

    #[test]
    fn deletes_may_use_part_of_the_reserve() {
        assert!(check(16 * MIB, 500 * MIB, None, true));
        assert!(!check(16 * MIB - 1, 500 * MIB, None, true));
        assert!(
            disk(100, 1000, Some(80))
                .budget(81)
                .unwrap()
                .charge(0, true)
                .is_err()
        );
    }
}
