//! Measures free space, the sizes of the shards that this node leads and its send rate.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use pliantdb_cluster::Meta;
use pliantdb_cluster::node::Usage;
use pliantdb_cluster_driver::{Handle, MetaView};
use pliantdb_core::GroupId;
use pliantdb_storage::internal::StateStore;
use pliantdb_storage::internal::group::{Shard, ShardSize, estimate_size};
use pliantdb_storage::internal::store::OrderedStore;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::changes::inspect;
use crate::resources::calibration::{self, MIN_SHARD_BYTES};
use crate::resources::disk_space::DiskSpaceMonitor;
use crate::resources::foreground_load::{Activity, ForegroundLoad, idle_seconds};
use crate::resources::table_files::is_moving;

/// How often the measurements are passed to the node.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time per interval for sizes that are unknown, and for those that are only outdated.
const FIRST_ESTIMATES: Duration = Duration::from_millis(500);
const LATER_ESTIMATES: Duration = Duration::from_millis(10);
/// After writes of less than this part of its size, a shard's estimate lasts a multiple of the time that it took, up to a limit.
const MINOR_CHANGE: u64 = 256;
const LIFETIME_FACTOR: u32 = 1000;
const MAX_LIFETIME: Duration = Duration::from_secs(30);
/// The send rate is measured again after this long, or when the largest shard has doubled.
const CALIBRATION_INTERVAL: Duration = Duration::from_secs(3600);

/// The size of one group.
struct Gauge {
    shard: Shard,
    size: ShardSize,
    /// The group's counter of applied bytes when it was measured.
    applied_bytes: u64,
    measured: Instant,
    cost: Duration,
}

impl Gauge {
    fn is_current(&self, applied_bytes: u64) -> bool {
        let change = self.applied_bytes.abs_diff(applied_bytes);
        let lifetime = MAX_LIFETIME.min(self.cost * LIFETIME_FACTOR);
        change == 0 || (change < self.size.bytes / MINOR_CHANGE && self.measured.elapsed() < lifetime)
    }
}

#[derive(Default)]
struct Measurements {
    gauges: BTreeMap<GroupId, Gauge>,
    /// The time that estimates have taken beyond [`LATER_ESTIMATES`].
    debt: Duration,
    /// When the send rate was measured, and on a shard of which size.
    calibrated: Option<(Instant, u64)>,
    send_rate: Option<u64>,
}

impl Measurements {
    /// `led` has the counter of applied bytes of each group that this node leads.
    fn update_sizes(&mut self, store: &StateStore, meta: &Meta, led: &BTreeMap<GroupId, u64>) {
        let shard_of = |group: &GroupId| meta.group(*group)?.shard.as_ref();
        self.gauges
            .retain(|group, gauge| led.contains_key(group) && shard_of(group) == Some(&gauge.shard));
        let due = led
            .iter()
            .filter_map(|(group, applied)| match self.gauges.get(group) {
                Some(gauge) if gauge.is_current(*applied) => None,
                gauge => Some((gauge.map(|gauge| gauge.measured), *group, *applied)),
            });
        let mut due: Vec<_> = due.collect();
        due.sort_unstable();
        self.debt = self.debt.saturating_sub(LATER_ESTIMATES);
        let start = Instant::now();
        for (before, group, applied_bytes) in due {
            if start.elapsed() > FIRST_ESTIMATES || (before.is_some() && self.debt >= LATER_ESTIMATES) {
                break;
            }
            let (Some(shard), measured) = (shard_of(&group).cloned(), Instant::now()) else {
                continue;
            };
            match estimate_size(store, &shard) {
                Ok(size) => drop(self.gauges.insert(
                    group,
                    Gauge {
                        shard,
                        size,
                        applied_bytes,
                        measured,
                        cost: measured.elapsed(),
                    },
                )),
                Err(error) => tracing::debug!(%group, %error, "Measuring a shard failed"),
            }
            if before.is_some() {
                self.debt += measured.elapsed();
            }
        }
    }

    /// Skips the shards of a running restore, which double many times.
    fn calibrate(&mut self, store: &Arc<StateStore>, meta: &Meta) {
        let largest = self
            .gauges
            .iter()
            .filter(|(_, gauge)| !meta.is_restoring(&gauge.shard.database))
            .map(|(group, gauge)| (gauge.size.bytes, *group))
            .max();
        if let Some((bytes, group)) = largest
            && bytes >= MIN_SHARD_BYTES
            && self
                .calibrated
                .is_none_or(|(at, size)| at.elapsed() > CALIBRATION_INTERVAL || bytes > 2 * size)
        {
            self.calibrated = Some((Instant::now(), bytes));
            self.send_rate = calibration::send_rate(store, group).or(self.send_rate);
        }
    }
}

fn activity(view: &MetaView) -> Activity {
    let meta = view.meta.as_ref();
    if meta.is_some_and(|meta| meta.rebalancing().copies().next().is_some()) {
        Activity::Transferring
    } else if is_moving(view) {
        Activity::Resharding
    } else {
        Activity::Idle
    }
}

/// Runs until the node stops.
pub(crate) async fn measure_usage(
    handle: Handle<StateStore>,
    disk_space: DiskSpaceMonitor,
    store: Weak<StateStore>,
) {
    let mut measurements = Measurements::default();
    let mut load = ForegroundLoad::new(calibration::transfer_cores());
    loop {
        let (start, apply_time, idle) = (Instant::now(), handle.apply_time(), idle_seconds());
        let meta = handle.meta_view().borrow().meta.clone();
        let mut led = BTreeMap::new();
        if meta.as_ref().is_some_and(|meta| meta.is_planner_active()) {
            led = inspect(&handle, pliantdb_cluster::Node::led_groups)
                .await
                .unwrap_or_default();
        }
        let (store, disk_space) = (store.clone(), disk_space.clone());
        let measured = spawn_blocking(move || {
            let free_bytes = disk_space.usable();
            let is_near_write_stall = store.upgrade().is_some_and(|store| store.is_near_write_stall());
            if let Some((meta, store)) = meta.zip(store.upgrade()) {
                measurements.update_sizes(&store, &meta, &led);
                if free_bytes.is_none_or(|free| free > MIN_SHARD_BYTES) {
                    measurements.calibrate(&store, &meta);
                }
            }
            (measurements, free_bytes, is_near_write_stall)
        });
        let Ok((measured, free_bytes, is_near_write_stall)) = measured.await else {
            return;
        };
        measurements = measured;
        let usage = Usage {
            free_bytes,
            sizes: measurements
                .gauges
                .iter()
                .map(|(group, gauge)| (*group, gauge.size))
                .collect(),
            send_rate: measurements
                .send_rate
                .map(|rate| (rate as f64 * load.speedup()) as u64),
            apply_load: load.apply(),
            is_near_write_stall,
        };
        if handle.set_usage(usage).is_err() {
            return;
        }
        sleep(INTERVAL.saturating_sub(start.elapsed())).await;
        let busy = (handle.apply_time() - apply_time).div_duration_f64(start.elapsed());
        let idle_cores = idle
            .zip(idle_seconds())
            .map(|(before, after)| (after - before) / start.elapsed().as_secs_f64());
        load.record(busy, idle_cores, activity(&handle.meta_view().borrow()));
    }
}
