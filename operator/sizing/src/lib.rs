//! Decides the size of a cluster from its limits, the nodes' capacity status and the time to the next windows. Pure.
//!
//! - `volumes`: when volumes grow, and to which size
//! - `scale_out`: how many nodes the week's peak and the data need
//! - `scale_in`: how many nodes can go
//!
//! Volumes grow before nodes are added, because that moves no data. All times are in seconds from now.

mod scale_in;
mod scale_out;
mod volumes;

use pliantdb_core::admin::capacity::{CapacityStatus, Disk};

pub use volumes::{Growth, Volumes};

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
}

/// Another number of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    pub nodes: u32,
    /// Its cause and its expected effect.
    pub reason: String,
}

/// Decides the next changes.
#[must_use]
pub fn decide(input: &Input<'_>) -> Decision {
    let (mut resize, limit) = scale_out::decide(input);
    let mut needed_bytes = 0;
    if resize.is_none()
        && let Some((smaller, bytes)) = scale_in::decide(input)
    {
        // The remaining nodes get their space first.
        needed_bytes = bytes;
        let has_space = |disk: &Disk| input.target_bytes(disk.usable_bytes) >= bytes;
        let mut disks = input.volumes.iter().flat_map(|volumes| &volumes.disks);
        let can_grow = input
            .volumes
            .iter()
            .any(|volumes| volumes.size < volumes.max_size);
        resize = (!can_grow || disks.all(has_space)).then_some(smaller);
    }
    Decision {
        growths: (input.volumes.iter())
            .map(|volumes| volumes.growth(input, needed_bytes))
            .collect(),
        resize,
        limit,
        is_urgent: input.largest_disks().any(|disk| input.cannot_wait(disk)),
    }
}

impl Input<'_> {
    /// The disks at the largest size of their volumes.
    fn largest_disks(&self) -> impl Iterator<Item = Disk> {
        self.volumes.iter().flat_map(Volumes::largest_disks)
    }

    /// The mean usable space of those disks. The planner fills disks of different sizes evenly.
    fn usable_bytes(&self) -> Option<u64> {
        let sum: u64 = self.largest_disks().map(|disk| disk.usable_bytes).sum();
        sum.checked_div(self.largest_disks().count() as u64)
            .filter(|mean| *mean > 0)
    }

    fn target_bytes(&self, usable_bytes: u64) -> u64 {
        usable_bytes / 100 * u64::from(self.policy.disk_percent)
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
        let until_window = self.windows[0].unwrap_or(u64::MAX).min(35 * DAY);
        let is_above_target = disk.used_bytes >= self.target_bytes(disk.usable_bytes);
        let seconds = HOUR + if is_above_target { until_window } else { 0 };
        let expected = self.status.used_after(disk.used_bytes, seconds);
        expected.min(MAX_FORECAST_FACTOR * disk.used_bytes) >= disk.usable_bytes / 100 * CRITICAL_PERCENT
    }
}

fn percent(bytes: f64, usable_bytes: u64) -> u32 {
    (100.0 * bytes / usable_bytes as f64).round() as u32
}
