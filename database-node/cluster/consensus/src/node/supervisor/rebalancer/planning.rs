//! Runs the planner, and decides when a plan is due.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{Blocked, MoveState};
use pliantdb_planner as planner;

use super::model::Model;
use super::resharding::{Resharded, Steps};
use super::view::View;
use super::{SPACE_DELAY, STABLE_FOR};
use crate::ids::NodeId;
use crate::meta::{GroupRecord, Move, PlanDetails, PlanEnd, PlannedNode, StepKind};

/// The most moves in one plan, which every node keeps in memory. The next plan continues the work.
const MAX_PLAN_MOVES: usize = 1_000;
/// Growth below this does not make a plan stale, whatever share of the data it is.
const MIN_DRIFT_BYTES: u64 = 64 << 20;
/// How long nodes are given to drop the files of removed replicas.
const RECLAMATION_DELAY: Duration = Duration::from_secs(5);
/// The most databases that a refused drain names.
const MAX_NAMED: usize = 10;

/// A balancing plan that has not been proposed yet.
pub(super) struct Proposal {
    pub(super) moves: Steps,
    pub(super) blocked: Vec<Blocked>,
    pub(super) nodes: BTreeMap<NodeId, PlannedNode>,
    pub(super) details: PlanDetails,
}

/// What needs no permit.
pub(super) struct Required {
    pub(super) moves: Vec<Move>,
    pub(super) blocked: Vec<Blocked>,
    pub(super) awaits_space: bool,
    /// A node that must drop its read replicas.
    pub(super) node_to_clear: Option<NodeId>,
}

