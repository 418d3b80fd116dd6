//! Rebalancing. The nodes plan and execute; the operator decides when a plan may run, and reports its progress.
//!
//! - `settings`: `spec.rebalance` in the nodes' terms
//! - `hold`: cluster changes that take precedence over a plan
//! - `permit`: the period in which a plan may run
//! - `restored`: placement filters in a cluster that was restored from a backup
//! - `report`: the nodes' status in the terms of the custom resources
//! - `blocked`: the message of the `ShardsBlocked` condition
//! - `disk_forecast`: the `DiskFillsBeforeWindow` condition
//! - `records`: the `PliantRebalance` objects and their events

mod blocked;
mod disk_forecast;
mod hold;
mod permit;
mod records;
mod report;
pub mod restored;
#[cfg(test)]
mod samples;
pub mod settings;

use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{OperationKind, PendingOperation, PliantCluster, RebalanceSummary};
use pliantdb_core::admin::rebalance::{
    Move, MoveReason, MoveState, Phase, Plan, PlannerState, RebalanceStatus,
};
use pliantdb_core::admin::{ClusterStatus, Mode};

use super::execute::steps::Nodes;
use super::observe::fetch::Observed;
use super::plan;
use super::reconcile_result::ReconcileResult;
use super::sizing::Sizing;
use crate::nodes::{Address, NodeClient, NodeError};
use crate::runtime::context::Context;
use crate::runtime::intervals;
pub use blocked::describe as describe_blocked;
pub use disk_forecast::DiskForecast;
use permit::Action;

/// Why rebalancing and placement are unavailable.
const UNAVAILABLE: &str = "the nodes must be upgraded first; see the Degraded condition";

/// The result of one reconciliation of rebalancing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// For `status.rebalance`.
    pub summary: Option<RebalanceSummary>,
    /// The current plan, for `status.pendingOperations`.
    pub pending: Option<PendingOperation>,
    /// Whether the plan is running and may continue.
    pub is_running: bool,
    /// Why the windows cannot hold the plan, and the fix.
    pub window_too_short: Option<String>,
    pub disk_forecast: Option<DiskForecast>,
    /// When to reconcile again.
    pub requeue: Option<Duration>,
    /// What the status poller compares with the nodes. `None` after a failed request, so that the poller retries.
    pub digest: Option<Digest>,
}

/// The parts of the nodes' rebalancing status whose change needs a reconciliation. Sizes change with every write, so
/// they are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Digest {
    /// The nodes do not support rebalancing.
    Unsupported,
    /// The cluster is in one-leader mode.
    Inactive,
    /// The cluster is in quorum mode.
    Active {
        state: PlannerState,
        /// The id and phase of the current plan.
        plan: Option<(u64, Phase)>,
        /// The number of required moves.
        required: usize,
        /// The number of blocked shards.
        blocked: usize,
    },
}

impl Digest {
    fn of(cluster: &ClusterStatus, status: Option<&RebalanceStatus>) -> Self {
        match status {
            _ if !is_supported(cluster) => Self::Unsupported,
            _ if cluster.mode == Mode::OneLeader => Self::Inactive,
            None => Self::Unsupported,
            Some(status) => Self::Active {
                state: status.state,
                plan: status.plan.as_ref().map(|plan| (plan.id, plan.phase)),
                required: status.required_moves.len(),
                blocked: status.blocked.len(),
            },
        }
    }

    /// Reads the digest from a node that has just reported `cluster`.
    ///
    /// # Errors
    /// When the node does not respond.
    pub async fn poll(
        client: &NodeClient,
        node: &Address,
        cluster: &ClusterStatus,
    ) -> Result<Self, NodeError> {
        let status = match cluster.mode {
            Mode::Quorum => read(client, node, cluster).await?,
            Mode::OneLeader => None,
        };
        Ok(Self::of(cluster, status.as_ref()))
    }
}

/// Whether the cluster accepts rebalancing settings, permits and placement rules.
pub fn is_supported(cluster: &ClusterStatus) -> bool {
    cluster.apply_version >= pliantdb_core::MIN_APPLY_VERSION
}

