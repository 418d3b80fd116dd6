//! The controller of `PliantCluster`. `watches` triggers [`reconcile_once`], which runs these steps:
//!
//! 1. `observe`: reads the objects and the nodes' reports
//! 2. `validate`: converts the spec into typed values
//! 3. `plan`: chooses the next request to the nodes, in pure functions
//! 4. `execute`: runs the sub-reconcilers, which apply the objects from `build`, then restart a pod or send the request
//! 5. `status`: reports the `reconcile_result`; `requeue` then decides when to reconcile again
//!
//! `certificates`, `exposure`, `hibernation`, `rebalance`, `roles` and `sizing` each keep the decisions and writes of one feature together.

pub mod build;
pub mod certificates;
pub mod execute;
mod exposure;
mod hibernation;
pub mod observe;
pub mod plan;
pub mod rebalance;
pub mod reconcile_result;
mod requeue;
mod roles;
pub mod sizing;
pub mod status;
#[cfg(test)]
mod tests;
pub mod validate;
mod watches;

use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use pliant_crds::PliantCluster;

use self::execute::Outputs;
use self::execute::steps::Nodes;
use self::observe::fetch::Observed;
use self::observe::{fencing, platform, pods};
use self::plan::PlannerInput;
use self::plan::rollout::full_restart::FullRestart;
use self::reconcile_result::ReconcileResult;
use self::roles::RolePlan;
use self::sizing::Sizing;
use self::status::StatusParts;
use self::validate::{FieldError, ValidCluster, validate};
use crate::metrics::Outcome;
use crate::nodes::NodeReport;
use crate::runtime::apply::check_owner;
use crate::runtime::backoff::{ActiveBackoff, FailureKey};
use crate::runtime::context::Context;
use crate::runtime::credentials::AdminCredentials;
use crate::runtime::error::Error;
use crate::runtime::resources;

pub use requeue::record_failure;
pub use watches::run;

/// The read-only inputs of one reconciliation.
struct Reconciliation<'a> {
    context: &'a Context,
    cluster: &'a PliantCluster,
    observed: Observed,
    sizing: Sizing,
    credentials: AdminCredentials,
    /// `None` until the credentials exist.
    nodes: Option<Nodes>,
    /// The auxiliary objects' backoff when the reconciliation began.
    auxiliary_backoff: Option<ActiveBackoff>,
}

/// Why a reconciliation skips ahead to the status.
enum EarlyExit {
    Paused,
    BackingOff(ActiveBackoff),
    InvalidSpec(Vec<FieldError>),
    Failed(Error),
}

impl From<Error> for EarlyExit {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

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
    let Some(cluster) = resources::cluster_in(context, namespace, name).await? else {
        // Kubernetes garbage-collects the owned objects. The StatefulSet's retention policy decides about the PVCs.
        context.forget(namespace, name);
        return Ok((Action::await_change(), Outcome::Success));
    };
    let run = Reconciliation::observe(context, &cluster).await?;
    let mut outputs = Outputs::new(&cluster, &run.observed);
    let attempt = run.attempt(&mut outputs).await;

    // The rest also runs after an early exit, and sees the StatefulSets as they were written.
    let observed = run.observed.with_sets(outputs.sets);
    let run = Reconciliation { observed, ..run };
    let (result, interval, outcome) = run.record_attempt(attempt, outputs.label_error.as_ref());
    let rebalance = run.reconcile_rebalancing(&result).await;
    let parts = StatusParts {
        restore: outputs.restore.as_ref(),
        rebalance: rebalance.as_ref(),
        sizing: Some(&run.sizing),
    };
    let has_changed = run.update_status(&result, parts).await?;
    let requeue_after = run.requeue_after(
        &result,
        interval,
        has_changed,
        &outputs.budget,
        rebalance.as_ref(),
    );
    run.update_poller(rebalance);
    Ok((Action::requeue(requeue_after), outcome))
}

impl Reconciliation<'_> {
    /// Validates, plans and executes.
    async fn attempt(&self, outputs: &mut Outputs) -> Result<ReconcileResult, EarlyExit> {
        let Self { context, cluster, .. } = *self;
        let observed = &self.observed;
        self.check_paused()?;
        // These ignore the backoff and the spec's validity: clients find the leader through the labels, and evictions do
        // not wait for either.
        let labelled = self.label_pods().await;
        let updated = self.update_budget(&mut outputs.budget).await;
        outputs.label_error = labelled.and(updated).err();
        self.check_backoff()?;
        let valid = self.validate().await?;
        if cluster.spec.hibernated && self.may_hibernate() {
            return Ok(hibernation::enter(context, &valid, observed).await?);
        }
        let running = fencing::possibly_running(context, &valid, cluster.status.as_ref(), observed).await?;
        let now = Timestamp::now();
        let plan = plan::plan(&PlannerInput::new(cluster, &valid, observed, &running, now));
        Ok(self.execute(&valid, &plan, outputs, now).await?)
    }

    fn check_paused(&self) -> Result<(), EarlyExit> {
        // Finish recreating a StatefulSet even when paused, because orphaned pods would not be restarted.
        if self.cluster.spec.paused && !self.observed.sets.values().any(|set| set.is_being_recreated()) {
            return Err(EarlyExit::Paused);
        }
        Ok(())
    }

    fn may_hibernate(&self) -> bool {
        // Orphaned pods can be stopped only through their new StatefulSet.
        let has_orphans = self.observed.sets.values().any(|set| set.is_being_recreated());
        // The running nodes may have the only copy of their key.
        let is_member = |report: &NodeReport| matches!(report, NodeReport::Member(_));
        let is_running =
            self.observed.pods().any(pods::is_serving) || self.observed.nodes.values().any(is_member);
        let holds_key = self.observed.master_key.conflict.is_some() && is_running;
        !has_orphans && !holds_key
    }

    fn check_backoff(&self) -> Result<(), EarlyExit> {
        let backoff = self
            .context
            .failures
            .pending(&FailureKey::of(self.cluster), Instant::now());
        backoff.map_or(Ok(()), |backoff| Err(EarlyExit::BackingOff(backoff)))
    }

    /// Validates the spec, and checks that the cluster owns its StatefulSets.
    async fn validate(&self) -> Result<ValidCluster, EarlyExit> {
        let mut valid = validate(self.cluster, &self.context.settings).map_err(EarlyExit::InvalidSpec)?;
        valid.is_openshift = platform::is_openshift(self.context).await?;
        valid.full_restart = FullRestart::of(self.cluster, &self.observed.nodes);
        sizing::apply_to(&mut valid, &self.observed);
        RolePlan::choose(&mut valid, &self.observed);
        exposure::restrict(&mut valid, &self.observed);
        for live in self
            .observed
            .sets
            .values()
            .filter_map(|set| set.stateful_set.as_ref())
        {
            check_owner(&valid, "StatefulSet", &live.metadata)?;
        }
        Ok(valid)
    }
}
