//! Another leader, planned or by force, as its owner asks for it: once for each request.

use pliant_crds::{ForceMode, Promotion, PromotionPhase, PromotionStatus};
use pliantdb_core::admin::{ClusterStatus, Mode, NodeState};

use super::forming::leads_alone;
use super::mode::back;
use super::{Next, Situation, Step, is_heard, is_running};
use crate::nodes::Standing;

/// How a promotion is, and the step that it takes next.
pub(super) struct Assessed {
    pub(super) status: PromotionStatus,
    step: Option<Step>,
}

/// The step that a promotion takes next.
pub(super) fn next(assessed: Option<&Assessed>) -> Option<Next> {
    assessed?.step.clone().map(Next::Do)
}

/// How the promotion is that is asked for.
pub(super) fn assess(situation: &Situation<'_>, status: &ClusterStatus) -> Option<Assessed> {
    let asked = situation.wanted.promotion.as_ref()?;
    let before = situation
        .promoted
        .filter(|before| before.request == asked.request);
    if let Some(ended) = before.filter(|before| has_ended(before)) {
        return Some(Assessed {
            status: ended.clone(),
            step: None,
        });
    }
    if let Some(status) = copied(asked).filter(|_| situation.founded.is_none()) {
        return Some(Assessed { status, step: None });
    }
    let (phase, message, step) = match &asked.force {
        None => planned(situation, status, asked),
        Some(consent) => forced(situation, status, asked, *consent, before.is_some()),
    };
    Some(Assessed {
        status: PromotionStatus {
            request: asked.request.clone(),
            phase,
            message,
        },
        step,
    })
}

/// What comes of a promotion by force that was in the spec before its PliantCluster had found a database, as in a copy of an older
/// one: nothing. Nodes that have yet to start would count as gone.
pub fn copied(asked: &Promotion) -> Option<PromotionStatus> {
    asked.force.as_ref()?;
    Some(PromotionStatus {
        request: asked.request.clone(),
        phase: PromotionPhase::Refused,
        message:
            "it was asked for before this PliantCluster had found its database; if it is still wanted, ask for it again"
                .into(),
    })
}

/// Whether nothing more comes of a promotion.
pub fn has_ended(promotion: &PromotionStatus) -> bool {
    matches!(promotion.phase, PromotionPhase::Done | PromotionPhase::Refused)
}

type Found = (PromotionPhase, String, Option<Step>);

fn refused(why: impl Into<String>) -> Found {
    (PromotionPhase::Refused, why.into(), None)
}

fn waits(why: impl Into<String>) -> Found {
    (PromotionPhase::Waiting, why.into(), None)
}

fn planned(situation: &Situation<'_>, status: &ClusterStatus, asked: &Promotion) -> Found {
    let Some(name) = &asked.node else {
        return refused("name the node that is to lead");
    };
    if situation.wanted.mode == pliant_crds::Mode::Quorum || status.mode == Mode::Quorum {
        return refused("in the mode Quorum no node leads alone");
    }
    let Some(node) = status.nodes.iter().find(|node| node.name == *name) else {
        return refused(unknown(status, name));
    };
    if leads_alone(status, name) && status.switch.is_none() {
        return (PromotionPhase::Done, format!("{name} leads"), None);
    }
    let is_on_its_way = status
        .switch
        .as_ref()
        .is_some_and(|switch| switch.leader.as_ref() == Some(name));
    if is_on_its_way {
        return (
            PromotionPhase::Running,
            format!("{name} takes over what it has not got yet, and leads then"),
            None,
        );
    }
    if !situation.is_wanted(name) || node.state != NodeState::Active {
        return refused(format!("{name} is to leave the cluster"));
    }
    if !status.supervised {
        return waits("nobody can decide at the moment");
    }
    let is_earlier =
        |before: &PromotionStatus| before.phase == PromotionPhase::Running && before.request != asked.request;
    match &status.switch {
        None => {
            let step = Step::Promote {
                node: name.clone(),
                why: "its owner asks for it",
            };
            (PromotionPhase::Running, format!("{name} is to lead"), Some(step))
        }
        // An earlier request gives way. What the cluster does for reasons of its own, as when its leader stops, ends first.
        Some(switch) if is_running(status) && situation.promoted.is_some_and(is_earlier) => {
            let earlier = switch.leader.as_deref().unwrap_or("another node");
            let message = format!("{earlier} is no longer to lead, and {name} is, when that was given up");
            (PromotionPhase::Running, message, Some(back(status)))
        }
        Some(_) => waits("another change of the cluster ends first"),
    }
}