impl View<'_> {
    fn describe(self, model: &Model, blocked: &planner::Blocked) -> Option<Blocked> {
        let group = *model.groups.get(blocked.shard)?;
        let need = match blocked.reason {
            planner::Reason::Repair => "a replica is missing",
            planner::Reason::Drain => "a replica must leave a draining node",
            _ => "a replica violates the placement rule",
        };
        let (need, unit) = match self.meta.slot_range(group) {
            Some(slots) => (format!("in slots {slots}, {need}"), "shard"),
            None => (need.to_owned(), "database"),
        };
        let message = match blocked.obstacle {
            planner::Obstacle::NoEligibleNode => {
                format!(
                    "{need}, but no other eligible node is available; add a node or relax the placement rule"
                )
            }
            planner::Obstacle::NoSpace => format!(
                "{need}, but no eligible node has {} free, which is twice the {unit}'s size; add a node or \
                 enlarge a volume",
                display::bytes(planner::space_needed(self.size(group).unwrap_or(0)))
            ),
        };
        let database = self.meta.group(group)?.shard.as_ref()?.database.clone();
        Some(Blocked { database, message })
    }

    fn translate(self, model: &Model, plan: &planner::Plan) -> (Vec<Move>, Vec<Blocked>) {
        let moves = plan.moves.iter().filter_map(|planned| model.to_move(planned));
        let blocked = plan
            .blocked
            .iter()
            .filter_map(|blocked| self.describe(model, blocked));
        (moves.take(MAX_PLAN_MOVES).collect(), blocked.collect())
    }

    /// Plans repair, drains and replication-factor changes. A group need not be settled: one with an unreachable voter
    /// never is.
    pub(super) fn required_moves(self) -> Required {
        let model =
            self.model(|group, record| self.leader(group).is_some() && record.unconfirmed().is_none());
        let plan = planner::required_moves(&model.cluster);
        let (moves, blocked) = self.translate(&model, &plan);
        let rebalancer = &self.supervisor.rebalancer;
        // The last drop may be enough.
        let is_freeing = rebalancer
            .last_drop
            .is_some_and(|at| self.now.monotonic.since(at) < SPACE_DELAY);
        let waiting = if is_freeing { &[] } else { plan.blocked.as_slice() };
        let is_staging = |index| {
            model
                .nodes
                .get(index)
                .is_some_and(|node| rebalancer.staging.contains_key(node))
        };
        let cleared = planner::read_replicas::node_to_clear(&model.cluster, waiting, is_staging);
        Required {
            // Leadership transfers come first, because writes fail until then.
            moves: [self.full_disk_moves(), moves].concat(),
            blocked,
            awaits_space: plan
                .blocked
                .iter()
                .any(|blocked| blocked.obstacle == planner::Obstacle::NoSpace),
            node_to_clear: cleared.and_then(|index| model.nodes.get(index).copied()),
        }
    }

    pub(super) fn balancing_moves(self) -> Proposal {
        let mut model = self.model(|_, record| {
            record.is_settled() && !self.has_failed_voter(record) && !self.meta.is_restoring_group(record)
        });
        let before = model.cluster.clone();
        let Resharded {
            mut steps,
            repacks,
            preparations,
            shards,
            blocked: oversized,
            is_merging,
            mut details,
        } = self.reshard(&mut model);
        let mut plan = planner::balancing_moves(&model.cluster);
        if is_merging {
            plan.moves.clear();
        } else {
            for planned in &plan.moves {
                model.cluster.apply(planned.shard, planned.action);
            }
            plan.moves
                .extend(planner::read_replicas::moves(&mut model.cluster));
        }
        let (balancing, mut blocked) = self.translate(&model, &plan);
        blocked.extend(oversized);
        let balancing = balancing.into_iter();
        steps.extend(balancing.filter_map(|change| Some((change, shards.get(&change.group)?.clone()))));
        if !is_merging {
            steps.extend(repacks);
        }
        if steps.is_empty() {
            steps = preparations;
        }
        let sizes = self
            .bytes_by_node()
            .into_iter()
            .zip(model.cluster.bytes_by_node());
        let nodes = sizes.map(|((node, bytes_before), bytes_after)| {
            let planned = PlannedNode {
                name: self.node_name(node).to_owned(),
                bytes_before,
                bytes_after,
            };
            (node, planned)
        });
        details.forecast = planner::capacity::forecast(&before, &model.cluster);
        Proposal {
            moves: steps,
            blocked,
            nodes: nodes.collect(),
            details,
        }
    }

    fn has_failed_voter(self, record: &GroupRecord) -> bool {
        record.voters.iter().any(|node| self.has_failed(*node))
    }

    fn bytes_by_node(self) -> BTreeMap<NodeId, u64> {
        let mut bytes: BTreeMap<NodeId, u64> = self.meta.nodes().keys().map(|node| (*node, 0)).collect();
        for (group, _) in self.shards() {
            for node in self.meta.serving_nodes(group) {
                bytes
                    .entry(node)
                    .and_modify(|bytes| *bytes += self.size(group).unwrap_or(0));
            }
        }
        bytes
    }

    /// Why no balancing plan can be made now.
    pub(super) fn planning_obstacle(self) -> Option<String> {
        let rebalancer = &self.supervisor.rebalancer;
        if !self.meta.rebalancing().moves.is_empty() || !rebalancer.required.is_empty() {
            return Some("Waiting for running moves to finish".to_owned());
        }
        if !self.meta.resharding().transfers.is_empty() {
            return Some("Waiting for running splits and merges to finish".to_owned());
        }
        let mut nodes = self.meta.nodes().keys().copied();
        if let Some(node) = nodes.find(|node| !self.is_reachable(*node) && !self.has_failed(*node)) {
            return Some(format!("Waiting for unreachable node {}", self.node_name(node)));
        }
        if self.now.monotonic.since(rebalancer.reachable.1) < STABLE_FOR {
            return Some("Waiting for the set of nodes to be stable".to_owned());
        }
        let mut reachable = rebalancer.reachable.0.iter().copied();
        if let Some(node) = reachable.find(|node| self.meta.has_peaks() && !self.has_reported_load(*node)) {
            return Some(format!("Measuring the load of node {}", self.node_name(node)));
        }
        if self.awaits_compaction() {
            return Some("Waiting for the space of moved replicas to be reclaimed".to_owned());
        }
        let is_unmeasured = |(group, _): &(GroupId, _)| {
            let lacks_segments = self.segments(*group).is_none();
            (self.size(*group).is_none() || lacks_segments || rebalancer.estimated.contains(group))
                && self.leader(*group).is_some()
        };
        let (group, _) = self.shards().find(is_unmeasured)?;
        Some(format!(
            "Measuring the size of database {}",
            self.meta.shard_name(group)?
        ))
    }

    /// Whether the last plan has just freed much of a disk. The space shows only after compaction, and until then the
    /// planner would take that disk for a smaller one.
    fn awaits_compaction(self) -> bool {
        let last_move = self.supervisor.rebalancer.last_move;
        let is_recent = last_move.is_some_and(|at| self.now.monotonic.since(at) < RECLAMATION_DELAY);
        let Some((plan, PlanEnd::Completed)) = self.meta.rebalancing().history.last().filter(|_| is_recent)
        else {
            return false;
        };
        plan.nodes.iter().any(|(node, planned)| {
            let freed = planned.bytes_before.saturating_sub(planned.bytes_after);
            self.free_bytes(*node).is_some_and(|free| freed > free / 10)
        })
    }

    /// Whether there is a plan that can still finish and whose sizes and load are still roughly right.
    pub(super) fn has_valid_plan(self) -> bool {
        let Some(plan) = &self.meta.rebalancing().plan else {
            return false;
        };
        let planned_bytes: u64 = plan.nodes.values().map(|node| node.bytes_before).sum();
        let final_bytes: u64 = plan.nodes.values().map(|node| node.bytes_after).sum();
        let bytes: u64 = self.bytes_by_node().values().sum();
        // A running plan adds and drops read replicas.
        let drift = match plan.started_ms {
            Some(_) => bytes.saturating_sub(planned_bytes.max(final_bytes)),
            None => bytes.abs_diff(planned_bytes),
        };
        let done = plan.steps.iter().filter(|step| step.state == MoveState::Done);
        let added = done
            .map(|step| {
                isize::from(step.change.kind == StepKind::Split)
                    - isize::from(step.change.kind == StepKind::Merge)
            })
            .sum();
        let has_drifted = drift > (planned_bytes / 4).max(MIN_DRIFT_BYTES)
            || plan
                .groups
                .saturating_add_signed(added)
                .abs_diff(self.meta.groups().len())
                > (plan.groups / 4).max(2);
        let mut pending = plan
            .steps
            .iter()
            .enumerate()
            .filter(|(_, step)| step.state == MoveState::Pending);
        // The space that a repack frees shows only after a while.
        let last_move = self.supervisor.rebalancer.last_move;
        let is_reclaimed = last_move.is_none_or(|at| self.now.monotonic.since(at) >= RECLAMATION_DELAY);
        let is_stuck = pending.any(|(index, step)| {
            let record = self.meta.group(step.change.group);
            step.change.to.is_some_and(|to| self.has_failed(to))
                || record.is_some_and(|record| self.has_failed_voter(record))
                || (step.change.is_repack()
                    && is_reclaimed
                    && self.repack_shortage(step.change.group).is_some())
                || (self.has_planned_slots(plan.id, index, step.change.group)
                    && !self.has_space_for(&self.remeasured(step.change)))
        });
        let planned_targets = self.meta.plan_details(plan.id).map(|details| &details.targets);
        let has_other_load = plan.started_ms.is_none()
            && planned_targets.is_some_and(|planned| *planned != self.changed_targets());
        // A cancelled plan stays, or its replacement would run without the user's approval.
        plan.is_cancelled || !(has_drifted || is_stuck || has_other_load)
    }

    /// Explains why the drain of a node cannot finish, even if all unreachable nodes return.
    pub(super) fn drain_obstacle(self, node: NodeId) -> Option<String> {
        let mut model = self.model(|_, _| true);
        for node in &mut model.cluster.nodes {
            if node.state == planner::NodeState::Unreachable {
                node.state = planner::NodeState::Active;
            }
        }
        let index = model.nodes.binary_search(&node).ok()?;
        let blocked_in = |cluster: &planner::Cluster| {
            let mut blocked = planner::required_moves(cluster).blocked;
            blocked.retain(|blocked| {
                let shard = cluster.shards.get(blocked.shard);
                shard.is_some_and(|shard| shard.voters.contains(&index))
            });
            blocked
        };
        let mut blocked = blocked_in(&model.cluster);
        if !blocked.is_empty() {
            planner::read_replicas::clear(&mut model.cluster);
            blocked = blocked_in(&model.cluster);
        }
        let named = blocked
            .iter()
            .take(MAX_NAMED)
            .filter_map(|blocked| self.describe(&model, blocked));
        let mut lines: Vec<String> = named
            .map(|blocked| format!("Database {}: {}.", blocked.database, blocked.message))
            .collect();
        if blocked.len() > MAX_NAMED {
            lines.push(format!(
                "{} more databases or shards are affected.",
                blocked.len() - MAX_NAMED
            ));
        }
        (!blocked.is_empty())
            .then(|| format!("cannot drain node {}. {}", self.node_name(node), lines.join(" ")))
    }
}
