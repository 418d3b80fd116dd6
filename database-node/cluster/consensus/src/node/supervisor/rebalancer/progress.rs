//! The meta leader's observations for the rebalancing status.

use std::collections::BTreeMap;

use pliantdb_core::GroupId;
use pliantdb_core::admin::rebalance::{Blocked, MoveState, PlannerState};
use serde::{Deserialize, Serialize};

use super::view::View;
use crate::ids::NodeId;
use crate::meta::{Mode, Move, MoveRates, Plan};

/// What only the meta leader knows about rebalancing. The rest is in [`crate::meta::Rebalancing`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RebalanceProgress {
    /// The meta log index at which this was computed.
    pub applied: u64,
    /// The leader's wall clock, by which permits open and close.
    pub now_ms: u64,
    /// Whether the planner can run.
    pub state: PlannerState,
    /// Explains `state`.
    pub message: String,
    /// The logical size of each measured group.
    pub sizes: BTreeMap<GroupId, u64>,
    /// The free space of each node that has reported it.
    pub free_bytes: BTreeMap<NodeId, u64>,
    /// The bytes that each running or suspended move has copied.
    pub copied: BTreeMap<GroupId, u64>,
    /// The transfer rate of all nodes together.
    pub bytes_per_second: u64,
    /// The required moves that have not started.
    pub required: Vec<Move>,
    /// Shards for which no node qualifies, or which cannot be split or repacked.
    pub blocked: Vec<Blocked>,
    /// Why steps of the plan cannot start under its permit, by index.
    pub obstacles: BTreeMap<usize, String>,
    /// This field and the next are sent after the rest, where older releases ignore them.
    #[serde(skip)]
    pub rates: MoveRates,
    /// How many times as long as these rates predict the rest of the plan will take.
    #[serde(skip)]
    pub slowdown: Option<f64>,
}

impl View<'_> {
    pub(super) fn progress(self, applied: u64) -> RebalanceProgress {
        let rebalancer = &self.supervisor.rebalancer;
        let moves = &self.meta.rebalancing().moves;
        let is_active = self.meta.is_planner_active();
        let (state, message) = self.planner_state(applied);
        let usage = rebalancer
            .usage
            .iter()
            .filter(|(node, _)| is_active && self.is_reachable(**node));
        let required = rebalancer
            .required
            .iter()
            .filter(|change| is_active && !moves.contains_key(&change.group));
        let blocked = rebalancer
            .blocked_required
            .iter()
            .chain(&rebalancer.blocked_placement);
        RebalanceProgress {
            applied,
            now_ms: self.now.wall_ms,
            state,
            message,
            sizes: rebalancer.sizes.clone(),
            free_bytes: usage
                .clone()
                .filter_map(|(node, usage)| Some((*node, usage.free_bytes?)))
                .collect(),
            copied: moves
                .iter()
                .chain(&self.meta.rebalancing().suspended)
                .map(|(group, running)| (*group, self.copied(running)))
                .collect(),
            bytes_per_second: usage.map(|(_, usage)| usage.bytes_per_second).sum(),
            required: required.copied().collect(),
            blocked: blocked.filter(|_| is_active).cloned().collect(),
            obstacles: self.obstacles(),
            rates: rebalancer.rates.clone(),
            slowdown: self.slowdown(),
        }
    }

    fn planner_state(self, applied: u64) -> (PlannerState, String) {
        let (rebalancer, rebalancing) = (&self.supervisor.rebalancer, self.meta.rebalancing());
        if let Err(pending) = self.meta.check_upgraded() {
            return (PlannerState::Unavailable, pending.to_string());
        }
        let has_required = !rebalancer.required.is_empty()
            || rebalancing
                .moves
                .values()
                .any(|running| !running.change.needs_permit());
        let is_current = rebalancer.planned.is_some_and(|(_, index)| index == applied);
        let is_blocked = !rebalancer.blocked_required.is_empty() || !rebalancer.blocked_placement.is_empty();
        let (state, message) = match self.planning_obstacle() {
            _ if self.meta.switch().is_some() => return (PlannerState::Waiting, self.switch_message()),
            _ if !self.meta.is_planner_active() => (
                PlannerState::Inactive,
                "In one-leader mode, every node holds every database",
            ),
            _ if has_required => (PlannerState::Planned, "Running moves that need no permit"),
            _ if !is_blocked && rebalancing.plan.as_ref().is_some_and(Plan::is_preparation) => (
                PlannerState::Balanced,
                "The cluster is balanced. A plan prepares later splits",
            ),
            _ if rebalancing.plan.is_some() => (PlannerState::Planned, "A plan is pending or running"),
            Some(obstacle) => return (PlannerState::Waiting, obstacle),
            None if !rebalancer.is_balanced || !is_current => (PlannerState::Waiting, "Planning"),
            None if is_blocked => (
                PlannerState::Blocked,
                "Some shards need a move for which no node qualifies, or cannot be split or repacked",
            ),
            None => match self.shards().find(|(group, _)| self.leader(*group).is_none()) {
                Some((group, _)) => {
                    let name = self.meta.shard_name(group).unwrap_or_default();
                    return (PlannerState::Waiting, format!("Database {name} has no leader"));
                }
                None => (PlannerState::Balanced, "The cluster is balanced"),
            },
        };
        (state, message.to_owned())
    }

    fn switch_message(self) -> String {
        let is_merging = self.meta.mode() == Mode::Quorum && self.meta.target_mode() != Mode::Quorum;
        let Some(database) = self.meta.sharded_databases().next().filter(|_| is_merging) else {
            return "Waiting for the mode switch to finish".to_owned();
        };
        let mut holders = self
            .meta
            .shards_of(database)
            .flat_map(|(_, record, _)| record.replicas.keys());
        match holders.find(|node| !self.is_reachable(**node)) {
            Some(node) => format!(
                "The mode switch waits for unreachable node {} to merge the shards of database {database}",
                self.node_name(*node)
            ),
            None => format!("The mode switch is merging the shards of database {database}"),
        }
    }

    fn obstacles(self) -> BTreeMap<usize, String> {
        let rebalancing = self.meta.rebalancing();
        let is_usable = |permit: &crate::meta::Permit| {
            permit.allows_start(self.now.wall_ms.max(permit.not_before_ms.unwrap_or(0)))
        };
        let (Some(plan), Some(permit)) = (&rebalancing.plan, self.meta.permit().filter(is_usable)) else {
            return BTreeMap::new();
        };

        let waiting = plan.steps.iter().enumerate().filter(|(index, step)| {
            step.state == MoveState::Pending
                && !rebalancing.moves.contains_key(&step.change.group)
                && self.has_planned_slots(plan.id, *index, step.change.group)
        });
        let obstacles = waiting.filter_map(|(index, step)| {
            Some((
                index,
                self.start_obstacle(&self.remeasured(step.change), &permit, 0)?,
            ))
        });
        obstacles.collect()
    }
}
