//! Measures free space and the sizes of the databases that this node leads, for the planner.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use pliantdb_cluster::Meta;
use pliantdb_cluster::node::Usage;
use pliantdb_cluster_driver::Handle;
use pliantdb_core::GroupId;
use pliantdb_storage::StateStore;
use pliantdb_storage::group::{Shard, SizeScan};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::changes::inspect;
use crate::disk_space::DiskSpaceMonitor;
use crate::size_estimate::SizeEstimate;

/// How often the measurements are passed to the node.
const INTERVAL: Duration = Duration::from_secs(1);
/// The bytes that one step of a scan reads.
const STEP_BYTES: usize = 256 << 10;
/// Scans pause this many times as long as they work, so they use at most a fifth of one core.
const PAUSE_FACTOR: u32 = 4;
/// After few writes, a database is measured again when this many times the last scan's work has passed. Deletes are small
/// commands that can free a lot.
const RESCAN_FACTOR: u32 = 200;

/// The size of one group.
#[derive(Default)]
struct Gauge {
    /// The slots that are measured.
    shard: Option<Shard>,
    size: Option<SizeEstimate>,
    scan: Option<SizeScan>,
    /// The group's counter of applied bytes, and its value when the last scan started.
    applied_bytes: u64,
    applied_at_start: u64,
    started: Option<Instant>,
    /// The time that the last scan spent working.
    work: Duration,
}

impl Gauge {
    fn is_due(&self) -> bool {
        let (Some(size), Some(started)) = (self.size, self.started) else {
            return true;
        };
        let is_written = self.applied_bytes != self.applied_at_start;
        size.significant_writes(self.applied_bytes).is_some()
            || (is_written && started.elapsed() > RESCAN_FACTOR * self.work)
    }

    fn step(&mut self, store: &StateStore) {
        let Some(scan) = &mut self.scan else { return };
        let start = Instant::now();
        match scan.step(store, STEP_BYTES) {
            Ok(None) => {}
            Ok(Some(bytes)) => {
                let size =
                    SizeEstimate::measured(self.size, bytes, self.applied_at_start, self.applied_bytes);
                (self.size, self.scan) = (Some(size), None);
            }
            Err(error) => {
                tracing::debug!(%error, "Measuring a database failed");
                self.scan = None;
            }
        }
        self.work += start.elapsed();
    }
}

type Gauges = BTreeMap<GroupId, Gauge>;

/// Starts the scans that are due, and forgets groups that this node no longer leads.
fn schedule(gauges: &mut Gauges, meta: &Meta, led: &BTreeMap<GroupId, u64>) {
    gauges.retain(|group, _| led.contains_key(group));
    for (group, applied_bytes) in led {
        let (gauge, shard) = (
            gauges.entry(*group).or_default(),
            meta.group(*group).and_then(|record| record.shard.as_ref()),
        );
        if gauge.shard.as_ref() != shard {
            *gauge = Gauge::default();
        }
        gauge.applied_bytes = *applied_bytes;
        if gauge.scan.is_none() && gauge.is_due() {
            *gauge = Gauge {
                shard: shard.cloned(),
                size: gauge.size,
                scan: shard.and_then(|shard| SizeScan::new(shard).ok()),
                applied_bytes: *applied_bytes,
                applied_at_start: *applied_bytes,
                started: Some(Instant::now()),
                work: Duration::ZERO,
            };
        }
    }
}

/// Advances the running scans in turn until `deadline`. Returns `None` if the node has stopped.
async fn scan_until(deadline: Instant, gauges: &mut Gauges, store: &Weak<StateStore>) -> Option<()> {
    while Instant::now() < deadline {
        let running = gauges.iter().filter(|(_, gauge)| gauge.scan.is_some());
        let Some((&group, _)) = running.min_by_key(|(_, gauge)| gauge.work) else {
            break;
        };
        let (mut gauge, store) = (gauges.remove(&group)?, store.upgrade()?);
        let before = gauge.work;
        let step = spawn_blocking(move || {
            gauge.step(&store);
            gauge
        });
        let gauge = step.await.ok()?;
        sleep(PAUSE_FACTOR * (gauge.work - before)).await;
        gauges.insert(group, gauge);
    }
    Some(())
}

/// Runs until the node stops.
pub(crate) async fn measure_usage(
    handle: Handle<StateStore>,
    disk_space: DiskSpaceMonitor,
    store: Weak<StateStore>,
) {
    let mut gauges = Gauges::new();
    loop {
        let deadline = Instant::now() + INTERVAL;
        let meta: Option<Arc<Meta>> = handle.meta_view().borrow().meta.clone();
        let mut led = BTreeMap::new();
        if meta.as_ref().is_some_and(|meta| meta.is_planner_active()) {
            led = inspect(&handle, pliantdb_cluster::Node::led_groups)
                .await
                .unwrap_or_default();
        }
        if let Some(meta) = meta {
            schedule(&mut gauges, &meta, &led);
        }
        if scan_until(deadline, &mut gauges, &store).await.is_none() {
            return;
        }
        let disk_space = disk_space.clone();
        let space = spawn_blocking(move || disk_space.measure().ok())
            .await
            .ok()
            .flatten();
        let sizes = gauges
            .iter()
            .filter_map(|(group, gauge)| Some((*group, gauge.size?.at(gauge.applied_bytes))));
        let usage = Usage {
            free_bytes: space.map(|(free, reserve)| free.saturating_sub(reserve)),
            sizes: sizes.collect(),
        };
        if handle.set_usage(usage).is_err() {
            return;
        }
        sleep(deadline.saturating_duration_since(Instant::now())).await;
    }
}
