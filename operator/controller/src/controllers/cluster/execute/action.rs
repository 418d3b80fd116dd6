//! The one action of a reconciliation: a request to the nodes, or a restart.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{PliantCluster, PromotionPhase, PromotionStatus};

use super::{Budget, stateful_sets};
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan::{ModeState, Next, Plan, Step};
use crate::controllers::cluster::reconcile_result::{Activity, Problem};
use crate::controllers::cluster::{Reconciliation, rebalance};
use crate::metrics::Verb;
use crate::nodes::NodeError;
use crate::runtime::apply::with_preconditions;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::events;

/// The result of the action. `mode` and `promotion` are the plan's, unless the nodes refused the request.
pub(super) struct ActionReport {
    pub activity: Activity,
    pub problem: Option<Problem>,
    pub mode: ModeState,
    pub promotion: Option<PromotionStatus>,
    /// The operation name of the mode switch that the nodes have accepted.
    pub started: Option<String>,
}

impl ActionReport {
    fn new(plan: &Plan, activity: Activity) -> Self {
        Self {
            activity,
            problem: None,
            mode: plan.mode.clone(),
            promotion: plan.promotion.clone(),
            started: None,
        }
    }

    fn blocked(plan: &Plan, problem: Problem) -> Self {
        Self {
            problem: Some(problem),
            ..Self::new(plan, Activity::Blocked)
        }
    }
}

impl Reconciliation<'_> {
    /// Takes the plan's next action or that of the rolling restart, whichever has precedence.
    pub(super) async fn act(
        &self,
        plan: &Plan,
        restart: &Next,
        budget: &mut Budget,
    ) -> Result<ActionReport, Error> {
        let plan = plan.with_restart(restart);
        let mut report = self.take_next(&plan, budget).await?;
        // New node labels may be what the refused change needs, and they take effect only with a restart.
        let is_refused = matches!(report.problem, Some(Problem::ChangeRefused(_)));
        if is_refused && matches!(restart, Next::Restart(_) | Next::Do(_)) {
            let fallback = Plan {
                next: restart.clone(),
                mode: report.mode,
                ..plan
            };
            let restarted = self.take_next(&fallback, budget).await?;
            report = ActionReport {
                problem: report.problem,
                ..restarted
            };
        }
        // The StatefulSets and pods are left as they are until the owner restores the key.
        let has_key_conflict = self.observed.master_key.conflict.is_some();
        if has_key_conflict && matches!(report.activity, Activity::Idle | Activity::Changing(_)) {
            report.activity = Activity::Blocked;
        }
        Ok(report)
    }

    async fn take_next(&self, plan: &Plan, budget: &mut Budget) -> Result<ActionReport, Error> {
        let needs_all_nodes = match &plan.next {
            Next::Restart(pod) => pods::is_ready(pod),
            Next::Do(Step::Mode(_)) => plan.starts.is_some(),
            _ => false,
        };
        if needs_all_nodes && let Some(pod) = self.exclude_evictions(budget).await? {
            let message = format!("waiting for {pod}, which is stopping");
            return Ok(ActionReport::new(plan, Activity::Changing(message)));
        }
        let activity = match &plan.next {
            Next::Do(step) => return self.send(step, plan).await,
            Next::Problem(problem) => return Ok(ActionReport::blocked(plan, problem.clone())),
            Next::Nothing => Activity::Idle,
            Next::Wait(message) => Activity::Changing(message.clone()),
            Next::Restart(pod) => {
                restart_pod(self.context, self.cluster, pod).await?;
                Activity::Restarting(pod.name_any())
            }
            Next::RestartAll(outdated) => {
                for pod in outdated {
                    restart_pod(self.context, self.cluster, pod).await?;
                }
                let names: Vec<String> = outdated.iter().map(ResourceExt::name_any).collect();
                Activity::Restarting(names.join(", "))
            }
        };
        Ok(ActionReport::new(plan, activity))
    }

    /// Sends a step to the nodes.
    async fn send(&self, step: &Step, plan: &Plan) -> Result<ActionReport, Error> {
        let changing = |message: String| ActionReport::new(plan, Activity::Changing(message));
        let Some(nodes) = &self.nodes else {
            return Ok(changing(
                "waiting for the admin token and node certificate".into(),
            ));
        };
        if matches!(step, Step::Join { .. })
            && let Some(problem) =
                rebalance::restored::prepare_join(self.context, self.cluster, &self.observed, nodes).await?
        {
            return Ok(ActionReport::blocked(plan, problem));
        }
        if let Step::Remove { node } = step {
            stateful_sets::mark_pvc_removed(self.context, &self.observed, node).await?;
        }
        let (reason, note) = step.event();
        let is_mode_switch = matches!(step, Step::Mode(_));
        match (nodes.execute(step, &self.observed.nodes).await, &plan.promotion) {
            (Ok(()), _) => {
                events::publish_action(self.context, self.cluster, reason, note.clone()).await;
                Ok(ActionReport {
                    started: plan.starts.clone().filter(|_| is_mode_switch),
                    ..changing(note)
                })
            }
            // Report the refusal in the status, so that the user can make a different request.
            (Err(NodeError::Refused(message)), Some(promotion)) if step.is_promotion() => Ok(ActionReport {
                promotion: Some(PromotionStatus {
                    request: promotion.request.clone(),
                    phase: PromotionPhase::Refused,
                    message: message.clone(),
                }),
                ..changing(message)
            }),
            (Err(NodeError::Refused(message)), _) if step.depends_on_placement() => {
                let mut report = ActionReport::blocked(plan, Problem::ChangeRefused(message.clone()));
                if is_mode_switch {
                    report.mode = ModeState::PreflightFailed(vec![message]);
                }
                Ok(report)
            }
            (Err(source), _) => Err(Error::Node { action: note, source }),
        }
    }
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
