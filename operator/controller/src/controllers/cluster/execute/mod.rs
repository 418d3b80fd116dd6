//! The writes of a reconciliation: the cluster's objects, then at most one pod restart or request to the nodes.

mod auxiliary;
mod disruption_budget;
mod dry_run;
mod pvcs;
mod quota;
mod stateful_sets;
pub mod steps;
mod token;
pub mod zones;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use pliant_crds::{PliantCluster, PromotionPhase};
use serde_json::json;

use super::observe::fetch::Observed;
use super::observe::pods;
use super::plan::{self, ModeState, Next, Plan, Step, eviction, rollout};
use super::reconcile_result::{Activity, ClusterReport, Problem, ReconcileResult};
use super::status::members;
use super::validate::ValidCluster;
use super::{Reconciliation, certificates, hibernation, rebalance};
use crate::controllers::restore::{databases, seed};
use crate::maintenance::window_permits::Operations;
use crate::maintenance::window_status;
use crate::metrics::Verb;
use crate::nodes::NodeError;
use crate::runtime::apply::with_preconditions;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_conflict, is_not_found, is_replaced};
use crate::runtime::events;

impl Reconciliation<'_> {
    /// Applies the cluster's objects, and takes the plan's next action.
    pub(super) async fn execute(
        &mut self,
        valid: &ValidCluster,
        mut plan: Plan,
        now: Timestamp,
    ) -> Result<ReconcileResult, Error> {
        let Self { context, cluster, .. } = *self;
        let label_error = self.label_error.take();
        let auxiliary = auxiliary::reconcile(context, cluster, valid, &self.observed, label_error).await?;
        token::ensure(context, valid, self.credentials.admin.as_ref()).await?;
        let issued = certificates::ensure(context, valid, self.credentials.certificate.as_ref(), now).await?;
        let mut restore = self.observed.restore.clone();
        let seeding = seed::reconcile(context, cluster, valid, &self.observed, &mut restore).await;
        self.observed.restore = restore;
        if let Some(restoring) = seeding? {
            return Ok(restoring);
        }
        if let Some(starting) = hibernation::leave(context, valid, &mut self.observed, now).await? {
            return Ok(starting);
        }
        let mut operations = Operations::default();
        operations.pending.extend(issued.pending);
        operations.pending.extend(plan.pending.take());
        // Each StatefulSet is decided while it is applied: its template depends on a dry run, and its volume size on
        // whether the API server accepts the PVCs' expansion.
        let has_key_conflict = self.observed.master_key.conflict.is_some();
        let set_problem = if has_key_conflict {
            // A new node would encrypt its volume with the wrong key.
            None
        } else {
            stateful_sets::reconcile(context, cluster, valid, &mut self.observed, &mut operations, now)
                .await?
        };

        // A restart can be planned only now. If a StatefulSet has just changed, its observed revision is stale, and
        // would select the wrong pod.
        let (restart, refusal) = next_restart(context, valid, &self.observed, &mut operations, now).await?;
        plan.add_restart(restart.clone());
        let mut result = self.act(&mut plan, &mut operations).await?;
        // New node labels may be what the refused change needs, and they take effect only with a restart.
        if matches!(
            (&result.problem, &restart),
            (Some(Problem::ChangeRefused(_)), Next::Restart(_) | Next::Do(_))
        ) {
            plan.next = restart;
            result.activity = self.act(&mut plan, &mut operations).await?.activity;
        }

        if has_key_conflict && matches!(result.activity, Activity::Idle | Activity::Changing(_)) {
            result.activity = Activity::Blocked;
        }

        pvcs::annotate(context, valid, &self.observed).await;
        if let Some(status) = plan::cluster_status(&self.observed.nodes) {
            stateful_sets::release_volumes(context, &self.observed, status).await?;
        }
        stateful_sets::prune(context, valid, &self.observed).await?;

        self.restore_databases(&plan, &mut result).await?;
        result.add_problems(
            issued.obstacle,
            set_problem.or(refusal),
            auxiliary,
            &valid.nonfatal_errors,
        );
        if let (Activity::Idle | Activity::UpdateHeld, Some(step)) =
            (&result.activity, &valid.role_plan.progress)
        {
            result.activity = Activity::Changing(step.clone());
        }
        let before = cluster.status.clone().unwrap_or_default();
        result.cluster = Some(ClusterReport {
            mode: plan.mode,
            promotion: plan.promotion,
            windows: window_status::report(
                &valid.schedule,
                &operations.pending,
                &operations.started,
                &before,
                now,
            ),
            has_windows: valid.schedule.has_windows(),
            recheck_at: issued.recheck_at,
        });
        Ok(result)
    }

    /// Continues an unfinished restore. The result reports it unless the cluster itself is changing.
    async fn restore_databases(&mut self, plan: &Plan, result: &mut ReconcileResult) -> Result<(), Error> {
        let Some(restore) = self
            .observed
            .restore
            .as_mut()
            .filter(|restore| restore.is_unfinished())
        else {
            return Ok(());
        };
        let is_idle = matches!(result.activity, Activity::Idle | Activity::UpdateHeld);
        let members = plan::cluster_status(&self.observed.nodes).map_or(0, |status| {
            status
                .nodes
                .iter()
                .filter(|node| plan::is_reachable(node))
                .count()
        });
        let is_formed = is_idle
            && plan.mode == ModeState::Reached
            && i32::try_from(members) == Ok(self.cluster.spec.total_nodes());
        let restoring = databases::reconcile(self.context, self.cluster, is_formed, restore).await?;
        if is_idle {
            result.activity = restoring.activity;
        }
        result.problem = result.problem.take().or(restoring.problem);
        Ok(())
    }

    async fn act(&mut self, plan: &mut Plan, operations: &mut Operations) -> Result<ReconcileResult, Error> {
        let needs_all_nodes = match &plan.next {
            Next::Restart(pod) => pods::is_ready(pod),
            Next::Do(Step::Mode(_)) => plan.starts.is_some(),
            _ => false,
        };
        if needs_all_nodes && let Some(pod) = self.exclude_evictions().await? {
            plan.next = Next::Wait(format!("waiting for {pod}, which is stopping"));
        }
        Ok(match plan.next.clone() {
            Next::Nothing if operations.is_held => ReconcileResult::new(Activity::UpdateHeld),
            Next::Nothing => ReconcileResult::new(Activity::Idle),
            Next::Wait(message) => ReconcileResult::new(Activity::Changing(message)),
            Next::Problem(problem) => ReconcileResult::blocked(problem),
            Next::Restart(pod) => {
                restart_pod(self.context, self.cluster, &pod).await?;
                ReconcileResult::new(Activity::Restarting(pod.name_any()))
            }
            Next::RestartAll(outdated) => {
                for pod in &outdated {
                    restart_pod(self.context, self.cluster, pod).await?;
                }
                let names: Vec<String> = outdated.iter().map(ResourceExt::name_any).collect();
                ReconcileResult::new(Activity::Restarting(names.join(", ")))
            }
            Next::Do(step) => self.send(&step, plan, operations).await?,
        })
    }

    /// Sends a step to the nodes. If they refuse it, corrects the state that `plan` reports.
    async fn send(
        &self,
        step: &Step,
        plan: &mut Plan,
        operations: &mut Operations,
    ) -> Result<ReconcileResult, Error> {
        let changing = |message| Ok(ReconcileResult::new(Activity::Changing(message)));
        let Some(nodes) = &self.nodes else {
            return changing("waiting for the admin token and node certificate".into());
        };
        if matches!(step, Step::Join { .. })
            && let Some(problem) =
                rebalance::restored::prepare_join(self.context, self.cluster, &self.observed, nodes).await?
        {
            return Ok(ReconcileResult::blocked(problem));
        }
        if let Step::Remove { node } = step {
            stateful_sets::mark_pvc_removed(self.context, &self.observed, node).await?;
        }
        let (reason, note) = step.event();
        let is_mode_switch = matches!(step, Step::Mode(_));
        match (
            nodes.execute(step, &self.observed.nodes).await,
            &mut plan.promotion,
        ) {
            (Ok(()), _) => {
                if is_mode_switch {
                    operations.started.extend(plan.starts.take());
                }
                events::publish_action(self.context, self.cluster, reason, note.clone()).await;
                changing(note)
            }
            // Report the refusal in the status, so that the user can make a different request.
            (Err(NodeError::Refused(message)), Some(promotion)) if step.is_promotion() => {
                promotion.phase = PromotionPhase::Refused;
                promotion.message.clone_from(&message);
                changing(message)
            }
            (Err(NodeError::Refused(message)), _) if step.depends_on_placement() => {
                if is_mode_switch {
                    plan.mode = ModeState::PreflightFailed(vec![message.clone()]);
                }
                Ok(ReconcileResult::blocked(Problem::ChangeRefused(message)))
            }
            (Err(source), _) => Err(Error::Node { action: note, source }),
        }
    }

    /// Updates the role labels that the leader and replicas Services select on.
    pub(super) async fn label_pods(&self) -> Result<(), Error> {
        let Some(status) = plan::cluster_status(&self.observed.nodes) else {
            return Ok(());
        };
        for (pod, labels) in members::mislabelled(self.observed.pods(), status) {
            let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
            self.context.metrics.record_write(Verb::Patch, "Pod");
            let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid(), "labels": labels}}));
            let api = self.context.api::<Pod>(&namespace);
            match api.patch(&name, &PatchParams::default(), &patch).await {
                Ok(_) => {}
                // The pod was just deleted or replaced.
                Err(error) if is_not_found(&error) || is_conflict(&error) || is_replaced(&error) => {}
                Err(error) => return Err(Error::api(format!("label the pod {name}"))(error)),
            }
        }
        Ok(())
    }

    /// Reconciles topology and rebalancing. Their failures do not delay anything else: the status poller retries them.
    pub(super) async fn reconcile_rebalancing(&mut self, result: &ReconcileResult) {
        let Self { context, cluster, .. } = *self;
        if matches!(result.activity, Activity::Hibernation { .. }) {
            self.observed.rebalance = Some(rebalance::suspend(context, cluster).await);
            return;
        }
        let Some(nodes) = &self.nodes else { return };
        let topology = if cluster.spec.paused {
            Ok(())
        } else {
            zones::reconcile(context, cluster, &self.observed, nodes).await
        };
        self.observed.rebalance = rebalance::reconcile(context, cluster, &self.observed, nodes, result).await;
        if let (Some(report), Err(error)) = (&mut self.observed.rebalance, topology) {
            tracing::warn!(cluster = cluster.name_any(), %error, "Cannot set the topology; retrying");
            report.digest = None;
        }
    }
}

