//! Executes a cluster's next step: a pod restart or a request to the nodes.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use pliant_crds::{PliantCluster, PromotionPhase, PromotionStatus};
use pliantdb_core::admin::ClusterStatus;
use serde_json::json;

use super::apply::with_preconditions;
use super::context::Context;
use super::error::{Error, is_conflict, is_not_found, is_replaced};
use super::fetch::Observed;
use super::planner::{Next, Plan, Step};
use super::reconcile_result::{Activity, Problem};
use super::schedule::Operations;
use super::steps::Nodes;
use super::{events, members, pods, rollout, stateful_sets};
use crate::metrics::Verb;
use crate::nodes::NodeError;

/// The result of executing a step.
pub struct Execution {
    pub activity: Activity,
    /// A problem that needs human intervention.
    pub problem: Option<Problem>,
    /// The status of the requested promotion.
    pub promotion: Option<PromotionStatus>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action<'a> {
    /// Delete this pod, so that it is recreated from the current template.
    Restart(&'a Pod),
    /// Send this request to the nodes.
    Send(Step),
    /// Wait, for this reason.
    Wait(String),
    /// Wait for human intervention.
    Blocked(Problem),
    /// The cluster is in the desired state.
    Idle,
}

/// Chooses between the planner's next step and the next restart. Pure.
pub fn choose<'a>(plan: &Next, restart: rollout::Next<'a>) -> Action<'a> {
    match (restart, plan) {
        // An unready pod goes first, because the restart may be what fixes it.
        (rollout::Next::Restart(pod), next) if !pods::is_ready(pod) || *next == Next::Nothing => {
            Action::Restart(pod)
        }
        (_, Next::Do(step)) => Action::Send(step.clone()),
        (_, Next::Wait(message)) => Action::Wait(message.clone()),
        (_, Next::Problem(problem)) => Action::Blocked(problem.clone()),
        (rollout::Next::TransferLeadership(successor), Next::Nothing) => Action::Send(Step::Promote {
            node: successor,
            reason: "the current leader's pod is about to restart",
        }),
        (rollout::Next::Wait(behind), Next::Nothing) => Action::Wait(match behind.as_slice() {
            [] => "waiting for all replication groups to settle before restarting the next node".into(),
            names => format!(
                "waiting for {} to catch up before restarting the next node",
                names.join(", ")
            ),
        }),
        (rollout::Next::Restart(_) | rollout::Next::Nothing, Next::Nothing) => Action::Idle,
    }
}

/// Executes at most one step, from either the plan or the rolling restart.
pub async fn execute(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: Option<&Nodes>,
    plan: &Plan,
    restart: rollout::Next<'_>,
    operations: &mut Operations,
) -> Result<Execution, Error> {
    let execution = |activity| Execution {
        activity,
        problem: None,
        promotion: plan.promotion.clone(),
    };
    let step = match choose(&plan.next, restart) {
        Action::Restart(pod) => {
            restart_pod(context, cluster, pod).await?;
            return Ok(execution(Activity::Restarting(pod.name_any())));
        }
        Action::Send(step) => step,
        Action::Wait(message) => return Ok(execution(Activity::Changing(message))),
        Action::Blocked(problem) => {
            return Ok(Execution {
                problem: Some(problem),
                ..execution(Activity::Blocked)
            });
        }
        Action::Idle => {
            return Ok(execution(if operations.is_held {
                Activity::UpdateHeld
            } else {
                Activity::Idle
            }));
        }
    };
    let Some(nodes) = nodes else {
        return Ok(execution(Activity::Changing(
            "waiting for the admin token and node certificate".into(),
        )));
    };
    if let Step::Remove { node } = &step {
        stateful_sets::mark_pvc_removed(context, observed, node).await?;
    }
    let (reason, note) = step.event();
    match (nodes.execute(&step, &observed.nodes).await, &plan.promotion) {
        (Ok(()), _) => {
            if matches!(step, Step::Mode(_)) {
                operations.started.extend(plan.starts.clone());
            }
            events::publish_action(context, cluster, reason, note.clone()).await;
            Ok(execution(Activity::Changing(note)))
        }
        // Report the refusal in the status, so that the user can make a different request.
        (Err(NodeError::Refused(message)), Some(promotion)) if step.is_promotion() => Ok(Execution {
            promotion: Some(PromotionStatus {
                phase: PromotionPhase::Refused,
                message: message.clone(),
                ..promotion.clone()
            }),
            ..execution(Activity::Changing(message))
        }),
        (Err(NodeError::Refused(message)), _) if step.depends_on_placement() => Ok(Execution {
            problem: Some(Problem::ChangeRefused(message)),
            ..execution(Activity::Blocked)
        }),
        (Err(source), _) => Err(Error::Node { action: note, source }),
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

/// Updates the role labels that the leader and replicas Services select on.
pub async fn label_pods(context: &Context, observed: &Observed, status: &ClusterStatus) -> Result<(), Error> {
    for (pod, labels) in members::mislabelled(observed.pods(), status) {
        let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
        context.metrics.record_write(Verb::Patch, "Pod");
        let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid(), "labels": labels}}));
        let api = context.api::<Pod>(&namespace);
        match api.patch(&name, &PatchParams::default(), &patch).await {
            Ok(_) => {}
            // The pod was just deleted or replaced.
            Err(error) if is_not_found(&error) || is_conflict(&error) || is_replaced(&error) => {}
            Err(error) => return Err(Error::api(format!("label the pod {name}"))(error)),
        }
    }
    Ok(())
}
