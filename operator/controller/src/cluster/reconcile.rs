//! One reconciliation: fetch, validate, build, apply and update the status.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use pliant_crds::{PliantCluster, PliantClusterStatus};
use serde_json::json;

use super::apply::{apply, check_owner};
use super::certificates::{self, Obstacle};
use super::context::Context;
use super::credentials::AdminCredentials;
use super::error::{Error, FailureKind, is_not_found, is_unknown_field};
use super::failures::{ActiveBackoff, FailureKey, Failures};
use super::fetch::{Observed, fetch};
use super::intervals;
use super::planner::{self, PlannerInput};
use super::poller::PollTarget;
use super::reconcile_result::{Activity, ClusterReport, Problem, ReconcileResult};
use super::schedule::Operations;
use super::status::{status, without_rebalancing};
use super::steps::Nodes;
use super::validate::{ValidCluster, validate};
use super::{
    build, diagnosis, dry_run, events, eviction, executor, fencing, members, names, platform, pvcs,
    rebalance, rollout, stateful_sets, token, topology, windows,
};
use crate::metrics::{Outcome, Verb};


/// Reconciles one cluster, after waiting for a free slot in FIFO order.
///
/// # Errors
/// If the cluster cannot be read or its status cannot be written; the controller retries with backoff. Any other
/// failure is reported in the status and has its own backoff.
pub async fn reconcile(cluster: Arc<PliantCluster>, context: Arc<Context>) -> Result<Action, Error> {
    // The semaphore is closed at shutdown, which leaves queued clusters to the next leader.
    let Ok(_slot) = context.reconcile_slots.acquire().await else {
        return Ok(Action::await_change());
    };
    let started = Instant::now();
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    // Boxed, so that queued reconciliations do not already hold the memory of this large future.
    let result = Box::pin(reconcile_once(&context, &namespace, &name)).await;
    let outcome = result.as_ref().map_or(Outcome::Error, |(_, outcome)| *outcome);
    context.metrics.record_reconcile(outcome, started.elapsed());
    result.map(|(action, _)| action)
}

async fn reconcile_once(context: &Context, namespace: &str, name: &str) -> Result<(Action, Outcome), Error> {
    // The cached object may be older than the last status update.
    let clusters = context.api::<PliantCluster>(namespace);
    let cluster = clusters
        .get_opt(name)
        .await
        .map_err(Error::api(format!("read the PliantCluster {name}")))?;
    let Some(cluster) = cluster.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) else {
        // Kubernetes garbage-collects the owned objects. The StatefulSet's retention policy decides about the PVCs.
        context.forget(namespace, name);
        return Ok((Action::await_change(), Outcome::Success));
    };
    let (mut observed, credentials) = tokio::try_join!(
        fetch(context, &cluster),
        AdminCredentials::read(context, &cluster)
    )?;
    observed.diagnosis = diagnosis::diagnose(context, namespace, &observed, Timestamp::now()).await;
    let nodes = Nodes::find(context, &cluster, observed.pods(), &credentials);
    if let Some(nodes) = &nodes {
        let cluster_id = cluster
            .status
            .as_ref()
            .and_then(|status| status.cluster.as_deref());
        observed.nodes = nodes.reports(cluster_id).await;
    }
    let (result, requeue_after, outcome) =
        attempt(context, &cluster, &mut observed, &credentials, nodes.as_ref()).await;
    if let Some(nodes) = &nodes {
        observed.rebalance = reconcile_rebalancing(context, &cluster, &observed, nodes, &result).await;
    }
    let requeue = observed.rebalance.as_ref().and_then(|report| report.requeue);
    let requeue_after = requeue.map_or(requeue_after, |requeue| requeue.min(requeue_after));
    let has_changed = update_status(context, &cluster, &observed, &result).await?;
    update_poller(context, &cluster, &observed, nodes);
    // After progress, the next step may be possible immediately.
    let requeue_after = if has_changed && result.is_in_progress() {
        Duration::ZERO
    } else {
        requeue_after
    };
    Ok((Action::requeue(requeue_after), outcome))
}

/// Reconciles topology and rebalancing. Their failures do not delay anything else: the status poller retries them.
async fn reconcile_rebalancing(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: &Nodes,
    result: &ReconcileResult,
) -> Option<rebalance::Report> {
    let topology = if cluster.spec.paused {
        Ok(())
    } else {
        topology::reconcile(context, cluster, observed, nodes).await
    };
    let mut report = rebalance::reconcile(context, cluster, observed, nodes, result).await?;
    if let Err(error) = topology {
        tracing::warn!(cluster = cluster.name_any(), %error, "Cannot set the topology; retrying");
        report.digest = None;
    }
    Some(report)
}

