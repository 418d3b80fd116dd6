//! The free space that the largest shard needs for the repack that precedes its split. A shard that cannot be split keeps its
//! disks full, however many nodes there are.

use pliantdb_core::admin::capacity::{DatabaseCapacity, Disk};
use pliantdb_core::admin::display;

use crate::{CRITICAL_PERCENT, HOUR, Input, MAX_FORECAST_FACTOR};

/// The shards of one database are about equally large.
fn shard_bytes(database: &DatabaseCapacity) -> u64 {
    database.bytes / database.shards.max(1) as u64
}

impl Input<'_> {
    fn with_largest_shard(&self) -> Option<&DatabaseCapacity> {
        let databases = self.status.databases.iter();
        databases.max_by_key(|database| shard_bytes(database))
    }

    pub(crate) fn repack_bytes(&self) -> u64 {
        self.with_largest_shard().map_or(0, shard_bytes) / 4 * 5
    }

    /// The disk space of one replica of the largest shard.
    fn shard_disk_bytes(&self) -> u64 {
        let all: u64 = self.status.databases.iter().map(|database| database.bytes).sum();
        let share = self.with_largest_shard().map_or(0, shard_bytes) as f64 / all.max(1) as f64;
        (share * self.status.history.last().map_or(0, |now| now.data_bytes) as f64) as u64
    }

    /// The used space up to which a disk has space for the repack, if the shard grows with the rest. `None` if the disk is
    /// too empty to hold the shard.
    pub(crate) fn repack_limit(&self, disk: Disk) -> Option<u64> {
        let (used, repack) = (disk.used_bytes, self.repack_bytes());
        (repack > 0 && used > self.shard_disk_bytes() / 2).then(|| {
            let share = used as f64 / (used + repack) as f64;
            (share * (disk.usable_bytes / 100 * CRITICAL_PERCENT) as f64) as u64
        })
    }

    /// Whether a disk will fill, and by the next window will have lost the space for the split that could relieve it. This
    /// stays true while the repack's copy takes that space, so that its plan keeps its permit.
    pub(crate) fn must_split(&self, disk: Disk) -> bool {
        let (status, used) = (self.status, disk.used_bytes);
        let expected = status.used_after(used, HOUR + self.until_window());
        self.repack_limit(disk)
            .is_some_and(|limit| expected.min(MAX_FORECAST_FACTOR * used) >= limit)
            && status.seconds_until(used, disk.usable_bytes).is_some()
    }

    /// The disk space of a shard that could not be split even if it were alone on its disk, and the remedy.
    pub(crate) fn indivisible_shard(&self) -> Option<(u64, String)> {
        let (name, on_disk, repack) = (
            &self.with_largest_shard()?.name,
            self.shard_disk_bytes(),
            self.repack_bytes(),
        );
        let mut holders = self
            .largest_disks()
            .filter(|disk| self.repack_limit(*disk).is_some());
        holders.any(|disk| on_disk + repack > disk.usable_bytes).then(|| {
            let needed = display::bytes(repack);
            let remedy = format!("a shard of database {name} needs {needed} of free space to be split, so raise storage.maxSize");
            (on_disk, remedy)
        })
    }
}
