//! Takes the next step of a cluster: a node restarts, or the database cluster is told something.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use pliant_crds::{PliantCluster, PromotionPhase, PromotionStatus};
use pliantdb_core::admin::ClusterStatus;
use serde_json::json;

use super::apply::only_this;
use super::context::Context;
use super::error::{Error, is_conflict, is_not_found, is_replaced};
use super::fetch::Observed;
use super::schedule::Agenda;
use super::steering::{Next, Plan, Step};
use super::steps::Nodes;
use super::verdict::{Doing, Problem};
use super::{events, members, pods, rollout, sets};
use crate::metrics::Verb;
use crate::nodes::NodeError;

/// What came of it.
pub struct Proceeded {
    /// What was done, or is waited for.
    pub doing: Doing,
    /// What needs a person.
    pub problem: Option<Problem>,
    /// How the promotion is that was asked for.
    pub promotion: Option<PromotionStatus>,
}

/// What is done next.
#[derive(Clone, Debug, PartialEq)]
pub enum Action<'a> {
    /// A node is stopped, to start again with what the spec says.
    Restart(&'a Pod),
    /// The nodes are told this.
    Tell(Step),
    /// Nothing, until something else has happened; here is what.
    Wait(String),
    /// Nothing, until a person has helped.
    Blocked(Problem),
    /// Nothing: all is as it is to be.
    Rest,
}

/// Chooses between the next step of the database cluster and the restart that is next. Pure.
pub fn choose<'a>(plan: &Next, restart: rollout::Next<'a>) -> Action<'a> {
    match (restart, plan) {
        // A node that does not serve may need just that.
        (rollout::Next::Restart(pod), next) if !pods::is_ready(pod) || *next == Next::Nothing => {
            Action::Restart(pod)
        }
        (_, Next::Do(step)) => Action::Tell(step.clone()),
        (_, Next::Wait(why)) => Action::Wait(why.clone()),
        (_, Next::Problem(problem)) => Action::Blocked(problem.clone()),
        (rollout::Next::HandOver(successor), Next::Nothing) => Action::Tell(Step::Promote {
            node: successor,
            why: "the leader is to restart",
        }),
        (rollout::Next::Wait(behind), Next::Nothing) => Action::Wait(match behind.as_slice() {
            [] => "the next node restarts when all databases are where they are to be".into(),
            names => format!("the next node restarts when {} has caught up", names.join(", ")),
        }),
        (rollout::Next::Restart(_) | rollout::Next::Nothing, Next::Nothing) => Action::Rest,
    }
}

/// Takes one step, if one is due: of the plan for the database cluster, or the restart that is next.
pub async fn next(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: Option<&Nodes>,
    plan: &Plan,
    restart: rollout::Next<'_>,
    agenda: &mut Agenda,
) -> Result<Proceeded, Error> {
    let came_to = |doing| Proceeded {
        doing,
        problem: None,
        promotion: plan.promotion.clone(),
    };
    let step = match choose(&plan.next, restart) {
        Action::Restart(pod) => {
            restart_pod(context, cluster, pod).await?;
            return Ok(came_to(Doing::Restarting(pod.name_any())));
        }
        Action::Tell(step) => step,
        Action::Wait(why) => return Ok(came_to(Doing::Changing(why))),
        Action::Blocked(problem) => {
            return Ok(Proceeded {
                problem: Some(problem),
                ..came_to(Doing::Blocked)
            });
        }
        Action::Rest => {
            return Ok(came_to(match agenda.is_held {
                true => Doing::Holding,
                false => Doing::Nothing,
            }));
        }
    };
    let Some(nodes) = nodes else {
        return Ok(came_to(Doing::Changing("the nodes cannot be asked yet".into())));
    };
    if let Step::Remove { node } = &step {
        sets::mark_volume(context, observed, node).await?;
    }
    let (reason, note) = step.event();
    match (nodes.carry_out(&step, &observed.nodes).await, &plan.promotion) {
        (Ok(()), _) => {
            if matches!(step, Step::Mode(_)) {
                agenda.begun.extend(plan.begins.clone());
            }
            events::publish_action(context, cluster, reason, note.clone()).await;
            Ok(came_to(Doing::Changing(note)))
        }
        // Its owner is told, and may ask for something else.
        (Err(NodeError::Refused(why)), Some(promotion)) if step.is_promotion() => Ok(Proceeded {
            promotion: Some(PromotionStatus {
                phase: PromotionPhase::Refused,
                message: why.clone(),
                ..promotion.clone()
            }),
            ..came_to(Doing::Changing(why))
        }),
        (Err(NodeError::Refused(why)), _) if step.depends_on_placement() => Ok(Proceeded {
            problem: Some(Problem::ChangeRefused(why)),
            ..came_to(Doing::Blocked)
        }),
        (Err(source), _) => Err(Error::Node { doing: note, source }),
    }
}

/// Stops a node that must run something else, which its StatefulSet then starts again as the spec says.
async fn restart_pod(context: &Context, cluster: &PliantCluster, pod: &Pod) -> Result<(), Error> {
    let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
    context.metrics.wrote(Verb::Delete, "Pod");
    let api = context.api::<Pod>(&namespace);
    let deleted = api.delete(&name, &only_this(pod.uid(), None)).await;
    deleted.map_err(Error::api(format!("restart the pod {name}")))?;
    let note = format!("{name} restarts to run what the spec says");
    events::publish_action(context, cluster, "RestartingNode", note).await;
    Ok(())
}

/// Lets the Services of the leader and the replicas find their pods.
pub async fn label_pods(context: &Context, observed: &Observed, status: &ClusterStatus) -> Result<(), Error> {
    for (pod, labels) in members::mislabelled(observed.pods(), status) {
        let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
        context.metrics.wrote(Verb::Patch, "Pod");
        let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid(), "labels": labels}}));
        let api = context.api::<Pod>(&namespace);
        match api.patch(&name, &PatchParams::default(), &patch).await {
            Ok(_) => {}
            // It has just gone, or another has taken its place.
            Err(error) if is_not_found(&error) || is_conflict(&error) || is_replaced(&error) => {}
            Err(error) => return Err(Error::api(format!("label the pod {name}"))(error)),
        }
    }
    Ok(())
}
