//! Placement filters in one-leader mode, which a cluster passes through after a restore or an unsafe recovery.
//!
//! In that mode, the desired state has a learner on every node. The supervisor *withholds* those that a filter excludes: it
//! does not add them to their groups. The switch to quorum mode then chooses eligible voters and drops the other replicas.
//!
//! Applying a command depends on nothing here, so nodes of all releases compute the same state.

use std::collections::BTreeSet;

use pliantdb_core::DatabaseName;

use super::{GroupRecord, Meta, Mode, Policy, Rule};
use crate::ids::{NodeId, ReplicaId};
use crate::membership::Members;

/// Encloses a filter that is packed into [`Rule::prefer`]. No valid expression starts with it.
const DELIMITER: char = '\0';

impl Rule {
    /// The rule as the user wrote it: the reverse of [`Meta::storable`].
    #[must_use]
    pub fn unpacked(&self) -> Self {
        let mut rule = self.clone();
        if let Some((filter, prefer)) = self.packed() {
            rule.filter = Some(filter.to_owned());
            rule.prefer = (!prefer.is_empty()).then(|| prefer.to_owned());
        }
        rule
    }

    fn packed(&self) -> Option<(&str, &str)> {
        self.prefer
            .as_ref()?
            .strip_prefix(DELIMITER)?
            .split_once(DELIMITER)
    }

    fn has_filter(&self) -> bool {
        self.filter.is_some() || self.packed().is_some()
    }
}

impl Meta {
    /// Gives a restored database its filter. No node is eligible until the meta leader has evaluated it.
    pub(crate) fn inherit_filter(&mut self, database: &DatabaseName, filter: &str) {
        let policy = self.rebalancing.policies.entry(database.clone()).or_default();
        (policy.rule.filter, policy.eligible) = (Some(filter.to_owned()), Some(BTreeSet::new()));
    }

    /// The form in which a database's policy is proposed.
    ///
    /// Every apply version rejects [`Rule::filter`] in one-leader mode. A filter can still be enforced if it replaces
    /// another, or if a restored database has not been copied yet. It is then packed into [`Rule::prefer`], which apply
    /// does not interpret.
    #[must_use]
    pub fn storable(&self, database: &DatabaseName, mut policy: Policy) -> Policy {
        let is_enforceable = self.database(database).is_some_and(|(_, record)| {
            let is_restored = record.initial_members == Members::default();
            let stored = &self.policy(database).rule;
            // A switch has checked that the stored rule leaves enough nodes.
            let fits_switch = self.switch.is_none() || stored.unpacked() == policy.rule;
            fits_switch && (stored.has_filter() || (is_restored && self.nodes.len() == 1))
        });
        let rule = &mut policy.rule;
        if self.mode != Mode::Quorum
            && is_enforceable
            && let Some(filter) = rule.filter.take_if(|filter| !filter.contains(DELIMITER))
        {
            let prefer = rule.prefer.take().unwrap_or_default();
            rule.prefer = Some(format!("{DELIMITER}{filter}{DELIMITER}{prefer}"));
        }
        policy
    }

    fn is_withheld(&self, record: &GroupRecord, node: NodeId) -> bool {
        if self.mode == Mode::Quorum || record.voters.contains(&node) {
            return false;
        }
        let policy = self.policy_of(record);
        let is_survivor = record.forced.is_some_and(|forced| forced.replica.node() == node);
        policy.rule.has_filter() && !policy.allows(node) && !is_survivor
    }

    /// Whether a node has a desired replica of a group that is not withheld.
    #[must_use]
    pub fn is_assigned(&self, record: &GroupRecord, node: NodeId) -> bool {
        record.replicas.contains_key(&node) && !self.is_withheld(record, node)
    }

    /// A group's desired replicas that are not withheld.
    pub fn assigned_replicas(&self, record: &GroupRecord) -> impl Iterator<Item = ReplicaId> {
        let replicas = record.replicas.values().copied();
        replicas.filter(move |replica| !self.is_withheld(record, replica.node()))
    }

    /// The members that a group should have. A withheld learner that is already a member stays, because its node keeps the
    /// data and reads from it.
    pub(crate) fn target_members(&self, record: &GroupRecord, current: &Members) -> Members {
        let mut learners = record.learner_replicas();
        learners.retain(|replica| current.contains(*replica) || !self.is_withheld(record, replica.node()));
        Members::new(record.voter_replicas(), learners)
    }

    /// Explains which filter forbids a switch to one-leader mode under `leader`; `None` if none does.
    pub(crate) fn one_leader_obstacle(&self, leader: NodeId) -> Option<String> {
        let node = &self.nodes.get(&leader)?.name;
        self.shards().find_map(|(_, record, shard)| {
            let database = &shard.database;
            if self.is_withheld(record, leader) {
                return Some(format!(
                    "the placement filter of database {database} excludes node {node}; promote another node, or switch to \
                     quorum mode"
                ));
            }
            // Apply refuses the switch for any other filter.
            (self.mode == Mode::Quorum && self.policy(database).rule.packed().is_some()).then(|| {
                format!("one-leader mode copies every database to every node; remove the placement filter of database {database} first")
            })
        })
    }
}
