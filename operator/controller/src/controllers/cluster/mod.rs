//! The controller of `PliantCluster`. `watches` triggers [`reconcile_once`], which runs these steps:
//!
//! 1. `observe`: reads the objects and the nodes' reports
//! 2. `validate`: converts the spec into typed values
//! 3. `plan`: makes the decisions, in pure functions. Those that need the result of a write are called during execution.
//! 4. `execute`: applies the objects from `build`, then restarts a pod or sends a request to the nodes
//! 5. `status`: reports the `reconcile_result`; `requeue` then decides when to reconcile again
//!
//! `certificates`, `exposure`, `hibernation`, `rebalance` and `roles` each keep the decisions and writes of one feature together.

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

use self::execute::steps::Nodes;
use self::observe::fetch::Observed;
use self::observe::{fencing, platform, pods};
use self::plan::PlannerInput;
use self::plan::rollout::full_restart::FullRestart;
use self::roles::RolePlan;
use self::validate::{FieldError, ValidCluster, validate};
use crate::metrics::Outcome;
use crate::runtime::apply::check_owner;
use crate::runtime::backoff::{ActiveBackoff, FailureKey};
use crate::runtime::context::Context;
use crate::runtime::credentials::AdminCredentials;
use crate::runtime::error::Error;

pub use requeue::record_failure;
pub use watches::run;

/// The state that the stages of one reconciliation share.
struct Reconciliation<'a> {
    context: &'a Context,
    cluster: &'a PliantCluster,
    observed: Observed,
    credentials: AdminCredentials,
    /// `None` until the credentials exist.
    nodes: Option<Nodes>,
    /// A failure to label the pods or to update their budget, until it is recorded as an auxiliary failure.
    label_error: Option<Error>,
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
    let Some(cluster) = observe::read_cluster(context, namespace, name).await? else {
        // Kubernetes garbage-collects the owned objects. The StatefulSet's retention policy decides about the PVCs.
        context.forget(namespace, name);
        return Ok((Action::await_change(), Outcome::Success));
    };
    let mut run = Reconciliation::observe(context, &cluster).await?;
    let attempt = async {
        run.check_paused()?;
        // These ignore the backoff and the spec's validity: clients find the leader through the labels, and evictions do
        // not wait for either.
        run.label_error = run.label_pods().await.and(run.update_budget().await).err();
        run.check_backoff()?;
        let valid = run.validate().await?;
        if cluster.spec.hibernated && run.may_hibernate() {
            return Ok(hibernation::enter(context, &valid, &run.observed).await?);
        }
        let running =
            fencing::possibly_running(context, &valid, cluster.status.as_ref(), &run.observed).await?;
        let now = Timestamp::now();
        let plan = plan::plan(&PlannerInput::new(&cluster, &valid, &run.observed, &running, now));
        Ok(run.execute(&valid, plan, now).await?)
    }
    .await;

    // The rest also runs after an early exit.
    let (result, interval, outcome) = run.record_attempt(attempt);
    run.reconcile_rebalancing(&result).await;
    let has_changed = run.update_status(&result).await?;
    let requeue_after = run.requeue_after(&result, interval, has_changed);
    run.update_poller();
    Ok((Action::requeue(requeue_after), outcome))
}

impl Reconciliation<'_> {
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
        let holds_key =
            self.observed.master_key.conflict.is_some() && self.observed.pods().any(pods::is_serving);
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
