//! The free space that a disk's largest shard needs for the repack that precedes its split. A shard that cannot be split keeps
//! its disks full, however many nodes there are.

use pliantdb_core::DatabaseName;
use pliantdb_core::admin::display;

use crate::{CRITICAL_PERCENT, HOUR, Input, MAX_FORECAST_FACTOR, Volume, Volumes};

impl Volume {
    pub(crate) fn repack_bytes(&self) -> u64 {
        self.largest_shard.as_ref().map_or(0, |shard| shard.repack_bytes)
    }

    /// The used space up to which the disk has space for the repack, if the shard grows with the rest.
    pub(crate) fn repack_limit(&self) -> Option<u64> {
        let (used, repack) = (self.disk.used_bytes, self.repack_bytes());
        (repack > 0).then(|| {
            let share = used as f64 / (used + repack) as f64;
            (share * (self.disk.usable_bytes / 100 * CRITICAL_PERCENT) as f64) as u64
        })
    }
}

impl Input<'_> {
    fn largest_volumes(&self) -> impl Iterator<Item = Volume> {
        self.volumes.iter().flat_map(Volumes::largest)
    }

    /// The largest shard of a disk cannot wait if the disk will fill, and by the next window will have lost the space for its
    /// split. A running repack's copy counts as used, and no longer as needed.
    pub(crate) fn urgent_splits(&self) -> impl Iterator<Item = DatabaseName> {
        let urgent = self.largest_volumes().filter(|volume| {
            let (status, used) = (self.status, volume.disk.used_bytes);
            let expected = status.used_after(used, HOUR + self.until_window());
            let loses_space = |limit| expected.min(MAX_FORECAST_FACTOR * used) >= limit;
            self.has_own_disks()
                && volume.repack_limit().is_some_and(loses_space)
                && status.seconds_until(used, volume.disk.usable_bytes).is_some()
        });
        urgent.filter_map(|volume| Some(volume.largest_shard?.database))
    }

    /// The disk space of a shard that could not be split even if it were alone on its disk, and the remedy.
    pub(crate) fn indivisible_shard(&self) -> Option<(u64, String)> {
        let indivisible = self.largest_volumes().filter_map(|volume| {
            let shard = volume.largest_shard?;
            (shard.disk_bytes + shard.repack_bytes > volume.disk.usable_bytes).then_some(shard)
        });
        let shard = indivisible.max_by_key(|shard| shard.disk_bytes)?;
        let remedy = format!(
            "a shard of database {} needs {} of free space to be split, so raise storage.maxSize",
            shard.database,
            display::bytes(shard.repack_bytes)
        );
        Some((shard.disk_bytes, remedy))
    }
}
