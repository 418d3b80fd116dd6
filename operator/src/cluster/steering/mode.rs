//! One leader or a quorum.

use jiff::SignedDuration;
use pliant_crds::{Mode, OperationKind};
use pliantdb_core::admin::{self, ClusterStatus, NodeStatus, SwitchPhase};

use super::{Next, Situation, Step, has_caught_up, is_heard};
use crate::cluster::schedule::{Operation, Permit};
use crate::nodes::Standing;

/// How long a change of the mode is expected to take at most: the nodes that are to vote have caught up before.
const EXPECTED: SignedDuration = SignedDuration::from_mins(5);

/// Whether the cluster is in the mode that is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reached {
    /// It is.
    Yes,
    /// It is on its way there.
    Switching,
    /// A change was given up, and everything goes back to where it was.
    Aborting,
    /// Something is missing; here is what.
    Missing(Vec<String>),
    /// It waits for a maintenance window.
    Waits(Permit),
    /// Nobody can tell.
    Unknown,
}

/// A change of the mode, if one is wanted.
pub(super) struct Change {
    reached: Reached,
    operation: Operation,
    wanted: admin::Mode,
}

impl Change {
    pub(super) fn reached(&self) -> Reached {
        self.reached.clone()
    }

    pub(super) fn pending(&self) -> Option<(Operation, Permit)> {
        match &self.reached {
            Reached::Waits(permit) if *permit != Permit::Now => Some((self.operation.clone(), *permit)),
            _ => None,
        }
    }

    /// Its name, when it may begin.
    pub(super) fn begins(&self) -> Option<String> {
        (self.reached == Reached::Waits(Permit::Now)).then(|| self.operation.name.clone())
    }

    /// The step that begins it.
    pub(super) fn next(&self) -> Option<Next> {
        let wanted = admin::DesiredMode {
            mode: self.wanted,
            leader: None,
        };
        (self.reached == Reached::Waits(Permit::Now)).then_some(Next::Do(Step::Mode(wanted)))
    }
}

/// How the mode is beside the one that is wanted.
pub(super) fn change(situation: &Situation<'_>, status: &ClusterStatus) -> Change {
    let wanted = in_their_words(situation.wanted.mode);
    let missing = missing(situation, status);
    let name = match wanted {
        admin::Mode::OneLeader => "one-leader",
        admin::Mode::Quorum => "quorum",
    };
    let operation = Operation {
        // A later change to the same mode is other work, about which nothing was decided.
        name: format!("mode-switch-{name}-{}", situation.mode_changes),
        work: OperationKind::ModeSwitch,
        reason: format!("the mode is {:?}, and {wanted:?} is wanted", status.mode),
        expected: EXPECTED,
    };
    let reached = match &status.switch {
        Some(switch) if switch.phase == SwitchPhase::Aborting => Reached::Aborting,
        Some(switch) if switch.to == wanted && status.mode != wanted => Reached::Switching,
        _ if status.mode == wanted => Reached::Yes,
        _ if !status.supervised => Reached::Unknown,
        _ if !missing.is_empty() => Reached::Missing(missing),
        _ => Reached::Waits(situation.wanted.schedule.permit(&operation, situation.now)),
    };
    Change {
        reached,
        operation,
        wanted,
    }
}

/// What a change of the mode needs and is not there: every node, since it waits for those that vote, and with it all that comes
/// next; and for a quorum enough that have what the others have, and take writes.
fn missing(situation: &Situation<'_>, status: &ClusterStatus) -> Vec<String> {
    let is_to_vote =
        |node: &NodeStatus| situation.wanted.mode == Mode::Quorum && situation.is_wanted(&node.name);
    let nodes = status.nodes.iter();
    let mut missing: Vec<String> = nodes
        .clone()
        .filter_map(|node| match is_heard(node) {
            false => Some(format!("{} is not heard", node.name)),
            // Without the number of changes: it would be another each time.
            true => {
                (is_to_vote(node) && !has_caught_up(node)).then(|| format!("{} has not caught up", node.name))
            }
        })
        .collect();
    let full = nodes.clone().filter(|node| {
        let standing = situation.nodes.get(&node.name);
        is_to_vote(node) && matches!(standing, Some(Standing::Member(own)) if own.disk_full)
    });
    missing.extend(full.map(|node| format!("the disk of {} is too full for writes", node.name)));
    let there = nodes.filter(|node| is_to_vote(node) && has_caught_up(node));
    let (there, needed) = (there.count(), usize::from(situation.wanted.replication_factor));
    if situation.wanted.mode == Mode::Quorum && there < needed {
        missing.insert(
            0,
            format!("a quorum needs {needed} nodes that have caught up, and {there} have"),
        );
    }
    missing
}

/// For how many seconds the node that is to lead may not be heard before the change is given up.
const SILENCE: f64 = 30.0;

/// A change whose next leader has lost its volume or is gone is given up: it would never end.
pub(super) fn hopeless(situation: &Situation<'_>, status: &ClusterStatus) -> Option<Next> {
    let next = status
        .switch
        .as_ref()
        .filter(|_| super::is_running(status))?
        .leader
        .as_ref()?;
    let node = status.nodes.iter().find(|node| node.name == *next)?;
    let is_gone = node.silent_seconds.is_some_and(|seconds| seconds > SILENCE);
    (situation.awaits(next) || is_gone).then(|| Next::Do(back(status)))
}

/// A change of the mode or of the leader that is under way ends before anything else begins; one of the mode that is no
/// longer wanted is given up.
pub(super) fn under_way(situation: &Situation<'_>, status: &ClusterStatus) -> Option<Next> {
    let switch = status.switch.as_ref()?;
    let wanted = in_their_words(situation.wanted.mode);
    if super::is_running(status) && switch.to != wanted && status.mode == wanted {
        return Some(Next::Do(back(status)));
    }
    let (to, settled, groups) = (switch.to, status.settled, status.groups);
    Some(Next::Wait(match (switch.phase, &switch.leader) {
        (SwitchPhase::Aborting, _) => {
            format!(
                "the change to {to:?} was given up: {settled} of {groups} groups are back where they were"
            )
        }
        (SwitchPhase::Running, Some(leader)) => {
            format!("{leader} is to lead: {settled} of {groups} groups are there")
        }
        (SwitchPhase::Running, None) => {
            format!("the mode changes to {to:?}: {settled} of {groups} groups are there")
        }
    }))
}

/// Gives a change up: the mode and the leader are to be those of before.
pub(super) fn back(status: &ClusterStatus) -> Step {
    Step::Mode(admin::DesiredMode {
        mode: status.mode,
        leader: status.leader.clone(),
    })
}

fn in_their_words(mode: Mode) -> admin::Mode {
    match mode {
        Mode::OneLeader => admin::Mode::OneLeader,
        Mode::Quorum => admin::Mode::Quorum,
    }
}
