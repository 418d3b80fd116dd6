//! Switching between one-leader and quorum mode.

use jiff::SignedDuration;
use pliant_crds::{Mode, OperationKind};
use pliantdb_core::admin::{self, ClusterStatus, NodeStatus, SwitchPhase};

use super::{Next, PlannerInput, Step, has_caught_up, has_full_disk, is_reachable};
use crate::maintenance::window_permits::{Operation, Permit};

/// An upper estimate of a switch's duration. It is short because the future voters have already caught up.
const SWITCH_DURATION: SignedDuration = SignedDuration::from_mins(5);

/// The state behind the `ModeReached` condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModeState {
    Reached,
    Switching,
    /// A switch was aborted and is rolling back.
    Aborting,
    /// These preflight checks failed.
    PreflightFailed(Vec<String>),
    /// A switch is needed, and may start as the permit says.
    Pending(Permit),
    /// There is no cluster status or no meta leader.
    Unknown,
}

/// The assessment of the current mode against the spec.
pub(super) struct ModeChange {
    state: ModeState,
    operation: Operation,
    desired: admin::Mode,
}

impl ModeChange {
    pub(super) fn state(&self) -> ModeState {
        self.state.clone()
    }

    pub(super) fn pending(&self) -> Option<(Operation, Permit)> {
        match &self.state {
            ModeState::Pending(permit) if *permit != Permit::Now => Some((self.operation.clone(), *permit)),
            _ => None,
        }
    }

    /// The operation's name, if the switch may start now.
    pub(super) fn starts(&self) -> Option<String> {
        (self.state == ModeState::Pending(Permit::Now)).then(|| self.operation.name.clone())
    }

    /// The step that starts the switch, if it may start now.
    pub(super) fn next(&self) -> Option<Next> {
        let desired = admin::DesiredMode {
            mode: self.desired,
            leader: None,
        };
        (self.state == ModeState::Pending(Permit::Now)).then_some(Next::Do(Step::Mode(desired)))
    }
}

pub(super) fn assess(input: &PlannerInput<'_>, status: &ClusterStatus) -> ModeChange {
    let desired = to_admin_mode(input.desired.mode);
    let failures = preflight_failures(input, status);
    let name = match desired {
        admin::Mode::OneLeader => "one-leader",
        admin::Mode::Quorum => "quorum",
    };
    let operation = Operation {
        // The counter keeps a decision from applying to a later switch to the same mode.
        name: format!("mode-switch-{name}-{}", input.mode_changes),
        kind: OperationKind::ModeSwitch,
        reason: format!(
            "spec.mode is {desired:?}, but the current mode is {:?}",
            status.mode
        ),
        expected: SWITCH_DURATION,
    };
    let state = match &status.switch {
        Some(switch) if switch.phase == SwitchPhase::Aborting => ModeState::Aborting,
        Some(switch) if switch.to == desired && status.mode != desired => ModeState::Switching,
        _ if status.mode == desired => ModeState::Reached,
        _ if !status.supervised => ModeState::Unknown,
        _ if !failures.is_empty() => ModeState::PreflightFailed(failures),
        // The switch is part of creating the cluster.
        _ if input.is_provisional && desired == admin::Mode::Quorum => ModeState::Pending(Permit::Now),
        // The switch moves the databases off the bootstrap node, which their filters may exclude.
        _ if input.is_recently_restored && input.mode_changes == 0 => ModeState::Pending(Permit::Now),
        _ => ModeState::Pending(input.desired.schedule.permit(&operation, input.now)),
    };
    ModeChange {
        state,
        operation,
        desired,
    }
}

/// The failed preflight checks. Every node must be reachable, or the switch would stall and block all later steps.
/// Quorum mode also needs enough voters that have caught up and have free disk space.
fn preflight_failures(input: &PlannerInput<'_>, status: &ClusterStatus) -> Vec<String> {
    let will_vote = |node: &NodeStatus| input.desired.mode == Mode::Quorum && input.is_desired(&node.name);
    let nodes = status.nodes.iter();
    let mut failures: Vec<String> = nodes
        .clone()
        .filter_map(|node| {
            if is_reachable(node) {
                // The lag is omitted to keep the message stable.
                (will_vote(node) && !has_caught_up(node)).then(|| format!("{} has not caught up", node.name))
            } else {
                Some(format!("{} is unreachable", node.name))
            }
        })
        .collect();
    let full = nodes
        .clone()
        .filter(|node| will_vote(node) && has_full_disk(input.nodes, node));
    failures.extend(full.map(|node| format!("the disk of {} is too full for writes", node.name)));
    let caught_up = nodes.filter(|node| will_vote(node) && has_caught_up(node));
    let (caught_up, needed) = (caught_up.count(), usize::from(input.desired.replication_factor));
    if input.desired.mode == Mode::Quorum && caught_up < needed {
        failures.insert(
            0,
            format!("Quorum mode needs {needed} caught-up nodes, but there are only {caught_up}"),
        );
    }
    failures
}

