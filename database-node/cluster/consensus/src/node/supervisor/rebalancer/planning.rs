//! Translates between the meta group's state and the planner, and decides when a plan is due.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{Blocked, MoveReason, MoveState};
use pliantdb_planner as planner;

use super::STABLE_FOR;
use super::resharding::{Resharded, Steps};
use super::view::View;
use crate::ids::NodeId;
use crate::meta::{GroupRecord, Move, NodeState, PlanEnd, PlannedNode, Policy, StepKind};

/// The most moves in one plan, which every node keeps in memory. The next plan continues the work.
const MAX_PLAN_MOVES: usize = 1_000;
/// Growth below this does not make a plan stale, whatever share of the data it is.
const MIN_DRIFT_BYTES: u64 = 64 << 20;
/// How long nodes are given to drop the files of removed replicas.
const RECLAMATION_DELAY: Duration = Duration::from_secs(5);
/// The most databases that a refused drain names.
const MAX_NAMED: usize = 10;

/// The planner's input, with the ids behind its indexes.
pub(super) struct Model {
    pub(super) cluster: planner::Cluster,
    pub(super) nodes: Vec<NodeId>,
    pub(super) groups: Vec<GroupId>,
}

impl Model {
    fn to_move(&self, planned: &planner::Move) -> Option<Move> {
        let (kind, from, to) = match planned.action {
            planner::Action::MoveReplica { from, to } => (StepKind::MoveReplica, Some(from), Some(to)),
            planner::Action::AddReplica { to } => (StepKind::AddReplica, None, Some(to)),
            planner::Action::RemoveReplica { from } => (StepKind::RemoveReplica, Some(from), None),
            planner::Action::TransferLeader { from, to } => (StepKind::TransferLeader, Some(from), Some(to)),
        };
        let node = |index: Option<usize>| self.nodes.get(index?).copied();
        let copies = matches!(kind, StepKind::MoveReplica | StepKind::AddReplica);
        Some(Move {
            group: *self.groups.get(planned.shard)?,
            kind,
            from: node(from),
            to: node(to),
            reason: match planned.reason {
                planner::Reason::Repair => MoveReason::Repair,
                planner::Reason::Drain => MoveReason::Drain,
                planner::Reason::ReplicationFactor => MoveReason::ReplicationFactor,
                planner::Reason::Placement => MoveReason::Placement,
                planner::Reason::ByteBalance => MoveReason::ByteBalance,
                planner::Reason::LeaderBalance => MoveReason::LeaderBalance,
            },
            bytes: if copies {
                self.cluster.shards.get(planned.shard)?.bytes
            } else {
                0
            },
        })
    }
}