fn forced(
    situation: &Situation<'_>,
    status: &ClusterStatus,
    asked: &Promotion,
    consent: ForceMode,
    was_begun: bool,
) -> Found {
    let node = asked.node.clone();
    match (&node, status.mode) {
        (Some(_), Mode::Quorum) => {
            return refused(
                "in the mode Quorum no node leads alone: leave the node out to let databases go on of which most voters are gone",
            );
        }
        // Recovering the meta group leaves the cluster with one leader.
        (None, Mode::OneLeader) if was_begun => {
            return (
                PromotionPhase::Done,
                "the surviving nodes have recovered".into(),
                None,
            );
        }
        (None, Mode::OneLeader) => return refused("name the node that is to lead"),
        (Some(name), Mode::OneLeader) if !status.nodes.iter().any(|node| node.name == *name) => {
            return refused(unknown(status, name));
        }
        (Some(name), Mode::OneLeader) if leads_alone(status, name) => {
            return (PromotionPhase::Done, format!("{name} leads"), None);
        }
        (None, Mode::Quorum) if was_begun && super::is_settled(status) => {
            return (PromotionPhase::Done, "all databases go on".into(), None);
        }
        _ => {}
    }
    let gone = || {
        status
            .nodes
            .iter()
            .filter(|node| !matches!(situation.nodes.get(&node.name), Some(Standing::Member(_))))
    };
    // Whoever decides alone does so for all that are gone.
    let replaced: Vec<&str> = match (&status.leader, status.mode) {
        (Some(leader), Mode::OneLeader) if status.supervised => vec![leader],
        _ => gone().map(|node| node.name.as_str()).collect(),
    };
    if consent == ForceMode::OldLeaderIsGone {
        let is_back = |node: &&pliantdb_core::admin::NodeStatus| {
            let is_member = matches!(situation.nodes.get(&node.name), Some(Standing::Member(_)));
            is_member && is_heard(node) && replaced.contains(&node.name.as_str())
        };
        // Not to be carried out at another time, for another reason.
        if let Some(node) = status.nodes.iter().find(is_back) {
            return refused(format!(
                "{} is not gone: it leads, and the others hear it",
                node.name
            ));
        }
        let mut running = replaced.iter().filter(|name| situation.running.contains(**name));
        if let Some(name) = running.next() {
            return waits(format!(
                "{name} may still run, as far as Kubernetes knows. When its machine is off for good, delete the machine's Node \
                 or taint it node.kubernetes.io/out-of-service; or accept a split brain, also when it keeps crashing"
            ));
        }
    }
    // The nodes would answer that nothing has to be forced, and that would be the end of the request.
    if let Some(node) =
        gone().find(|node| replaced.contains(&node.name.as_str()) && status.supervised && is_heard(node))
    {
        return waits(format!(
            "{} does not answer, but the others have heard it a moment ago",
            node.name
        ));
    }
    // The meta group is recovered only if the survivors cannot be its majority. From five active nodes, it has five voters.
    let is_member = |name: &&String| matches!(situation.nodes.get(*name), Some(Standing::Member(_)));
    let survivors: Vec<&String> = status
        .nodes
        .iter()
        .map(|node| &node.name)
        .filter(is_member)
        .collect();
    let active = status.nodes.iter().filter(|node| node.state == NodeState::Active);
    let is_minority = survivors.len() == 1 || (survivors.len() == 2 && active.count() >= 5);
    let alone = match &node {
        _ if status.supervised => None,
        _ if !is_minority => return waits("the nodes that are left have yet to agree on who decides"),
        Some(asked) if !survivors.contains(&asked) => {
            let names: Vec<&str> = survivors.iter().map(|name| name.as_str()).collect();
            return refused(format!(
                "{asked} is gone; promote a surviving node: {}",
                names.join(", ")
            ));
        }
        Some(asked) => Some(asked.clone()),
        None => survivors.first().map(|name| (*name).clone()),
    };
    let step = Step::Force { node, consent, alone };
    let message = "the databases go on with what is left; what only others had is lost";
    (PromotionPhase::Running, message.into(), Some(step))
}

fn unknown(status: &ClusterStatus, name: &str) -> String {
    let known: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
    let heard = status.nodes.iter().filter(|node| is_heard(node)).count();
    format!(
        "no node is called {name}; there are {} ({heard} heard)",
        known.join(", ")
    )
}