/// Seconds without contact to the new leader after which a switch is aborted.
const ABORT_AFTER_SECONDS: f64 = 30.0;

/// Aborts a switch that can never finish, because its new leader is unreachable or has lost its volume.
pub(super) fn abort_if_stuck(input: &PlannerInput<'_>, status: &ClusterStatus) -> Option<Next> {
    let next = status
        .switch
        .as_ref()
        .filter(|_| super::is_switch_running(status))?
        .leader
        .as_ref()?;
    let node = status.nodes.iter().find(|node| node.name == *next)?;
    let is_gone = node
        .silent_seconds
        .is_some_and(|seconds| seconds > ABORT_AFTER_SECONDS);
    (input.is_uninitialized(next) || is_gone).then(|| Next::Do(abort_step(status)))
}

/// Waits for a mode switch or leader change in progress, or aborts a mode switch that the spec has reverted.
pub(super) fn await_switch(input: &PlannerInput<'_>, status: &ClusterStatus) -> Option<Next> {
    let switch = status.switch.as_ref()?;
    let desired = to_admin_mode(input.desired.mode);
    if super::is_switch_running(status) && switch.to != desired && status.mode == desired {
        return Some(Next::Do(abort_step(status)));
    }
    if let Some(merges) = admin::display::switch_merges(status) {
        let unreachable = status.nodes.iter().find(|node| !is_reachable(node));
        let waiting = unreachable.map(|node| format!("; waiting for unreachable node {}", node.name));
        return Some(Next::Wait(format!(
            "switching to OneLeader: {merges}{}",
            waiting.unwrap_or_default()
        )));
    }
    let (to, settled, groups) = (switch.to, status.settled, status.groups);
    Some(Next::Wait(match (switch.phase, &switch.leader) {
        (SwitchPhase::Aborting, _) => {
            format!("the switch to {to:?} was aborted: {settled} of {groups} groups have rolled back")
        }
        (SwitchPhase::Running, Some(leader)) => {
            format!("transferring leadership to {leader}: {settled} of {groups} groups done")
        }
        (SwitchPhase::Running, None) => {
            format!("switching to {to:?}: {settled} of {groups} groups done")
        }
    }))
}

/// Aborts a switch by requesting the current mode and leader.
pub(super) fn abort_step(status: &ClusterStatus) -> Step {
    Step::Mode(admin::DesiredMode {
        mode: status.mode,
        leader: status.leader.clone(),
    })
}

fn to_admin_mode(mode: Mode) -> admin::Mode {
    match mode {
        Mode::OneLeader => admin::Mode::OneLeader,
        Mode::Quorum => admin::Mode::Quorum,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use jiff::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::controllers::cluster::plan::samples;
    use crate::samples::model::valid;

    #[test]
    fn first_switch_of_a_new_or_restored_cluster_needs_no_window() {
        let desired = valid(|cluster| {
            (cluster.spec.nodes, cluster.spec.mode) = (Some(3), Some(Mode::Quorum));
            let window = json!({"name": "nights", "start": "0 2 * * SAT", "duration": "3h"});
            let maintenance = json!({"windows": [window], "apply": {"modeSwitch": "InWindow"}});
            cluster.spec.maintenance = serde_json::from_value(maintenance).expect("maintenance");
        });
        let status = samples::status("shop-0", &["shop-0", "shop-1", "shop-2"]);
        let starts = |(is_provisional, is_recently_restored, mode_changes)| {
            let input = PlannerInput {
                desired: &desired,
                cluster_id: Some("c1"),
                nodes: &samples::reports(&status),
                volumes: &BTreeSet::new(),
                running: &BTreeSet::new(),
                last_promotion: None,
                last_mode: None,
                mode_changes,
                is_provisional,
                is_recently_restored,
                now: Timestamp::UNIX_EPOCH,
            };
            assess(&input, &status).next().is_some()
        };
        assert_eq!(
            [
                (true, false, 0),
                (false, true, 0),
                (false, true, 2),
                (false, false, 0)
            ]
            .map(starts),
            [true, true, false, false]
        );
    }
}