/// Registers the cluster with the status poller, or unregisters it if no node responded.
fn update_poller(context: &Context, cluster: &PliantCluster, observed: &Observed, nodes: Option<Nodes>) {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let before = cluster.status.clone().unwrap_or_default();
    match (nodes, planner::cluster_status(&observed.nodes)) {
        (Some(nodes), Some(_)) => context.poller.register(
            &namespace,
            &name,
            PollTarget {
                client: nodes.client,
                nodes: nodes.addresses.into_values().collect(),
                desired: cluster.spec.mode,
                reported: members::MembershipStatus::next(&observed.nodes, cluster.spec.mode, &before),
                rebalance: observed
                    .rebalance
                    .as_ref()
                    .and_then(|report| report.digest.clone()),
            },
        ),
        _ => context.poller.forget(&namespace, &name),
    }
}

/// Converges the cluster unless it is paused or in backoff. Returns the result, the requeue interval and the metric
/// label.
async fn attempt(
    context: &Context,
    cluster: &PliantCluster,
    observed: &mut Observed,
    credentials: &AdminCredentials,
    nodes: Option<&Nodes>,
) -> (ReconcileResult, Duration, Outcome) {
    // Finish recreating a StatefulSet even when paused, because orphaned pods would not be restarted.
    if cluster.spec.paused && !observed.sets.values().any(|set| set.is_being_recreated()) {
        let result = ReconcileResult::new(Activity::Paused);
        let requeue_after = requeue_interval(&result, observed);
        return (result, requeue_after, Outcome::Success);
    }
    // Labels come first and ignore the backoff, because clients find the leader through them.
    let labelled = match planner::cluster_status(&observed.nodes) {
        Some(status) => executor::label_pods(context, observed, status).await,
        None => Ok(()),
    };
    let key = FailureKey::of(cluster);
    if let Some(pending) = context.failures.pending(&key, Instant::now()) {
        let labels = labelled.map_err(|error| record_failure(&context.auxiliary_failures, cluster, &error));
        let requeue_after = labels.map_or_else(
            |labels| labels.retry_in.min(pending.retry_in),
            |()| pending.retry_in,
        );
        return (ReconcileResult::from(&pending), requeue_after, Outcome::Pause);
    }
    let auxiliary_before = context.auxiliary_failures.pending(&key, Instant::now());
    match converge(context, cluster, observed, credentials, nodes, labelled).await {
        Ok(result) => {
            context
                .failures
                .forget(&cluster.namespace().unwrap_or_default(), &cluster.name_any());
            let auxiliary = context.auxiliary_failures.pending(&key, Instant::now());
            let count = |pending: &Option<ActiveBackoff>| pending.as_ref().map(|pending| pending.count);
            let outcome = if count(&auxiliary) > count(&auxiliary_before) {
                Outcome::Error
            } else {
                Outcome::Success
            };
            let requeue_after = match (requeue_interval(&result, observed), auxiliary) {
                (requeue_after, Some(auxiliary)) => requeue_after.min(auxiliary.retry_in),
                // The backoff has already expired.
                (requeue_after, None) if matches!(result.activity, Activity::Retrying(_)) => {
                    requeue_after.min(intervals::REQUEUE_IN_PROGRESS)
                }
                (requeue_after, None) => requeue_after,
            };
            (result, requeue_after, outcome)
        }
        Err(error) => {
            let pending = record_failure(&context.failures, cluster, &error);
            (ReconcileResult::from(&pending), pending.retry_in, Outcome::Error)
        }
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
    let idle = if diagnosis::has_suspects(observed) {
        intervals::REQUEUE_STUCK
    } else {
        intervals::REQUEUE_IDLE
    };
    let Some(cluster_report) = &result.cluster else {
        return idle;
    };
    // No watch reports when a disk has free space again.
    let longest = if result.activity == Activity::Blocked
        || matches!(cluster_report.mode, planner::ModeState::PreflightFailed(_))
    {
        intervals::REQUEUE_STUCK
    } else {
        idle
    };
    // Requeue exactly when a maintenance window opens or closes.
    let now = Timestamp::now();
    let change = windows::next_change(&cluster_report.windows, cluster_report.recheck_at, now);
    change.map_or(longest, |change| change.min(longest))
}

/// Applies the cluster's objects and executes the next step.
async fn converge(
    context: &Context,
    cluster: &PliantCluster,
    observed: &mut Observed,
    credentials: &AdminCredentials,
    nodes: Option<&Nodes>,
    labelled: Result<(), Error>,
) -> Result<ReconcileResult, Error> {
    let mut valid = match validate(cluster, &context.settings) {
        Ok(valid) => valid,
        Err(errors) => {
            // Schedule a retry, because the leader Service must work even with an invalid spec.
            if let Err(error) = labelled {
                record_failure(&context.auxiliary_failures, cluster, &error);
            }
            return Ok(ReconcileResult::invalid(errors));
        }
    };
    valid.is_openshift = platform::is_openshift(context).await?;
    for live in observed.sets.values().filter_map(|set| set.stateful_set.as_ref()) {
        check_owner(&valid, "StatefulSet", &live.metadata)?;
    }
    let auxiliary = reconcile_auxiliary(context, cluster, &valid, observed, labelled).await?;
    token::ensure(context, &valid, credentials.admin.as_ref()).await?;
    let now = Timestamp::now();
    let issued = certificates::ensure(context, &valid, credentials.certificate.as_ref(), now).await?;

    let before = cluster.status.clone().unwrap_or_default();
    let mode = members::MembershipStatus::next(&observed.nodes, cluster.spec.mode, &before).mode;
    let running = fencing::possibly_running(context, &valid, &before, observed).await?;
    let plan = planner::plan(&PlannerInput {
        desired: &valid,
        cluster_id: before.cluster.as_deref(),
        nodes: &observed.nodes,
        volumes: &observed.volumes,
        running: &running,
        last_promotion: before.promotion.as_ref(),
        mode_changes: mode.map_or(0, |mode| mode.changes),
        now,
    });
    let mut operations = Operations::default();
    operations.pending.extend(issued.pending);
    operations.pending.extend(plan.pending.clone());
    let stateful_set_problem =
        stateful_sets::reconcile(context, cluster, &valid, observed, &mut operations, now).await?;
    let cluster_status = planner::cluster_status(&observed.nodes);
    let (restart, refusal) = next_restart(context, &valid, observed, &mut operations, now).await?;
    let stateful_set_problem = stateful_set_problem.or(refusal);
    let mut execution =
        executor::execute(context, cluster, observed, nodes, &plan, restart, &mut operations).await?;
    match issued.obstacle {
        Some(Obstacle::Wait(message)) => execution.activity = Activity::Changing(message),
        Some(Obstacle::Problem(message)) => execution.problem = Some(Problem::NoCertificate(message)),
        None => {}
    }
    // No watch reports when the name is free, or when admission accepts the pod.
    if matches!(
        stateful_set_problem,
        Some(Problem::NameTaken(_) | Problem::Refused(_))
    ) && matches!(execution.activity, Activity::Idle | Activity::UpdateHeld)
    {
        execution.activity = Activity::Blocked;
    }
    let mut auxiliary_problem = None;
    if let Some(auxiliary) = auxiliary {
        auxiliary_problem = auxiliary.problem;
        if matches!(execution.activity, Activity::Idle | Activity::UpdateHeld) {
            execution.activity = auxiliary.activity;
        }
    }
    pvcs::protect(context, &valid, observed).await;
    if let Some(status) = cluster_status {
        stateful_sets::release_volumes(context, observed, status).await?;
    }
    stateful_sets::prune(context, &valid, observed).await?;
    let window_errors = Some(&valid.window_errors).filter(|errors| !errors.is_empty());
    let mode = match (&execution.problem, &plan.next) {
        (Some(Problem::ChangeRefused(message)), planner::Next::Do(planner::Step::Mode(_))) => {
            planner::ModeState::PreflightFailed(vec![message.clone()])
        }
        _ => plan.mode,
    };
    Ok(ReconcileResult {
        activity: execution.activity,
        problem: execution
            .problem
            .or(stateful_set_problem)
            .or(auxiliary_problem)
            .or(window_errors.cloned().map(Problem::InvalidSpec)),
        cluster: Some(ClusterReport {
            mode,
            promotion: execution.promotion,
            windows: windows::report(
                &valid.schedule,
                &operations.pending,
                &operations.started,
                &before,
                now,
            ),
            has_windows: valid.schedule.has_windows(),
            recheck_at: issued.recheck_at,
        }),
    })
}

/// The next step of a rolling restart or an eviction. If admission would refuse a pod's replacement, keeps the pod and
/// returns the problem.
pub async fn next_restart<'a>(
    context: &Context,
    valid: &ValidCluster,
    observed: &'a Observed,
    operations: &mut Operations,
    now: Timestamp,
) -> Result<(rollout::Next<'a>, Option<Problem>), Error> {
    let cluster_status = planner::cluster_status(&observed.nodes);
    let next = rollout::next(&observed.sets, cluster_status, &valid.schedule, operations, now);
    if let Some(successor) = eviction::successor(observed) {
        return Ok((rollout::Next::TransferLeadership(successor), None));
    }
    if let rollout::Next::Restart(pod) = next
        && let Some(refusal) = dry_run::check_restart(context, valid, observed, pod).await?
    {
        return Ok((rollout::Next::Nothing, Some(Problem::Refused(refusal))));
    }
    Ok((next, None))
}

