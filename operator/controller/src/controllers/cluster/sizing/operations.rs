//! Starts the decided changes that are due, and announces the others.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{OperationKind, PendingOperation, PliantCluster, Quantity};
use pliant_sizing::{Growth, Resize, Volumes};
use pliantdb_core::admin::{ClusterStatus, Mode};

use super::Sizing;
use super::outlook::Outlook;
use super::record::{Expansion, RETRY_DELAY, Step};
use super::size::Size;
use super::start::{Start, Timing, is_approved, is_manual, start};
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan;
use crate::maintenance::decisions::Decisions;

/// A cautious rate for the drain of a node.
const DRAIN_BYTES_PER_SECOND: u64 = 20 << 20;

struct Operation {
    name: String,
    kind: OperationKind,
    reason: String,
    expected: SignedDuration,
}

impl Sizing {
    /// Returns whether the operation starts now.
    fn submit(
        &mut self,
        cluster: &PliantCluster,
        operation: Operation,
        start: Start,
        wait: Option<&str>,
    ) -> bool {
        let message = match start {
            Start::Now if wait.is_none() => {
                let reason = match operation.kind {
                    OperationKind::AddNodes => "AddingNodes",
                    OperationKind::RemoveNodes => "RemovingNodes",
                    _ => "GrowingVolumes",
                };
                self.events.push((reason, operation.reason));
                self.started.push(operation.name);
                return true;
            }
            Start::Now => wait,
            Start::NoWindow => Some("no valid window allows Rebalance"),
            Start::AwaitsApproval => Some("waiting for approval"),
            Start::At(_) | Start::Cancelled => None,
        };
        self.pending.push(PendingOperation {
            name: Decisions::of(cluster).published_name(&operation.name),
            kind: operation.kind,
            reason: operation.reason,
            expected_seconds: operation.expected.as_secs(),
            bytes: None,
            message: message.map(str::to_owned),
            next_window: if let Start::At(at) = start {
                Some(Time(at))
            } else {
                None
            },
            cancelled: start == Start::Cancelled,
        });
        false
    }
}

pub(super) fn quantity(bytes: u64) -> Quantity {
    let mut units = [("Gi", 1 << 30), ("Mi", 1 << 20)].into_iter();
    let (unit, factor) = units
        .find(|(_, factor)| bytes.is_multiple_of(*factor))
        .unwrap_or(("", 1));
    Quantity(format!("{}{unit}", bytes / factor))
}

pub(super) fn start_or_announce(
    cluster: &PliantCluster,
    observed: &Observed,
    outlook: &Outlook<'_>,
    size: &mut Size,
    sizing: &mut Sizing,
    now: Timestamp,
) {
    let members = plan::cluster_status(&observed.nodes).filter(|members| {
        let is_running = size
            .groups
            .iter()
            .any(|group| group.record.running_step().is_some());
        let is_complete = i32::try_from(members.nodes.len()) == Ok(size.members());
        members.mode == Mode::Quorum && members.switch.is_none() && is_complete && !is_running
    });
    let resize = members.zip(outlook.decision.resize.as_ref());
    let needed = resize
        .and_then(|(members, resize)| change_nodes(cluster, (members, outlook), resize, size, sizing, now));
    for (index, (group, volumes)) in size.groups.iter_mut().zip(&outlook.volumes).enumerate() {
        let lists = needed.into_iter().chain([outlook.decision.growths.as_slice()]);
        let growth = lists
            .filter_map(|growths| growths.get(index)?.as_ref())
            .min_by_key(|growth| growth.in_seconds);
        let record = &mut group.record;
        let Some(growth) = growth.filter(|_| record.expansion.is_none()) else {
            continue;
        };
        let operation = Operation {
            name: format!("grow-{}-{}", group.set, record.volume_size.0.to_lowercase()),
            kind: OperationKind::GrowVolumes,
            reason: growth.reason.clone(),
            expected: SignedDuration::ZERO,
        };
        let due = Timing::From(rounded_after(now, growth.in_seconds));
        let start = start(cluster, &operation.name, due, false, now);
        if sizing.submit(cluster, operation, start, None) {
            record.volume_size = quantity(growth.size);
            record.expansion = Some(Expansion {
                from: volumes.size,
                since: now,
                finished: None,
            });
        }
    }
}

