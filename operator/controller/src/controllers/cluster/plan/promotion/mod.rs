//! Planned and forced promotions. Each request in `spec.promotion` runs once.

mod forced;

use pliant_crds::{Promotion, PromotionPhase, PromotionStatus};
use pliantdb_core::admin::{ClusterStatus, Mode, NodeState};

use self::forced::ForcedPromotion;
use super::bootstrap::is_sole_leader;
use super::mode::abort_step;
use super::{Next, PlannerInput, Step, is_reachable, is_switch_running};

/// The status of a promotion, and its next step.
pub(super) struct Assessment {
    pub(super) status: PromotionStatus,
    step: Option<Step>,
}

pub(super) fn next(assessment: Option<&Assessment>) -> Option<Next> {
    assessment?.step.clone().map(Next::Do)
}

/// Evaluates `spec.promotion`, if it is set.
pub(super) fn assess(input: &PlannerInput<'_>, status: &ClusterStatus) -> Option<Assessment> {
    let requested = input.desired.promotion.as_ref()?;
    let before = input
        .last_promotion
        .filter(|before| before.request == requested.request);
    if let Some(ended) = before.filter(|before| has_ended(before)) {
        return Some(Assessment {
            status: ended.clone(),
            step: None,
        });
    }
    if let Some(status) = refuse_if_copied(requested).filter(|_| input.cluster_id.is_none()) {
        return Some(Assessment { status, step: None });
    }
    // A forced promotion is recorded as running only once the nodes have accepted it.
    let has_started = before.is_some_and(|before| before.phase == PromotionPhase::Running);
    let (phase, message, step) = match requested.force {
        None => planned(input, status, requested),
        Some(force_mode) => ForcedPromotion {
            input,
            status,
            target: requested.node.as_deref(),
            force_mode,
            has_started,
        }
        .decide(),
    };
    Some(Assessment {
        status: PromotionStatus {
            request: requested.request.clone(),
            phase,
            message,
        },
        step,
    })
}

/// Refuses a forced promotion that was in the spec before the cluster ID was known, as in a manifest copied from an
/// older cluster. Nodes that have not started yet would be mistaken for lost.
pub fn refuse_if_copied(requested: &Promotion) -> Option<PromotionStatus> {
    requested.force.as_ref()?;
    Some(PromotionStatus {
        request: requested.request.clone(),
        phase: PromotionPhase::Refused,
        message: "refused a forced promotion that was requested before this PliantCluster first reached its \
             database; if you still need it, request it again"
            .into(),
    })
}

pub fn has_ended(promotion: &PromotionStatus) -> bool {
    matches!(promotion.phase, PromotionPhase::Done | PromotionPhase::Refused)
}

type Decision = (PromotionPhase, String, Option<Step>);

fn refused(message: impl Into<String>) -> Decision {
    (PromotionPhase::Refused, message.into(), None)
}

fn waiting(message: impl Into<String>) -> Decision {
    (PromotionPhase::Waiting, message.into(), None)
}

fn running(message: impl Into<String>) -> Decision {
    (PromotionPhase::Running, message.into(), None)
}

fn done(message: impl Into<String>) -> Decision {
    (PromotionPhase::Done, message.into(), None)
}

fn planned(input: &PlannerInput<'_>, status: &ClusterStatus, requested: &Promotion) -> Decision {
    let Some(name) = &requested.node else {
        return refused("specify the node to promote");
    };
    if input.desired.mode == pliant_crds::Mode::Quorum || status.mode == Mode::Quorum {
        return refused("Quorum mode has no single leader to promote");
    }
    let Some(node) = status.nodes.iter().find(|node| node.name == *name) else {
        return refused(unknown_node(status, name));
    };
    if is_sole_leader(status, name) && status.switch.is_none() {
        return done(format!("{name} is the leader"));
    }
    let is_in_progress = status
        .switch
        .as_ref()
        .is_some_and(|switch| switch.leader.as_ref() == Some(name));
    if is_in_progress {
        return running(format!("{name} is catching up and will then become the leader"));
    }
    if !input.is_desired(name) || node.state != NodeState::Active {
        return refused(format!(
            "{name} is being removed from the cluster; promote another node"
        ));
    }
    if !status.supervised {
        return waiting("waiting for the meta group to elect a leader");
    }
    let is_earlier = |before: &PromotionStatus| {
        before.phase == PromotionPhase::Running && before.request != requested.request
    };
    match &status.switch {
        None => {
            let step = Step::Promote {
                node: name.clone(),
                reason: "spec.promotion requests it",
            };
            (PromotionPhase::Running, format!("promoting {name}"), Some(step))
        }
        // An earlier request is aborted. A switch that the cluster started itself, as on leader shutdown, finishes
        // first.
        Some(switch) if is_switch_running(status) && input.last_promotion.is_some_and(is_earlier) => {
            let earlier = switch.leader.as_deref().unwrap_or("another node");
            let message = format!("aborting the promotion of {earlier} before promoting {name}");
            (PromotionPhase::Running, message, Some(abort_step(status)))
        }
        Some(_) => waiting("waiting for another mode switch or leader change to finish"),
    }
}

fn unknown_node(status: &ClusterStatus, name: &str) -> String {
    let known: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
    let reachable = status.nodes.iter().filter(|node| is_reachable(node)).count();
    format!(
        "unknown node {name}; the members are {} ({reachable} reachable)",
        known.join(", ")
    )
}