/// The next step of a rolling restart or an eviction. If admission would refuse a pod's replacement, keeps the pod and
/// returns the problem.
pub async fn next_restart(
    context: &Context,
    valid: &ValidCluster,
    observed: &Observed,
    operations: &mut Operations,
    now: Timestamp,
) -> Result<(Next, Option<Problem>), Error> {
    let next = match &valid.full_restart {
        Some(restart) => restart.next(&observed.sets, &observed.nodes),
        None => rollout::next(&observed.sets, &observed.nodes, &valid.schedule, operations, now),
    };
    // Upgraded nodes refuse a promotion until the others have restarted.
    let is_upgrading = valid.is_full_restart_approved() == Some(true);
    if let Some(successor) = eviction::successor(observed).filter(|_| !is_upgrading) {
        return Ok((rollout::transfer_leadership(successor), None));
    }
    // The node would not start again.
    if observed.master_key.conflict.is_some() {
        return Ok((Next::Nothing, None));
    }
    let first = match &next {
        Next::Restart(pod) => Some(&**pod),
        Next::RestartAll(outdated) => outdated.first(),
        // Another change may take precedence, but the owner must still see the problem.
        Next::Problem(problem) => return Ok((next.clone(), Some(problem.clone()))),
        _ => None,
    };
    if let Some(pod) = first
        && let Some(refusal) = dry_run::check_restart(context, valid, observed, pod).await?
    {
        return Ok((Next::Nothing, Some(Problem::Refused(refusal))));
    }
    Ok((next, None))
}

/// Deletes an outdated pod. Its StatefulSet recreates it from the current template.
async fn restart_pod(context: &Context, cluster: &PliantCluster, pod: &Pod) -> Result<(), Error> {
    let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
    context.metrics.record_write(Verb::Delete, "Pod");
    let api = context.api::<Pod>(&namespace);
    let deleted = api.delete(&name, &with_preconditions(pod.uid(), None)).await;
    deleted.map_err(Error::api(format!("restart the pod {name}")))?;
    let note = format!("restarting {name} to apply the updated pod template");
    events::publish_action(context, cluster, "RestartingNode", note).await;
    Ok(())
}
