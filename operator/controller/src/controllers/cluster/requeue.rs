//! Records failures for backoff, and decides when to reconcile again.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{PliantCluster, Roles};

use super::execute::Budget;
use super::observe::fetch::Observed;
use super::observe::{diagnosis, pods};
use super::reconcile_result::{Activity, Problem, ReconcileResult};
use super::{EarlyExit, Reconciliation, plan, rebalance};
use crate::maintenance::window_status;
use crate::metrics::Outcome;
use crate::nodes::NodeReport;
use crate::runtime::backoff::{ActiveBackoff, FailureKey, Failures};
use crate::runtime::error::Error;
use crate::runtime::intervals;

impl Reconciliation<'_> {
    /// Updates the backoffs. Returns the result to report, the requeue interval and the metric label.
    pub(super) fn record_attempt(
        &self,
        attempt: Result<ReconcileResult, EarlyExit>,
        label_error: Option<&Error>,
    ) -> (ReconcileResult, Duration, Outcome) {
        let Self { context, cluster, .. } = *self;
        let record_label_error =
            || label_error.map(|error| record_failure(&context.auxiliary_failures, cluster, error).retry_in);
        let result = match attempt {
            Ok(result) => result,
            Err(EarlyExit::InvalidSpec(errors)) => {
                record_label_error();
                ReconcileResult::invalid(errors)
            }
            Err(EarlyExit::Paused) => {
                let result = ReconcileResult::new(Activity::Paused);
                let interval = requeue_interval(&result, &self.observed);
                return (result, interval, Outcome::Success);
            }
            Err(EarlyExit::BackingOff(backoff)) => {
                let interval = shorter(backoff.retry_in, record_label_error());
                return (ReconcileResult::from(&backoff), interval, Outcome::Pause);
            }
            Err(EarlyExit::Failed(error)) => {
                let backoff = record_failure(&context.failures, cluster, &error);
                return (ReconcileResult::from(&backoff), backoff.retry_in, Outcome::Error);
            }
        };
        context
            .failures
            .forget(&cluster.namespace().unwrap_or_default(), &cluster.name_any());
        let auxiliary = context
            .auxiliary_failures
            .pending(&FailureKey::of(cluster), Instant::now());
        let count = |backoff: &Option<ActiveBackoff>| backoff.as_ref().map(|backoff| backoff.count);
        let outcome = if count(&auxiliary) > count(&self.auxiliary_backoff) {
            Outcome::Error
        } else {
            Outcome::Success
        };
        // An auxiliary failure whose backoff has already expired is retried soon.
        let expired =
            matches!(result.activity, Activity::Retrying(_)).then_some(intervals::REQUEUE_IN_PROGRESS);
        let retry_in = auxiliary.map(|backoff| backoff.retry_in).or(expired);
        let interval = shorter(requeue_interval(&result, &self.observed), retry_in);
        (result, interval, outcome)
    }

    /// Shortens `interval` for repairs, rebalancing and workers, and to zero after progress, when the next step may already be possible.
    pub(super) fn requeue_after(
        &self,
        result: &ReconcileResult,
        interval: Duration,
        has_changed: bool,
        budget: &Budget,
        rebalance: Option<&rebalance::Report>,
    ) -> Duration {
        if has_changed && result.is_in_progress() {
            return Duration::ZERO;
        }
        let has_roles =
            self.cluster.spec.roles == Roles::ServerWorker || self.observed.roles.has_deployments();
        let is_recovering = plan::cluster_status(&self.observed.nodes)
            .is_some_and(|status| !status.unhealthy().is_empty() || budget.is_closed == Some(true));
        let interval = shorter(interval, is_recovering.then_some(intervals::REQUEUE_IN_PROGRESS));
        // No watch reports when an unready pod's grace period or catch-up ends.
        let has_unready_pod = self.observed.pods().any(|pod| pods::unready_since(pod).is_some());
        let interval = shorter(interval, has_unready_pod.then_some(intervals::REQUEUE_STUCK));
        // No watch reports when a disk has free space again, or when a Secret changes.
        let has_full_disk = self.observed.nodes.values().any(NodeReport::has_full_disk);
        let interval = shorter(interval, has_full_disk.then_some(intervals::REQUEUE_STUCK));
        let interval = shorter(interval, self.sizing.requeue);
        let is_encrypted = self.cluster.spec.encryption.is_some();
        let interval = shorter(interval, is_encrypted.then_some(intervals::REQUEUE_ENCRYPTED));
        shorter(
            shorter(interval, has_roles.then_some(intervals::REQUEUE_ROLES)),
            rebalance.and_then(|report| report.requeue),
        )
    }
}

/// Records and logs a failure, and returns its backoff.
pub fn record_failure(failures: &Failures, cluster: &PliantCluster, error: &Error) -> ActiveBackoff {
    let now = Instant::now();
    let pending = failures.record(FailureKey::of(cluster), error.failure(), now, rand::random());
    let name = format!(
        "{}/{}",
        cluster.namespace().unwrap_or_default(),
        cluster.name_any()
    );
    tracing::warn!(cluster = name, failures = pending.count, retry_in = ?pending.retry_in, %error, "Reconciliation failed");
    pending
}

fn requeue_interval(result: &ReconcileResult, observed: &Observed) -> Duration {
    let is_resize_stuck = !observed.diagnosis.expansions.is_empty();
    if result.is_in_progress() || (observed.growing_pvc().is_some() && !is_resize_stuck) {
        return intervals::REQUEUE_IN_PROGRESS;
    }
    // A node without data stays unready until it is joined, so no watch reports when it starts to answer.
    let is_silent = |report| matches!(report, &NodeReport::Starting(_) | &NodeReport::Unreachable(_));
    // No watch reports the annotation that approves an upgrade.
    let is_stuck = matches!(
        result.problem,
        Some(Problem::RestoreFailed(_) | Problem::UpgradeRequired(_))
    );
    let idle = if is_stuck || diagnosis::has_suspects(observed) || observed.nodes.values().any(is_silent) {
        intervals::REQUEUE_STUCK
    } else {
        intervals::REQUEUE_IDLE
    };
    let Some(cluster_report) = &result.cluster else {
        return idle;
    };
    // No watch reports when a disk has free space again.
    let longest = if result.activity == Activity::Blocked
        || matches!(cluster_report.mode, plan::ModeState::PreflightFailed(_))
    {
        intervals::REQUEUE_STUCK
    } else {
        idle
    };
    // Requeue exactly when a maintenance window opens or closes.
    let now = Timestamp::now();
    let change = window_status::next_change(&cluster_report.windows, cluster_report.recheck_at, now);
    shorter(longest, change)
}

fn shorter(interval: Duration, other: Option<Duration>) -> Duration {
    other.map_or(interval, |other| other.min(interval))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_does_not_answer_is_asked_again() {
        let interval = |report: Option<NodeReport>| {
            let observed = Observed {
                nodes: report
                    .map(|report| ("shop-2".into(), report))
                    .into_iter()
                    .collect(),
                ..Observed::default()
            };
            requeue_interval(&ReconcileResult::new(Activity::Idle), &observed)
        };
        assert_eq!(interval(None), intervals::REQUEUE_IDLE);
        for report in [NodeReport::Starting, NodeReport::Unreachable] {
            assert_eq!(interval(Some(report(String::new()))), intervals::REQUEUE_STUCK);
        }
    }
}
