//! Translates between the meta group's state and the planner's model.

use std::collections::BTreeMap;

use pliantdb_core::admin::rebalance::{MoveReason, MoveState};
use pliantdb_core::{DatabaseName, GroupId};
use pliantdb_planner as planner;
use pliantdb_planner::capacity::Peaks;

use super::view::View;
use crate::ids::NodeId;
use crate::meta::{GroupRecord, Move, NodeState, Policy, StepKind, width};

/// For how long byte balance does not undo a move. It covers the next nightly window.
const RETURN_DELAY_MS: u64 = 25 * 3_600_000;

/// The planner's input, with the ids behind its indexes.
pub(super) struct Model {
    pub(super) cluster: planner::Cluster,
    pub(super) nodes: Vec<NodeId>,
    pub(super) groups: Vec<GroupId>,
}

impl Model {
    pub(super) fn to_move(&self, planned: &planner::Move) -> Option<Move> {
        let kind = match planned.action {
            planner::Action::MoveReplica { .. } => StepKind::MoveReplica,
            planner::Action::AddReplica { .. } => StepKind::AddReplica,
            planner::Action::RemoveReplica { .. } => StepKind::RemoveReplica,
            planner::Action::TransferLeader { .. } => StepKind::TransferLeader,
            planner::Action::AddReadReplica { .. } => StepKind::AddReadReplica,
            planner::Action::RemoveReadReplica { .. } => StepKind::RemoveReadReplica,
        };
        let (from, to) = planned.action.nodes();
        let node = |index: Option<usize>| self.nodes.get(index?).copied();
        let copies = to.is_some() && kind != StepKind::TransferLeader;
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
                planner::Reason::LoadBalance => MoveReason::ShardLoad,
                planner::Reason::ByteBalance => MoveReason::ByteBalance,
                planner::Reason::LeaderBalance => MoveReason::LeaderBalance,
                planner::Reason::ReadReplicas => MoveReason::ReadReplicas,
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

    /// The nodes that recent plans for the same nodes have moved each group away from. Disk sizes are estimates, so on nearly
    /// full disks each plan could otherwise find a reason to undo the last.
    fn former_voters(self, nodes: &[NodeId]) -> BTreeMap<GroupId, Vec<usize>> {
        let plans = self.meta.rebalancing().history.iter().map(|(plan, _)| plan);
        let recent = plans.filter(|plan| {
            let age = plan
                .started_ms
                .map(|started| self.now.wall_ms.saturating_sub(started));
            age.is_some_and(|age| age < RETURN_DELAY_MS) && plan.nodes.keys().eq(nodes)
        });
        let mut former: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for step in recent.flat_map(|plan| &plan.steps) {
            if step.state == MoveState::Done && step.change.reason == MoveReason::ByteBalance {
                let from = step.change.from.and_then(|from| nodes.binary_search(&from).ok());
                former.entry(step.change.group).or_default().extend(from);
            }
        }
        former
    }

    /// The cluster at the week's peak.
    pub(super) fn model(self, can_move: impl Fn(GroupId, &GroupRecord) -> bool) -> Model {
        self.model_with(can_move, |database| {
            self.meta.weekly_peaks(database, self.now.wall_ms)
        })
    }

    pub(super) fn model_with(
        self,
        can_move: impl Fn(GroupId, &GroupRecord) -> bool,
        peaks: impl Fn(&DatabaseName) -> Peaks,
    ) -> Model {
        let nodes: Vec<NodeId> = self.meta.nodes().keys().copied().collect();
        let states = self.meta.nodes().iter().map(|(id, node)| planner::Node {
            state: self.node_state(*id, node.state),
            free_bytes: self.free_bytes(*id),
            millicores: self.millicores(*id),
        });
        let default = Policy::default();
        let mut cluster = planner::Cluster {
            nodes: states.collect(),
            rules: vec![self.rule(&default)],
            shards: Vec::new(),
        };
        let (mut groups, mut former_voters) = (Vec::new(), self.former_voters(&nodes));
        for (group, record) in self.shards() {
            let running = self.meta.rebalancing().moves.get(&group);
            let copying = running
                .filter(|running| running.is_copying())
                .map(|running| running.change);
            let staying = record
                .voters
                .iter()
                .filter(|node| copying.is_none_or(|change| change.from != Some(**node)));
            let joining = copying.filter(|change| change.kind != StepKind::AddReadReplica);
            let voters = staying.copied().chain(joining.and_then(|change| change.to));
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
            let read_replicas = self
                .meta
                .read_replicas(group)
                .filter_map(|node| nodes.binary_search(&node).ok());
            let read_replicas: Vec<usize> = read_replicas.filter(|node| !voters.contains(node)).collect();
            let shard = record.shard.as_ref().filter(|shard| !shard.range().is_empty());
            groups.push(group);
            cluster.shards.push(planner::Shard {
                rule,
                bytes: self.size(group).unwrap_or(0),
                peaks: shard.map(|shard| peaks(&shard.database)).unwrap_or_default(),
                share: shard.map_or(0.0, |shard| {
                    let slots = shard.entry.slots;
                    f64::from(width(&shard.range(), slots)) / f64::from(slots.subslot_count())
                }),
                voters,
                leader,
                wanted_read_replicas: read_replicas.len(),
                read_replicas,
                former_voters: former_voters.remove(&group).unwrap_or_default(),
                is_pinned: running.is_some() || self.meta.is_transferring(group) || !can_move(group, record),
            });
        }
        Model {
            cluster,
            nodes,
            groups,
        }
    }
}
