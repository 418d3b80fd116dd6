//! Placement rules as the meta group stores them, and the choice of a group's first voters.
//!
//! The meta leader evaluates expressions before it proposes a policy. Applying a command only reads the results.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{DatabaseName, GroupId};
use serde::{Deserialize, Serialize};

use super::{GroupRecord, META, Meta, NodeState};
use crate::ids::NodeId;

/// The node attribute over which replicas spread by default.
pub const ZONE: &str = "zone";
/// The node attribute over which replicas spread within a zone.
pub const MACHINE: &str = "machine";

/// A database's placement rule, as the user wrote it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// Overrides the cluster's replication factor.
    pub replication_factor: Option<u8>,
    /// The expression behind [`Policy::eligible`].
    pub filter: Option<String>,
    /// The expression behind [`Policy::preferred`]. Read a stored rule through [`Rule::unpacked`].
    pub prefer: Option<String>,
    /// Overrides [`ZONE`].
    pub spread_by: Option<String>,
}

/// A rule and its result for the nodes that the cluster had when it was evaluated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub rule: Rule,
    /// The nodes that may hold a replica; `None` for all. A new node is excluded until the rule is evaluated again.
    pub eligible: Option<BTreeSet<NodeId>>,
    /// The nodes that are chosen first.
    pub preferred: BTreeSet<NodeId>,
}

static DEFAULT_POLICY: Policy = Policy {
    rule: Rule {
        replication_factor: None,
        filter: None,
        prefer: None,
        spread_by: None,
    },
    eligible: None,
    preferred: BTreeSet::new(),
};

impl Policy {
    /// Whether a node may hold a replica.
    #[must_use]
    pub fn allows(&self, node: NodeId) -> bool {
        self.eligible
            .as_ref()
            .is_none_or(|eligible| eligible.contains(&node))
    }

    /// The attribute over which replicas spread first.
    #[must_use]
    pub fn spread_by(&self) -> &str {
        self.rule.spread_by.as_deref().unwrap_or(ZONE)
    }
}

impl Meta {
    /// A database's policy. It may be set before the database is created.
    #[must_use]
    pub fn policy(&self, database: &DatabaseName) -> &Policy {
        self.rebalancing.policies.get(database).unwrap_or(&DEFAULT_POLICY)
    }

    pub(crate) fn policy_of(&self, record: &GroupRecord) -> &Policy {
        let shard = record.shard.as_ref();
        shard.map_or(&DEFAULT_POLICY, |shard| self.policy(&shard.database))
    }

    /// The first group of a database. [`Meta::shards_of`] returns all of them.
    #[must_use]
    pub fn database(&self, name: &DatabaseName) -> Option<(GroupId, &GroupRecord)> {
        let mut groups = self.groups.iter().map(|(group, record)| (*group, record));
        groups.find(|(_, record)| record.shard.as_ref().is_some_and(|shard| shard.database == *name))
    }

    /// The replication factor under a policy.
    #[must_use]
    pub fn replicas_under(&self, policy: &Policy) -> u8 {
        policy.rule.replication_factor.unwrap_or(self.replication_factor)
    }

    /// A node's own attributes, plus the topology that was assigned to it.
    #[must_use]
    pub fn attributes(&self, node: NodeId) -> BTreeMap<String, String> {
        let mut attributes = self.rebalancing.topology.get(&node).cloned().unwrap_or_default();
        attributes.extend(
            self.nodes
                .get(&node)
                .into_iter()
                .flat_map(|node| node.attributes.clone()),
        );
        attributes
    }

    /// One of [`Meta::attributes`].
    #[must_use]
    pub fn attribute(&self, node: NodeId, name: &str) -> Option<&str> {
        let own = self.nodes.get(&node)?.attributes.get(name);
        let assigned = || self.rebalancing.topology.get(&node)?.get(name);
        own.or_else(assigned).map(String::as_str)
    }

    /// A node's failure domains under a policy, widest first. Nodes without an attribute share one domain.
    pub(crate) fn domains(&self, policy: &Policy, node: NodeId) -> [Option<&str>; 2] {
        [policy.spread_by(), MACHINE].map(|name| self.attribute(node, name))
    }

    /// The active nodes that a policy allows.
    pub fn candidates(&self, policy: &Policy) -> impl Iterator<Item = NodeId> {
        self.active().filter(|node| policy.allows(*node))
    }

    /// Whether a group is settled, has no running move, and needs no move for a drain or its replication factor.
    ///
    /// Restarts, node removal and mode switches wait for this.
    #[must_use]
    pub fn is_in_place(&self, group: GroupId, record: &GroupRecord) -> bool {
        if !record.is_settled() || self.rebalancing.moves.contains_key(&group) || self.is_transferring(group)
        {
            return false;
        }
        if group == META || !self.is_planner_active() {
            return true;
        }
        let policy = self.policy_of(record);
        let desired = usize::from(self.replicas_under(policy));
        let is_draining = |node: &NodeId| {
            self.nodes
                .get(node)
                .is_some_and(|node| node.state == NodeState::Draining)
        };
        let needs_target = record.voters.len() < desired || record.voters.iter().any(is_draining);
        let has_target = || self.candidates(policy).any(|node| !record.voters.contains(&node));
        record.voters.len() <= desired && !(needs_target && has_target())
    }

    /// Chooses up to `count` voters, including `required`: for a new group, for a mode switch, and for the meta group.
    ///
    /// Choosing again from the result returns the same voters.
    pub(super) fn select_voters(
        &self,
        record: &GroupRecord,
        count: usize,
        required: Option<NodeId>,
        load: &BTreeMap<NodeId, usize>,
    ) -> BTreeSet<NodeId> {
        let policy = self.policy_of(record);
        let candidates: BTreeSet<NodeId> = self.candidates(policy).collect();
        let mut chosen: BTreeSet<NodeId> = required.into_iter().collect();
        while chosen.len() < count {
            let best = candidates.difference(&chosen).min_by_key(|node| {
                (
                    self.shared_domains(policy, **node, &chosen),
                    !policy.preferred.contains(node),
                    !record.voters.contains(node),
                    !record.replicas.contains_key(node),
                    load.get(node),
                    **node,
                )
            });
            let Some(best) = best.copied() else { break };
            chosen.insert(best);
        }
        let crowding = |voters: &BTreeSet<NodeId>| {
            let shared = voters
                .iter()
                .map(|node| self.shared_domains(policy, *node, voters));
            shared.fold([0, 0], |[zones, machines], [zone, machine]| {
                [zones + zone, machines + machine]
            })
        };
        let can_stay = record.voters.len() == chosen.len()
            && record.voters.is_subset(&candidates)
            && required.is_none_or(|required| record.voters.contains(&required))
            && crowding(&record.voters) <= crowding(&chosen);
        if can_stay { record.voters.clone() } else { chosen }
    }

    /// How many of `others` share each of a node's failure domains.
    pub(super) fn shared_domains(
        &self,
        policy: &Policy,
        node: NodeId,
        others: &BTreeSet<NodeId>,
    ) -> [usize; 2] {
        let [zone, machine] = self.domains(policy, node);
        let others = others.iter().map(|other| self.domains(policy, *other));
        others.fold([0, 0], |[zones, machines], [other_zone, other_machine]| {
            [
                zones + usize::from(other_zone == zone),
                machines + usize::from(other_machine == machine),
            ]
        })
    }
}