impl View<'_> {
    fn node_state(self, node: NodeId, state: NodeState) -> planner::NodeState {
        match state {
            _ if self.has_failed(node) => planner::NodeState::Failed,
            NodeState::Draining => planner::NodeState::Draining,
            NodeState::Active if self.is_reachable(node) => planner::NodeState::Active,
            NodeState::Active => planner::NodeState::Unreachable,
        }
    }

    fn rule(self, policy: &Policy) -> planner::Rule {
        let mut numbers: BTreeMap<Option<&str>, u32> = BTreeMap::new();
        let nodes = self.meta.nodes().keys().map(|node| planner::Candidate {
            is_eligible: policy.allows(*node),
            is_preferred: policy.preferred.contains(node),
            domains: self.meta.domains(policy, *node).map(|domain| {
                let next = numbers.len() as u32;
                *numbers.entry(domain).or_insert(next)
            }),
        });
        planner::Rule {
            replicas: self.meta.replicas_under(policy).into(),
            nodes: nodes.collect(),
        }
    }

    fn model(self, can_move: impl Fn(GroupId, &GroupRecord) -> bool) -> Model {
        let nodes: Vec<NodeId> = self.meta.nodes().keys().copied().collect();
        let states = self.meta.nodes().iter().map(|(id, node)| planner::Node {
            state: self.node_state(*id, node.state),
            free_bytes: self.free_bytes(*id),
        });
        let default = Policy::default();
        let mut cluster = planner::Cluster {
            nodes: states.collect(),
            rules: vec![self.rule(&default)],
            shards: Vec::new(),
        };
        let mut groups = Vec::new();
        for (group, record) in self.shards() {
            let running = self.meta.rebalancing().moves.get(&group);
            let copying = running
                .filter(|running| running.is_copying())
                .map(|running| running.change);
            let staying = record
                .voters
                .iter()
                .filter(|node| copying.is_none_or(|change| change.from != Some(**node)));
            let voters = staying.copied().chain(copying.and_then(|change| change.to));
            let voters: Vec<usize> = voters
                .filter_map(|node| nodes.binary_search(&node).ok())
                .collect();
            let leader = nodes
                .binary_search(&record.leader)
                .ok()
                .filter(|leader| voters.contains(leader));
            let Some(leader) = leader.or(voters.last().copied()) else {
                continue;
            };
            let policy = self.meta.policy_of(record);
            let rule = if *policy == default {
                0
            } else {
                cluster.rules.len()
            };
            if rule != 0 {
                cluster.rules.push(self.rule(policy));
            }
            groups.push(group);
            cluster.shards.push(planner::Shard {
                rule,
                bytes: self.size(group).unwrap_or(0),
                load: self
                    .supervisor
                    .rebalancer
                    .load
                    .get(&group)
                    .map_or(0, |(_, load)| *load as u64),
                voters,
                leader,
                is_pinned: running.is_some() || self.meta.is_transferring(group) || !can_move(group, record),
            });
        }
        Model {
            cluster,
            nodes,
            groups,
        }
    }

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
    pub(super) fn required_moves(self) -> (Vec<Move>, Vec<Blocked>) {
        let model =
            self.model(|group, record| self.leader(group).is_some() && record.unconfirmed().is_none());
        let (moves, blocked) = self.translate(&model, &planner::required_moves(&model.cluster));
        // Leadership transfers come first, because writes fail until then.
        ([self.full_disk_moves(), moves].concat(), blocked)
    }

    pub(super) fn balancing_moves(self) -> (Steps, Vec<Blocked>, BTreeMap<NodeId, PlannedNode>) {
        let mut model = self.model(|_, record| {
            record.is_settled() && !self.has_failed_voter(record) && !self.meta.is_restoring_group(record)
        });
        let Resharded {
            mut steps,
            repacks,
            shards,
            blocked: oversized,
            is_merging,
        } = self.reshard(&mut model);
        let (balancing, mut blocked) = self.translate(&model, &planner::balancing_moves(&model.cluster));
        blocked.extend(oversized);
        if !is_merging {
            steps.extend(
                balancing
                    .into_iter()
                    .filter_map(|change| Some((change, shards.get(&change.group)?.clone()))),
            );
            steps.extend(repacks);
        }
        let nodes = self.bytes_by_node().into_iter().map(|(node, bytes_before)| {
            let total = |end: fn(&Move) -> Option<NodeId>| -> u64 {
                steps
                    .iter()
                    .map(|(change, _)| change)
                    .filter(|change| end(change) == Some(node))
                    .map(|change| change.bytes)
                    .sum()
            };
            let planned = PlannedNode {
                name: self.node_name(node).to_owned(),
                bytes_before,
                bytes_after: (bytes_before + total(|change| change.to))
                    .saturating_sub(total(|change| change.from)),
            };
            (node, planned)
        });
        let nodes = nodes.collect();
        (steps, blocked, nodes)
    }

    fn has_failed_voter(self, record: &GroupRecord) -> bool {
        record.voters.iter().any(|node| self.has_failed(*node))
    }

    fn bytes_by_node(self) -> BTreeMap<NodeId, u64> {
        let mut bytes: BTreeMap<NodeId, u64> = self.meta.nodes().keys().map(|node| (*node, 0)).collect();
        for (group, record) in self.shards() {
            for node in &record.voters {
                bytes
                    .entry(*node)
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

    /// Whether there is a plan that can still finish and whose sizes are still roughly right.
    pub(super) fn has_valid_plan(self) -> bool {
        let Some(plan) = &self.meta.rebalancing().plan else {
            return false;
        };
        let planned_bytes: u64 = plan.nodes.values().map(|node| node.bytes_before).sum();
        let drift = planned_bytes.abs_diff(self.bytes_by_node().values().sum());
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
        // A cancelled plan stays, or its replacement would run without the user's approval.
        plan.is_cancelled || !(has_drifted || is_stuck)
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
        let mut blocked = planner::required_moves(&model.cluster).blocked;
        blocked.retain(|blocked| {
            let shard = model.cluster.shards.get(blocked.shard);
            shard.is_some_and(|shard| shard.voters.contains(&index))
        });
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
