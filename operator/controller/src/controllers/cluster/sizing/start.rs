//! When a change of the size may start, from the windows, the exclusions and the owner's decisions.

use jiff::{SignedDuration, Timestamp};
use pliant_crds::{Approval, Decision, OperationKind, PliantCluster};
use pliant_maintenance::Maintenance;
use pliant_sizing::LEAD_SECONDS;

use crate::maintenance::decisions::Decisions;

/// When an operation would start without a decision.
#[derive(Clone, Copy)]
pub(super) enum Timing {
    /// From this time on, outside the exclusions.
    From(Timestamp),
    /// Shortly before a window that allows `Rebalance`.
    BeforeWindow,
    /// In such a window, if possible in one that is this long.
    InWindow(SignedDuration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Now,
    At(Timestamp),
    NoWindow,
    AwaitsApproval,
    Cancelled,
}

/// The exclusions, and whether the windows are valid too.
fn read(cluster: &PliantCluster) -> (Maintenance, bool) {
    let mut given = cluster.spec.maintenance.clone().unwrap_or_default();
    if let Ok(maintenance) = Maintenance::from_spec(&given) {
        return (maintenance, true);
    }
    given.windows.clear();
    (Maintenance::from_spec(&given).unwrap_or_default(), false)
}

pub(super) fn is_manual(cluster: &PliantCluster) -> bool {
    let rebalance = cluster.spec.rebalance.as_ref();
    rebalance.is_some_and(|spec| spec.approval == Approval::Manual)
}

/// The first time from `from` on that is in no exclusion.
pub(super) fn after_exclusions(cluster: &PliantCluster, from: Timestamp) -> Timestamp {
    let opens = read(cluster).0.outside_exclusions(from).opens;
    opens.map_or(from, |opens| opens.max(from))
}

/// The seconds until data may move, and until it may again after that.
pub(super) fn windows(cluster: &PliantCluster, now: Timestamp) -> [Option<u64>; 2] {
    let (maintenance, is_valid) = read(cluster);
    let wait = |at: Timestamp| u64::try_from(at.duration_since(now).as_secs()).unwrap_or(0);
    if maintenance.windows().is_empty() {
        return [is_valid.then(|| wait(after_exclusions(cluster, now))); 2];
    }
    let mut openings = maintenance.openings(Some(OperationKind::Rebalance), now);
    let next = openings.next();
    let following = match &next {
        Some(next) if next.closes.is_none() => Some(next.clone()),
        _ => openings.next(),
    };
    [next, following].map(|opening| Some(opening?.opens.map_or(0, wait)))
}

const REMOVAL: &str = OperationKind::REMOVAL_PREFIX;

/// A removal that is cancelled or deferred holds all others.
pub(super) fn decision(cluster: &PliantCluster, operation: &str) -> Option<Decision> {
    let decisions = Decisions::of(cluster);
    let of_others = || decisions.find(REMOVAL).filter(|_| operation.starts_with(REMOVAL));
    decisions.find(operation).or_else(of_others)
}

/// Whether the owner has asked for an immediate start.
pub(super) fn is_approved(cluster: &PliantCluster, operation: &str) -> bool {
    decision(cluster, operation).is_some_and(|it| !it.cancelled && it.not_before.is_none() && !it.in_window)
}

pub(super) fn start(
    cluster: &PliantCluster,
    operation: &str,
    timing: Timing,
    needs_approval: bool,
    now: Timestamp,
) -> Start {
    let decision = decision(cluster, operation);
    let deferred = decision
        .as_ref()
        .and_then(|decision| Some(decision.not_before.as_ref()?.0));
    let in_window = decision.as_ref().is_some_and(|decision| decision.in_window);
    match decision {
        Some(decision) if decision.cancelled => return Start::Cancelled,
        _ if is_approved(cluster, operation) => return Start::Now,
        _ if needs_approval && !in_window => return Start::AwaitsApproval,
        _ => {}
    }
    let ((maintenance, is_valid), from) = (read(cluster), deferred.map_or(now, |deferred| deferred.max(now)));
    let window = |expected| maintenance.earliest_start(OperationKind::Rebalance, expected, from);
    let earliest = match timing {
        Timing::From(due) => Some(due),
        _ if is_valid && maintenance.windows().is_empty() => Some(from),
        Timing::BeforeWindow => window(SignedDuration::ZERO).and_then(|opens| {
            opens
                .checked_sub(SignedDuration::from_secs(LEAD_SECONDS as i64))
                .ok()
        }),
        Timing::InWindow(expected) => window(expected).or_else(|| window(SignedDuration::ZERO)),
    };
    match earliest.map(|earliest| after_exclusions(cluster, earliest.max(from))) {
        Some(at) if at <= now => Start::Now,
        Some(at) => Start::At(at),
        None => Start::NoWindow,
    }
}
