//! The sub-reconcilers, which make the writes of a reconciliation. `execute` lists them in order.
//!
//! Each reads the observation, and returns a report. `reports` combines those into the result.

mod action;
mod auxiliary;
mod disruption_budget;
mod dry_run;
mod labels;
mod pvcs;
mod quota;
mod rebalancing;
mod reports;
pub mod restart;
mod stateful_sets;
pub mod steps;
mod token;
pub mod zones;

use std::collections::BTreeMap;

use jiff::Timestamp;
use pliant_crds::{PliantCluster, RestoreStatus};

use self::action::ActionReport;
use self::reports::Reports;
use super::observe::fetch::{NodeSet, Observed};
use super::plan::{self, ModeState, Plan};
use super::reconcile_result::{Activity, ReconcileResult};
use super::validate::ValidCluster;
use super::{Reconciliation, certificates, hibernation, sizing};
use crate::controllers::restore::{databases, seed};
use crate::runtime::error::Error;

pub(super) use disruption_budget::Budget;

/// The outputs that must outlive a failure or an early exit, because the status or the requeue depends on them. A
/// sub-reconciler gets only the field that it updates.
pub(super) struct Outputs {
    pub budget: Budget,
    /// A failure to label the pods or to update their budget, until it is recorded as an auxiliary failure.
    pub label_error: Option<Error>,
    /// The next `status.restore`.
    pub restore: Option<RestoreStatus>,
    /// The observed StatefulSets, PVCs and release records, with the writes made so far.
    pub sets: BTreeMap<String, NodeSet>,
}

impl Outputs {
    pub fn new(cluster: &PliantCluster, observed: &Observed) -> Self {
        Self {
            budget: Budget::new(observed),
            label_error: None,
            restore: cluster.restore().cloned(),
            sets: observed.sets.clone(),
        }
    }
}

impl Reconciliation<'_> {
    /// Applies the cluster's objects, and takes at most one action: a pod restart or a request to the nodes.
    pub(super) async fn execute(
        &self,
        valid: &ValidCluster,
        plan: &Plan,
        outputs: &mut Outputs,
        now: Timestamp,
    ) -> Result<ReconcileResult, Error> {
        let Self { context, cluster, .. } = *self;
        let (observed, credentials) = (&self.observed, &self.credentials);
        let (label_error, budget) = (outputs.label_error.take(), &mut outputs.budget);
        let (restore, sets) = (&mut outputs.restore, &mut outputs.sets);

        let auxiliary = auxiliary::reconcile(context, cluster, valid, observed, budget, label_error).await?;
        token::ensure(context, valid, credentials.admin.as_ref()).await?;
        let certificates =
            certificates::ensure(context, valid, credentials.certificate.as_ref(), now).await?;
        if let Some(restoring) = seed::reconcile(context, cluster, valid, observed, restore).await? {
            return Ok(restoring);
        }
        if let Some(starting) = hibernation::leave(context, valid, observed, sets, now).await? {
            return Ok(starting);
        }
        let mut stateful_sets =
            stateful_sets::reconcile(context, cluster, valid, observed, sets, now).await?;
        sizing::finish(context, cluster, &self.sizing).await?;
        stateful_sets
            .operations
            .started
            .extend_from_slice(&self.sizing.started);

        // The observed revision of a StatefulSet that has just changed is stale, and would select the wrong pod.
        let applied = observed.with_sets(sets.clone());
        let restart = restart::choose(context, valid, &applied, now).await?;
        let action = self.act(plan, &restart.next, budget).await?;
        pvcs::annotate(context, valid, &applied, restore.as_ref()).await;
        stateful_sets::release_volumes(context, &applied).await?;
        stateful_sets::prune(context, valid, &applied).await?;
        let restoring = self.restore_databases(&action, restore.as_mut()).await?;

        let reports = Reports {
            auxiliary,
            certificates,
            stateful_sets,
            restart,
            action,
            restoring,
        };
        Ok(reports.into_result(cluster, valid, plan, now))
    }

    /// Continues an unfinished restore, if there is one.
    async fn restore_databases(
        &self,
        action: &ActionReport,
        restore: Option<&mut RestoreStatus>,
    ) -> Result<Option<ReconcileResult>, Error> {
        let Some(restore) = restore.filter(|restore| restore.is_unfinished()) else {
            return Ok(None);
        };
        let members = plan::cluster_status(&self.observed.nodes).map_or(0, |status| {
            status
                .nodes
                .iter()
                .filter(|node| plan::is_reachable(node))
                .count()
        });
        let is_formed = action.activity == Activity::Idle
            && action.mode == ModeState::Reached
            && i32::try_from(members) == Ok(self.observed.desired_nodes(self.cluster));
        let restoring = databases::reconcile(self.context, self.cluster, is_formed, restore).await?;
        Ok(Some(restoring))
    }
}