/// A time that stays the same while its forecast changes slightly.
fn rounded_after(now: Timestamp, seconds: u64) -> Timestamp {
    let unit = match seconds {
        0..3_600 => 1,
        3_600..86_400 => 600,
        _ => 6 * 3_600,
    };
    let second = now.as_second().saturating_add_unsigned(seconds);
    Timestamp::from_second(second - second.rem_euclid(unit)).unwrap_or(Timestamp::MAX)
}

/// Returns the expansions that a due removal waits for.
fn change_nodes<'a>(
    cluster: &PliantCluster,
    (members, outlook): (&ClusterStatus, &Outlook<'_>),
    resize: &'a Resize,
    size: &mut Size,
    sizing: &mut Sizing,
    now: Timestamp,
) -> Option<&'a [Option<Growth>]> {
    let (nodes, wanted) = (size.members(), i32::try_from(resize.nodes).unwrap_or(i32::MAX));
    if let Some(first) = size.groups.first_mut().filter(|_| wanted < nodes) {
        first.record.note_due_removal(now);
    }
    let failures: u32 = size.groups.iter().map(|group| group.record.failures).sum();
    let (is_addition, number) = (wanted > nodes, outlook.status.joins + failures);
    let disks = outlook.volumes.iter().flat_map(Volumes::disks);
    let drain = disks
        .map(|disk| disk.used_bytes / DRAIN_BYTES_PER_SECOND)
        .max()
        .unwrap_or(0);
    // A name never recurs, because the same size is reached again only after further joins or a failure.
    let (name, kind, expected) = if is_addition {
        (
            format!("add-nodes-{nodes}-{number}"),
            OperationKind::AddNodes,
            SignedDuration::ZERO,
        )
    } else {
        (
            format!("{}-{wanted}-{number}", OperationKind::REMOVAL_PREFIX),
            OperationKind::RemoveNodes,
            SignedDuration::from_secs(drain as i64),
        )
    };
    let timing = match is_addition {
        true if outlook.decision.is_urgent && !is_manual(cluster) => Timing::From(now),
        true => Timing::BeforeWindow,
        false => Timing::InWindow(expected),
    };
    let abandoned = size.groups.iter().filter_map(|group| {
        let step = group
            .record
            .step
            .as_ref()
            .filter(|step| (step.nodes > group.record.nodes) == is_addition)?;
        step.abandoned.as_ref()?.0.checked_add(RETRY_DELAY).ok()
    });
    let start = match (
        start(cluster, &name, timing, is_manual(cluster), now),
        abandoned.max(),
    ) {
        (Start::Now, Some(retry)) if !is_approved(cluster, &name) => Start::At(retry),
        (start, _) => start,
    };
    let is_healthy = plan::is_settled(members) && members.nodes.iter().all(plan::has_caught_up);
    let lacks_space = resize.growths.iter().any(Option::is_some);
    let wait = if !is_addition && !is_healthy {
        Some("waiting for all nodes to be healthy, and for moves to finish")
    } else {
        lacks_space.then_some("waiting for the volumes to grow")
    };
    let operation = Operation {
        name: name.clone(),
        kind,
        reason: resize.reason.clone(),
        expected,
    };
    if !sizing.submit(cluster, operation, start, wait) {
        return (start == Start::Now && is_healthy).then_some(resize.growths.as_slice());
    }
    // Each removal must start in a window of its own accord.
    let counts = size.spread(if is_addition { wanted } else { nodes - 1 });
    for (record, count) in size.groups.iter_mut().map(|group| &mut group.record).zip(counts) {
        record.step = (count != record.nodes).then(|| Step {
            nodes: count,
            operation: name.clone(),
            reason: resize.reason.clone(),
            since: now,
            abandoned: None,
        });
    }
    None
}
