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

    /// The used space up to which a disk has space for the repack, if the shard grows with the rest.
    pub(crate) fn repack_limit(&self, disk: Disk) -> u64 {
        let used = disk.used_bytes.max(1);
        let share = used as f64 / (used + self.repack_bytes()) as f64;
        (share * (disk.usable_bytes / 100 * CRITICAL_PERCENT) as f64) as u64
    }

    /// Whether a disk will fill, and by the next window will have lost the space for the split that could relieve it.
    pub(crate) fn must_split(&self, disk: Disk) -> bool {
        let (status, used, repack) = (self.status, disk.used_bytes, self.repack_bytes());
        let expected = status.used_after(used, HOUR + self.until_window());
        repack > 0
            && used + repack < disk.usable_bytes
            && expected.min(MAX_FORECAST_FACTOR * used) >= self.repack_limit(disk)
            && status.seconds_until(used, disk.usable_bytes).is_some()
    }

    /// The disk space of a shard that cannot be split even alone on a disk of `usable_bytes`, and the remedy.
    pub(crate) fn indivisible_shard(&self, usable_bytes: u64) -> Option<(u64, String)> {
        let (database, status) = (self.with_largest_shard()?, self.status);
        let all: u64 = status.databases.iter().map(|database| database.bytes).sum();
        let share = shard_bytes(database) as f64 / all.max(1) as f64;
        let on_disk = (share * status.history.last()?.data_bytes as f64) as u64;
        (on_disk + self.repack_bytes() > usable_bytes).then(|| {
            let (name, needed) = (&database.name, display::bytes(self.repack_bytes()));
            let remedy = format!("a shard of database {name} needs {needed} of free space to be split, so raise storage.maxSize");
            (on_disk, remedy)
        })
    }
}