/// Reconciles the auxiliary objects, with their own backoff, and returns their failure as a result to report. A
/// refusal, such as a Service quota, never blocks creating the nodes. Once nodes exist, no failure here blocks their
/// reconciliation.
async fn reconcile_auxiliary(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    observed: &Observed,
    labelled: Result<(), Error>,
) -> Result<Option<ReconcileResult>, Error> {
    let failures = &context.auxiliary_failures;
    let pending = failures.pending(&FailureKey::of(cluster), Instant::now());
    if let (Ok(()), Some(pending)) = (&labelled, pending) {
        return Ok(Some(ReconcileResult::from(&pending)));
    }
    let mut errors: Vec<Error> = labelled.err().into_iter().collect();
    errors.extend(apply_auxiliary(context, valid, observed).await);
    // Report errors that need human intervention first.
    errors.sort_by_key(|error| match error.failure().kind {
        FailureKind::Refused | FailureKind::NameTaken => 0,
        FailureKind::Transient => 1,
        FailureKind::Waiting => 2,
    });
    let mut sets = observed.sets.values();
    let has_nodes = sets.any(|set| set.stateful_set.is_some() || set.is_being_recreated());
    let is_no_refusal = |error: &Error| error.failure().kind != FailureKind::Refused;
    if !has_nodes && let Some(at) = errors.iter().position(is_no_refusal) {
        return Err(errors.swap_remove(at));
    }
    let Some(error) = errors.first() else {
        failures.forget(&valid.namespace, &valid.name);
        return Ok(None);
    };
    Ok(Some(match error.failure().kind {
        // A watch reports when the deletion finishes.
        FailureKind::Waiting => ReconcileResult::new(Activity::Waiting(error.to_string())),
        _ => ReconcileResult::from(&record_failure(failures, cluster, error)),
    }))
}

