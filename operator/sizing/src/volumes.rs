//! When volumes grow, and to which size.

use pliantdb_core::admin::capacity::{Disk, LargestShard, NodeCapacity};
use pliantdb_core::admin::display;

use crate::{DAY, HOUR, Input, MAX_FORECAST_FACTOR, percent};

/// Volumes grow this long before they reach their target.
const LEAD: u64 = HOUR;
/// An expansion must last this long, because a provider may allow only one in six hours.
const MIN_LIFETIME: u64 = 8 * HOUR;
const ANNOUNCEMENT: u64 = 7 * DAY;
/// The bounds of one step, as a factor of the size and of the used space.
const MIN_STEP: f64 = 1.5;
const MAX_STEP: u64 = 4;
/// What a file system and the node's reserve leave of added space.
const USABLE_SHARE: f64 = 0.93;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The volumes of one node group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volumes {
    /// The size that they have reached.
    pub size: u64,
    /// Equal to `size` if they cannot grow.
    pub max_size: u64,
    /// Whether their file systems also hold other data.
    pub is_shared: bool,
    /// Those that are measured.
    pub measured: Vec<Volume>,
}

/// The volume of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    pub disk: Disk,
    pub largest_shard: Option<LargestShard>,
}

impl Volume {
    /// `None` if the node is not measured.
    #[must_use]
    pub fn of(node: &NodeCapacity) -> Option<Self> {
        Some(Self {
            disk: node.disk?,
            largest_shard: node.largest_shard.clone(),
        })
    }
}

/// An expansion of a group's volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Growth {
    pub size: u64,
    /// When it is due.
    pub in_seconds: u64,
    /// Its cause and its expected effect.
    pub reason: String,
}

impl Volumes {
    pub fn disks(&self) -> impl Iterator<Item = Disk> {
        self.measured.iter().map(|volume| volume.disk)
    }

    /// The disks as they would be at the largest size.
    pub fn largest_disks(&self) -> impl Iterator<Item = Disk> {
        self.largest().map(|volume| volume.disk)
    }

    pub(crate) fn largest(&self) -> impl Iterator<Item = Volume> {
        self.measured.iter().cloned().map(|mut volume| {
            volume.disk.usable_bytes = self.usable_at(volume.disk, self.max_size);
            volume
        })
    }

    fn usable_at(&self, disk: Disk, size: u64) -> u64 {
        // A volume may have been expanded by hand.
        let added = size.saturating_sub(self.size.max(disk.size_bytes));
        disk.usable_bytes + (added as f64 * USABLE_SHARE) as u64
    }

    pub(crate) fn growth(&self, input: &Input<'_>, needed_bytes: u64) -> Option<Growth> {
        let is_for_scale_in = needed_bytes > 0;
        let target_of = |volume: &Volume| {
            let target = input.target_bytes(volume.disk.usable_bytes);
            let for_repack = volume
                .repack_limit()
                .filter(|_| !is_for_scale_in && !self.is_shared);
            for_repack.map_or(target, |limit| limit.min(target))
        };
        let headroom = |volume: &&Volume| i128::from(target_of(volume)) - i128::from(volume.disk.used_bytes);
        let volume = self.measured.iter().min_by_key(headroom)?;
        let disk = volume.disk;
        if self.size >= self.max_size {
            return None;
        }
        let (status, used, target) = (input.status, disk.used_bytes, target_of(volume));
        let in_seconds = if is_for_scale_in {
            (needed_bytes > target).then_some(0)?
        } else {
            let early = status.seconds_until(used, target)?.saturating_sub(LEAD);
            early.max(status.seconds_until(used, target / MAX_FORECAST_FACTOR)?)
        };
        if in_seconds > ANNOUNCEMENT {
            return None;
        }
        let used_then = status.used_after(used, in_seconds);
        let expected = status.used_after(used, in_seconds + MIN_LIFETIME);
        let missing = expected
            .min(MAX_STEP * used_then)
            .max(needed_bytes)
            .saturating_sub(target);
        let added = missing as f64 * disk.usable_bytes as f64 / target.max(1) as f64 / USABLE_SHARE;
        let wanted = (self.size as f64 * MIN_STEP).max(self.size as f64 + added);
        let size = self.rounded(wanted.min(self.max_size as f64) as u64);
        let cause = match disk.percent() {
            _ if is_for_scale_in => "fewer nodes could then hold the data".to_owned(),
            now if now >= input.policy.disk_percent => format!("the fullest disk is at {now}%"),
            now if target < input.target_bytes(disk.usable_bytes) => format!(
                "the fullest disk is at {now}%, and the largest shard needs {} of free space to be split",
                display::bytes(volume.repack_bytes())
            ),
            now => format!(
                "the fullest disk is at {now}%, and is growing to {}%",
                input.policy.disk_percent
            ),
        };
        Some(Growth {
            size,
            in_seconds,
            reason: format!(
                "grow the volumes from {} to {}, because {cause}; it is at {}% afterwards",
                display::bytes(self.size),
                display::bytes(size),
                percent(used_then as f64, self.usable_at(disk, size))
            ),
        })
    }

    /// Leaves no small last step, which would waste one of the changes that a provider allows.
    fn rounded(&self, size: u64) -> u64 {
        let size = size.next_multiple_of(if size > GIB { GIB } else { 64 * MIB });
        if size as f64 * 1.2 > self.max_size as f64 {
            self.max_size
        } else {
            size
        }
    }
}
