//! Decides the size of a cluster from its limits, the nodes' capacity status and the time to the next windows. Pure.
//!
//! - `volumes`: when volumes grow, and to which size
//! - `scale_out`: how many nodes the week's peak and the data need
//! - `scale_in`: how many nodes can go
//! - `repack`: the free space that a split needs
//!
//! Volumes grow before nodes are added, because that moves no data. All times are in seconds from now.

mod repack;
mod scale_in;
mod scale_out;
mod volumes;

use std::collections::BTreeSet;

use pliantdb_core::DatabaseName;
use pliantdb_core::admin::capacity::{CapacityStatus, Disk};

pub use volumes::{Growth, Volume, Volumes};

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// How long before their window nodes are added, so that Kubernetes can provide machines for them.
pub const LEAD_SECONDS: u64 = 15 * 60;
/// From this use, a disk cannot wait for a window: moves need time and free space.
const CRITICAL_PERCENT: u64 = 90;
/// A forecast counts up to this many times the present use. Neither volumes nor a week of nodes can be taken back.
const MAX_FORECAST_FACTOR: u64 = 2;

/// The owner's limits and targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub min_nodes: u32,
    pub max_nodes: u32,
    pub disk_percent: u32,
    pub cpu_percent: u32,
    pub scale_in_after: u64,
}

/// Everything that a decision depends on.
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    pub policy: Policy,
    pub status: &'a CapacityStatus,
    pub nodes: u32,
    /// The number of zones that the nodes are in. Nodes come and go in multiples of it.
    pub zones: u32,
    /// One entry for each node group.
    pub volumes: &'a [Volumes],
    /// When data may move next, and when again after that. `None` for never.
    pub windows: [Option<u64>; 2],
}

/// What should change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// For each entry of [`Input::volumes`].
    pub growths: Vec<Option<Growth>>,
    pub resize: Option<Resize>,
    /// Why a target will be missed nevertheless.
    pub limit: Option<String>,
    /// Whether a disk would fill before the next window, even at its largest size.
    pub is_urgent: bool,
    /// The databases with a growing shard that could no longer be split in the next window, even on the largest volumes.
    pub urgent_splits: BTreeSet<DatabaseName>,
}

/// Another number of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    pub nodes: u32,
    /// Its cause and its expected effect.
    pub reason: String,
    /// For each entry of [`Input::volumes`], the expansion that a removal needs first.
    pub growths: Vec<Option<Growth>>,
}

/// Decides the next changes.
#[must_use]
pub fn decide(input: &Input<'_>) -> Decision {
    let (addition, limit) = scale_out::decide(input);
    let resize = addition.or_else(|| scale_in::decide(input));
    let max_nodes = input.policy.max_nodes;
    let is_stuck_above_max = input.nodes > max_nodes && resize.is_none();
    Decision {
        growths: input.growths(0),
        resize,
        limit: is_stuck_above_max
            .then(|| format!("the cluster stays above autoscaling.maxNodes, because the data or its placement needs more than {max_nodes} nodes"))
            .or(limit),
        is_urgent: input.has_own_disks() && input.largest_disks().any(|disk| input.cannot_wait(disk)),
        urgent_splits: input.urgent_splits().collect(),
    }
}

impl Input<'_> {
    /// The disks at the largest size of their volumes.
    fn largest_disks(&self) -> impl Iterator<Item = Disk> {
        self.volumes.iter().flat_map(Volumes::largest_disks)
    }

    /// The usable space of the smallest of those disks, because its zone may have to hold a whole copy.
    fn usable_bytes(&self) -> Option<u64> {
        let smallest = self.largest_disks().map(|disk| disk.usable_bytes).min();
        smallest.filter(|bytes| *bytes > 0)
    }

    /// More nodes would not empty a disk that other data fills.
    fn has_own_disks(&self) -> bool {
        self.volumes.iter().all(|volumes| !volumes.is_shared)
    }

    /// `needed_bytes` is what each disk must hold below its target before nodes can be removed, or else zero.
    fn growths(&self, needed_bytes: u64) -> Vec<Option<Growth>> {
        let growths = self
            .volumes
            .iter()
            .map(|volumes| volumes.growth(self, needed_bytes));
        growths.collect()
    }

    fn target_bytes(&self, usable_bytes: u64) -> u64 {
        usable_bytes / 100 * u64::from(self.policy.disk_percent)
    }

    fn until_window(&self) -> u64 {
        self.windows[0].unwrap_or(u64::MAX).min(35 * DAY)
    }

    /// For how long the next change must suffice.
    fn horizon(&self) -> u64 {
        self.windows[1].unwrap_or(u64::MAX).clamp(DAY, 35 * DAY)
    }

    fn growth_factor(&self, seconds: u64) -> f64 {
        self.status.growth_factor(seconds).min(MAX_FORECAST_FACTOR as f64)
    }

    /// A disk below its target can wait unless it fills within the hour, because its growth may still end.
    fn cannot_wait(&self, disk: Disk) -> bool {
        let is_above_target = disk.used_bytes >= self.target_bytes(disk.usable_bytes);
        let seconds = HOUR + if is_above_target { self.until_window() } else { 0 };
        let expected = self.status.used_after(disk.used_bytes, seconds);
        expected.min(MAX_FORECAST_FACTOR * disk.used_bytes) >= disk.usable_bytes / 100 * CRITICAL_PERCENT
    }
}

fn percent(bytes: f64, usable_bytes: u64) -> u32 {
    (100.0 * bytes / usable_bytes as f64).round() as u32
}
