//! `status.capacity`, the disk that fills first, and when to look again.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{Autoscaling, CapacitySummary, NextChange, OperationKind, PendingOperation, PliantCluster};
use pliant_sizing::Volumes;
use pliantdb_core::admin::capacity::{CAPACITY_APPLY_VERSION, Disk};

use super::outlook::Outlook;
use super::size::{Size, bytes};
use super::start::{after_exclusions, is_manual};
use super::{Filling, Sizing};
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan;
use crate::runtime::intervals;

/// The fastest that a disk is expected to fill.
const MAX_BYTES_PER_SECOND: u64 = 200 << 20;

pub(super) fn describe(
    cluster: &PliantCluster,
    outlook: &Outlook<'_>,
    size: &Size,
    sizing: &mut Sizing,
    now: Timestamp,
) {
    let (spec, status) = (&cluster.spec, outlook.status);
    let before = cluster
        .status
        .as_ref()
        .and_then(|status| status.capacity.clone())
        .unwrap_or_default();
    let disks = || status.nodes.iter().filter_map(|node| node.disk);
    let projection = u32::try_from(size.members())
        .ok()
        .and_then(|nodes| status.projection(nodes));
    let failed_step = size.groups.iter().find_map(|group| {
        let step = group.record.step.as_ref()?;
        Some(format!(
            "gave up {}, because {}",
            step.operation,
            step.abandoned.as_ref()?.1
        ))
    });
    let obstacle = outlook
        .obstacles
        .iter()
        .flatten()
        .next()
        .filter(|_| spec.storage.max_size.is_some() || spec.autoscaling.is_some());
    let missed = match spec.autoscaling {
        Some(_) => outlook.decision.limit.clone(),
        None if spec.storage.max_size.is_some() && obstacle.is_none() && !spec.paused => {
            above_target_at_max_size(outlook)
        }
        None => None,
    };
    let limits = Vec::from_iter([failed_step, obstacle.cloned(), missed].into_iter().flatten());
    let recommendations = outlook.advice.iter().flat_map(|advice| {
        let growths = advice
            .growths
            .iter()
            .flatten()
            .filter(|_| spec.storage.max_size.is_none());
        let resize = advice.resize.iter().filter(|_| spec.autoscaling.is_none());
        growths
            .map(|growth| growth.reason.clone())
            .chain(resize.map(|resize| resize.reason.clone()))
    });
    sizing.summary = Some(CapacitySummary {
        nodes: size.members(),
        volume_size: size
            .groups
            .iter()
            .map(|group| group.record.volume_size.clone())
            .max_by_key(bytes),
        disk_percent: stable_percent(disks().map(Disk::percent).max(), before.disk_percent),
        peak_cpu_percent: stable_percent(projection.map(|it| it.cpu_percent), before.peak_cpu_percent),
        full_at: status
            .full_in_seconds
            .map(|seconds| Time(stable_time(seconds, before.full_at.map(|time| time.0), now))),
        next: None,
        limit: (!limits.is_empty()).then(|| limits.join("; ")),
        recommendations: recommendations.collect(),
    });
    sizing.filling = filling(cluster, outlook, size, &sizing.pending, now);
    if spec.autoscaling.is_some() {
        sizing.urgent_splits.clone_from(&outlook.decision.urgent_splits);
    }
    if spec.autoscaling.is_some() && outlook.decision.is_urgent {
        let fullest = status
            .nodes
            .iter()
            .max_by_key(|node| node.disk.map(Disk::percent));
        sizing.urgent_node = fullest.map(|node| node.name.clone());
    }
    if spec.autoscaling.is_some() || spec.storage.max_size.is_some() {
        // Before a disk can be half full, from which on its growth counts.
        let headroom = disks()
            .map(|disk| (disk.usable_bytes / 2).saturating_sub(disk.used_bytes))
            .min();
        let wait = Duration::from_secs(headroom.unwrap_or(0) / MAX_BYTES_PER_SECOND);
        sizing.requeue = Some(wait.clamp(intervals::REQUEUE_SIZING_MIN, intervals::REQUEUE_SIZING_MAX));
    }
}

fn above_target_at_max_size(outlook: &Outlook<'_>) -> Option<String> {
    let grown = outlook
        .volumes
        .iter()
        .filter(|volumes| volumes.size >= volumes.max_size);
    let percent = grown.flat_map(Volumes::disks).map(Disk::percent).max()?;
    let target = Autoscaling::default().target_disk_percent;
    (i64::from(percent) >= i64::from(target)).then(|| {
        format!("the fullest disk is at {percent}%, and its volume has reached storage.maxSize; raise that")
    })
}