/// Sends the settings and the permit, and records the plans. Returns `None` if the nodes' status is unknown.
///
/// This also runs while the rest of the reconciliation is paused or backs off, because a permit that was sent ahead
/// must be revoked then.
pub async fn reconcile(
    context: &Context,
    cluster: &PliantCluster,
    (observed, sizing): (&Observed, &Sizing),
    nodes: &Nodes,
    result: &ReconcileResult,
) -> Option<Report> {
    let members = plan::cluster_status(&observed.nodes).filter(|status| status.supervised)?;
    let (client, node) = (&nodes.client, nodes.coordinator(&observed.nodes).ok()?);
    let name = format!(
        "{}/{}",
        cluster.namespace().unwrap_or_default(),
        cluster.name_any()
    );
    let status = read(client, node, members).await;
    let status = status
        .inspect_err(|error| tracing::warn!(cluster = name, %error, "Cannot read the rebalancing status"));
    let (status, warnings) = status
        .ok()?
        .map(|mut status| {
            let warnings = std::mem::take(&mut status.warnings);
            (status, warnings)
        })
        .unzip();
    let warnings = warnings.unwrap_or_default();
    let mut report = Report {
        summary: (members.mode == Mode::Quorum).then(|| report::summary(cluster, status.as_ref(), &warnings)),
        digest: Some(Digest::of(members, status.as_ref())),
        ..Report::default()
    };
    let Some(status) = status else {
        return Some(report);
    };

    let now = Timestamp::now();
    let plan = status
        .plan
        .as_ref()
        .filter(|plan| !report::phase(plan).is_final());
    let scheduled = plan.map(|plan| {
        let hold = hold::reason(cluster, observed, members, result);
        let is_urgent = (sizing.urgent_node.as_ref())
            .is_some_and(|node| disk_forecast::frees_space(plan, node))
            || plan.moves.iter().any(|step| {
                step.reason == MoveReason::ShardSize && sizing.urgent_splits.contains(&step.database)
            });
        let scheduling = permit::schedule(cluster, plan, hold, now);
        (
            plan,
            if is_urgent {
                permit::hasten(cluster, plan, scheduling, hold, now)
            } else {
                scheduling
            },
        )
    });
    let scheduling = scheduled.as_ref().map(|(_, scheduling)| scheduling);
    // Recorded first, so that a plan is visible before it can start.
    if let Err(error) = records::sync(context, cluster, &status, &warnings, scheduling).await {
        tracing::warn!(cluster = name, %error, "Cannot record the rebalancing plans");
        report.digest = None;
    }
    if let Some((plan, scheduling)) = &scheduled {
        report.pending = Some(report::pending(cluster, plan, scheduling));
        report.is_running = plan.phase == Phase::Running && scheduling.period().is_some();
        report.window_too_short.clone_from(&scheduling.window_too_short);
        report.requeue = scheduling.next_change(now);
    }
    let action = scheduled
        .as_ref()
        .and_then(|(plan, scheduling)| Some((plan.id, scheduling.action(plan)?)));
    let is_moving = plan.is_some_and(is_active) || status.required_moves.iter().any(is_in_flight);
    let opens = permit::next_opening(cluster, scheduling, now).filter(|_| members.mode == Mode::Quorum);
    let is_withheld = scheduling.is_some_and(|scheduling| scheduling.period().is_none());
    report.disk_forecast = (sizing.filling.as_ref())
        .and_then(|filling| disk_forecast::forecast(cluster, filling, (plan, is_withheld), opens, now));
    if is_moving || action.is_some() {
        report.requeue = Some(intervals::REQUEUE_IN_PROGRESS);
    }
    if let Err(error) = send(client, node, cluster, &status, action).await {
        tracing::warn!(cluster = name, %error, "Cannot send the rebalancing settings or permit");
        if let Some(summary) = &mut report.summary {
            summary.message = format!("cannot send the settings or the permit; retrying: {error}");
        }
        report.digest = None;
    }
    Some(report)
}

/// Reports that nothing moves in a hibernated cluster, whose nodes cannot say so.
pub async fn suspend(context: &Context, cluster: &PliantCluster) -> Report {
    const MESSAGE: &str = "waiting: spec.hibernated is true";
    let recorded = records::suspend(context, cluster, MESSAGE).await;
    if let Err(error) = &recorded {
        tracing::warn!(cluster = cluster.name_any(), %error, "Cannot record the rebalancing plans");
    }
    let before = cluster.status.clone().unwrap_or_default();
    let plan = before
        .pending_operations
        .into_iter()
        .find(|operation| operation.kind == OperationKind::Rebalance);
    Report {
        summary: before.rebalance.map(|summary| RebalanceSummary {
            state: format!("{:?}", PlannerState::Waiting),
            message: MESSAGE.into(),
            required_moves: Vec::new(),
            ..summary
        }),
        pending: plan.map(|plan| PendingOperation {
            message: Some(MESSAGE.into()),
            next_window: None,
            ..plan
        }),
        requeue: recorded.is_err().then_some(intervals::REQUEUE_STUCK),
        ..Report::default()
    }
}

async fn read(
    client: &NodeClient,
    node: &Address,
    cluster: &ClusterStatus,
) -> Result<Option<RebalanceStatus>, NodeError> {
    if !is_supported(cluster) {
        return Ok(None);
    }
    let report = client.rebalance_status(node).await?;
    Ok((report.state != PlannerState::Unavailable).then_some(report))
}

/// The settings go first, so that no plan starts with the previous bandwidth.
async fn send(
    client: &NodeClient,
    node: &Address,
    cluster: &PliantCluster,
    status: &RebalanceStatus,
    action: Option<(u64, Action)>,
) -> Result<(), NodeError> {
    let desired = settings::read(&cluster.spec)
        .ok()
        .filter(|_| !cluster.spec.paused);
    if let Some(patch) = desired.and_then(|desired| settings::patch(desired, status.settings)) {
        client.set_rebalance_settings(node, &patch).await?;
    }
    match action {
        Some((plan, Action::Permit(permit))) => client.set_permit(node, plan, &permit).await,
        Some((plan, Action::Revoke)) => client.revoke_permit(node, plan).await,
        Some((plan, Action::Cancel)) => client.cancel_plan(node, plan).await,
        None => Ok(()),
    }
}

fn is_active(plan: &Plan) -> bool {
    plan.phase == Phase::Running || plan.moves.iter().any(is_in_flight)
}

fn is_in_flight(planned: &Move) -> bool {
    matches!(planned.state, MoveState::Copying | MoveState::Finishing)
}