/// Applies all auxiliary objects, even if some fail, and returns the errors.
async fn apply_auxiliary(context: &Context, valid: &ValidCluster, observed: &Observed) -> Vec<Error> {
    let (inventory, objects) = (
        &observed.inventory,
        build::auxiliary_objects(valid, &observed.services),
    );
    let (account, budget) = (&objects.service_account, &objects.pod_disruption_budget);
    let services = objects.services.iter();
    let services = services.map(|service| apply(context, valid, inventory.get(service), service));
    let (account, budget, services) = tokio::join!(
        apply(context, valid, inventory.get(account), account),
        apply(context, valid, inventory.get(budget), budget),
        join_all(services)
    );
    let services = services.into_iter().map(|applied| applied.map(drop));
    let applied = [account.map(drop), budget.map(drop)].into_iter().chain(services);
    applied.filter_map(Result::err).collect()
}

/// Writes the status if it has changed, and publishes events. Returns whether anything other than rebalancing changed.
async fn update_status(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    result: &ReconcileResult,
) -> Result<bool, Error> {
    let endpoint = build::endpoint(cluster, &context.settings.cluster_domain);
    let now = status(cluster, observed, result, endpoint, Timestamp::now());
    if cluster.status.as_ref() == Some(&now) {
        return Ok(false);
    }
    let before = cluster.status.clone().unwrap_or_default();
    // The progress of a move changes all the time, and must not cause an immediate reconciliation.
    let reduced = without_rebalancing(&now);
    let has_changed = reduced != without_rebalancing(&before);
    let mut written = write_status(context, cluster, &now).await;
    // The installed CRD may predate rebalancing.
    if written.as_ref().is_err_and(is_unknown_field) {
        written = write_status(context, cluster, &reduced).await;
    }
    match written {
        Ok(()) => events::publish_changes(context, cluster, &before, &now).await,
        // The cluster was just deleted.
        Err(error) if is_not_found(&error) => {}
        Err(error) => return Err(Error::api(format!("update the status of {}", cluster.name_any()))(error)),
    }
    Ok(has_changed)
}

async fn write_status(
    context: &Context,
    cluster: &PliantCluster,
    status: &PliantClusterStatus,
) -> kube::Result<()> {
    let api = context.api::<PliantCluster>(&cluster.namespace().unwrap_or_default());
    let name = cluster.name_any();
    let patch = Patch::Apply(json!({
        "apiVersion": "pliantdb.dev/v1alpha1",
        "kind": "PliantCluster",
        "metadata": {"name": name, "uid": cluster.metadata.uid},
        "status": status,
    }));
    context.metrics.record_write(Verb::Patch, "PliantCluster");
    let params = PatchParams::apply(names::FIELD_MANAGER).force();
    api.patch_status(&name, &params, &patch).await.map(drop)
}