/// Says why the limits have no effect, if that is the version of the nodes.
pub(super) fn of_older_nodes(
    cluster: &PliantCluster,
    observed: &Observed,
    size: &Size,
) -> Option<CapacitySummary> {
    let has_limits = cluster.spec.autoscaling.is_some() || cluster.spec.storage.max_size.is_some();
    let is_older = plan::cluster_status(&observed.nodes)?.apply_version < CAPACITY_APPLY_VERSION;
    (has_limits && is_older).then(|| CapacitySummary {
        nodes: size.members(),
        limit: Some(
            "the size stays, because the nodes do not report their disks; upgrade all of them".into(),
        ),
        ..CapacitySummary::default()
    })
}

/// Names the running operation, or else the earliest.
pub(super) fn add_next(sizing: &mut Sizing) {
    let active = sizing.pending.iter().filter(|operation| !operation.cancelled);
    let first = active.min_by_key(|operation| operation.next_window.as_ref().map(|time| time.0));
    if let Some(summary) = &mut sizing.summary {
        summary.next = first.map(|operation| NextChange {
            action: operation.kind,
            reason: operation.reason.clone(),
            at: operation.next_window.clone(),
        });
    }
}

/// Keeps the previous value while it is nearly right, so that an idle cluster's status is not rewritten.
fn stable_percent(now: Option<u32>, before: Option<i32>) -> Option<i32> {
    let now = i32::try_from(now?).ok()?;
    before
        .filter(|before| before.abs_diff(now) < 2 && now != 100 && *before != 100)
        .or(Some(now))
}

fn stable_time(seconds: u64, before: Option<Timestamp>, now: Timestamp) -> Timestamp {
    let second = now.as_second().saturating_add_unsigned(seconds);
    let is_close = |before: &Timestamp| {
        before.as_second().abs_diff(second) <= seconds / 5 || (seconds == 0 && *before <= now)
    };
    before
        .filter(is_close)
        .unwrap_or_else(|| Timestamp::from_second(second).unwrap_or(Timestamp::MAX))
}

fn filling(
    cluster: &PliantCluster,
    outlook: &Outlook<'_>,
    size: &Size,
    pending: &[PendingOperation],
    now: Timestamp,
) -> Option<Filling> {
    let status = outlook.status;
    let before = cluster
        .status
        .as_ref()
        .and_then(|status| Some(status.capacity.as_ref()?.full_at.as_ref()?.0));
    let first_full = |disks: &mut dyn Iterator<Item = (&str, Disk)>| {
        let times = disks.filter_map(|(node, disk)| {
            Some((status.seconds_until(disk.used_bytes, disk.usable_bytes)?, node))
        });
        times
            .min()
            .map(|(seconds, node)| (stable_time(seconds, before, now), node.to_owned()))
    };
    let held = |kind, full_at: Timestamp| {
        let is_late =
            |operation: &&PendingOperation| operation.next_window.as_ref().is_none_or(|at| at.0 >= full_at);
        pending
            .iter()
            .filter(|operation| operation.kind == kind)
            .find(is_late)
            .cloned()
    };
    let (full_at, node) = first_full(&mut size.groups.iter().flat_map(|group| group.disks(status)))?;
    if let Some(growth) = held(OperationKind::GrowVolumes, full_at) {
        return Some(Filling {
            node,
            full_at,
            held: Some(growth),
            is_handled: false,
            is_at_limit: false,
        });
    }
    let groups = size.groups.iter().zip(&outlook.volumes);
    let mut largest = groups.flat_map(|(group, volumes)| {
        group
            .disks(status)
            .map(|(node, _)| node)
            .zip(volumes.largest_disks())
    });
    let (full_at, node) = first_full(&mut largest)?;
    let addition = held(OperationKind::AddNodes, full_at);
    let is_cancelled = addition.as_ref().is_some_and(|operation| operation.cancelled);
    let is_adding = size
        .groups
        .iter()
        .any(|group| group.record.pods() > group.record.nodes);
    let is_shared = outlook.volumes.iter().any(|volumes| volumes.is_shared);
    // Once the disk is urgent, only what has started counts. A running plan ends the alert by itself.
    let is_blocked = is_cancelled || (outlook.decision.is_urgent && !is_adding) || is_shared;
    let is_useless =
        outlook.decision.is_urgent && outlook.decision.limit.is_some() && outlook.decision.resize.is_none();
    let has_failed = size.groups.iter().any(|group| {
        group
            .record
            .step
            .as_ref()
            .is_some_and(|step| step.abandoned.is_some())
    });
    let may_act = cluster.spec.autoscaling.is_some()
        && !cluster.spec.paused
        && !is_manual(cluster)
        && after_exclusions(cluster, full_at) == full_at;
    Some(Filling {
        node,
        full_at,
        held: addition,
        is_handled: may_act && !is_blocked && !has_failed && outlook.decision.limit.is_none(),
        is_at_limit: match &cluster.spec.autoscaling {
            _ if is_shared => false,
            Some(limits) => size.members() >= limits.max_nodes || is_useless,
            None => cluster.spec.storage.max_size.is_some(),
        },
    })
}
