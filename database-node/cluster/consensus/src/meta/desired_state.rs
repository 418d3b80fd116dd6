//! Derives each group's desired replicas from the nodes, the mode, the running switch and the running moves.
//!
//! This runs inside apply, so all nodes must use the same rules. New rules apply only from a new apply version.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::GroupId;

use super::{Forced, GroupRecord, META, Meta, Mode};
use crate::ids::{EntryId, Epoch, Incarnation, NodeId, ReplicaId};

impl Meta {
    /// Recomputes the desired state of all groups. The epoch advances if any of them changes.
    pub(super) fn recompute_desired(&mut self) {
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        self.recompute_desired_for(&groups);
    }

    /// Like [`Meta::recompute_desired`], for the given groups only.
    pub(super) fn recompute_desired_for(&mut self, groups: &[GroupId]) {
        let next = self.epoch.next();
        // Counting visits all groups, and each group settles with a command of its own.
        let needs_load = groups.iter().any(|group| {
            self.group(*group)
                .is_some_and(|record| !self.keeps_voters(*group, record))
        });
        let mut load = if needs_load { self.load() } else { BTreeMap::new() };
        let mut is_changed = false;
        for group in groups {
            let Some(record) = self.groups.get(group) else {
                continue;
            };
            let desired = self.desired(*group, record, &mut load);
            if let Some(record) = self.groups.get_mut(group) {
                is_changed |= record.set_desired(desired, next);
            }
        }
        if is_changed {
            self.epoch = next;
        }
    }

    /// The number of groups in which each active node votes, excluding the meta group.
    pub(super) fn load(&self) -> BTreeMap<NodeId, usize> {
        let mut load: BTreeMap<NodeId, usize> = self.active().map(|node| (node, 0)).collect();
        let records = self.groups.iter().filter(|(group, _)| **group != META);
        for node in records.flat_map(|(_, record)| &record.voters) {
            if let Some(count) = load.get_mut(node) {
                *count += 1;
            }
        }
        load
    }

    /// Whether only the planner chooses new voters for a group.
    fn keeps_voters(&self, group: GroupId, record: &GroupRecord) -> bool {
        group != META
            && self.is_planner_active()
            && record.voters.iter().any(|node| self.nodes.contains_key(node))
    }

    fn desired(&self, group: GroupId, record: &GroupRecord, load: &mut BTreeMap<NodeId, usize>) -> Desired {
        let target_mode = self.target_mode();
        let all_nodes = || self.nodes.keys().copied().collect::<BTreeSet<_>>();
        let remaining = record
            .voters
            .iter()
            .copied()
            .filter(|node| self.nodes.contains_key(node));
        let remaining: BTreeSet<NodeId> = remaining.collect();
        let is_kept = self.keeps_voters(group, record);
        let voters = match target_mode {
            _ if is_kept => remaining,
            // A merge needs the same voters in both shards.
            Mode::OneLeader { leader } if self.awaits_merge(record) => {
                self.active().chain([leader]).collect()
            }
            Mode::OneLeader { leader } if group != META => BTreeSet::from([leader]),
            Mode::OneLeader { leader } => {
                self.choose(record, meta_voters(self.active().count()), Some(leader), load)
            }
            Mode::Quorum if group == META => {
                self.choose(record, meta_voters(self.active().count()).max(3), None, load)
            }
            Mode::Quorum => {
                let count = self.replicas_under(self.policy_of(record));
                self.choose(record, usize::from(count), None, load)
            }
        };
        // Until a switch to quorum mode completes, every node keeps its replica, so that an abort leaves no trace.
        let keeps_all = group == META || self.mode != Mode::Quorum || target_mode != Mode::Quorum;
        let mut replicas = if keeps_all { all_nodes() } else { voters.clone() };
        // Draining nodes keep only the replicas that must still vote. They also keep the meta group's replica until
        // they are removed, because it tells them where to transfer the groups that they still lead.
        let is_active = |node: &NodeId| self.active().any(|active| active == *node);
        replicas.retain(|node| group == META || voters.contains(node) || is_active(node));
        replicas.extend(self.copy_target(group));
        replicas.extend(self.read_replicas(group));
        // A forced replica has the only copy of the data, so it stays until the group has settled.
        let is_member = |node: NodeId| self.nodes.contains_key(&node);
        if let Some(forced) = record.forced.filter(|forced| record.settled < forced.epoch)
            && is_member(forced.replica.node())
        {
            replicas.insert(forced.replica.node());
        }
        let leader = match target_mode {
            Mode::OneLeader { leader } if voters.contains(&leader) => leader,
            _ if is_kept && voters.contains(&record.leader) => record.leader,
            _ => spread_leader(group, &voters).unwrap_or(record.leader),
        };
        Desired {
            voters,
            replicas,
            leader,
        }
    }

    /// Whether a group keeps a quorum during the switch to one-leader mode, because its database still has several shards.
    /// Without one, losing the leader could tear a transaction across them.
    fn awaits_merge(&self, record: &GroupRecord) -> bool {
        let mut shards = record
            .shard
            .iter()
            .flat_map(|shard| self.shards_of(&shard.database));
        self.mode == Mode::Quorum && shards.nth(1).is_some()
    }

    /// Changes a group's desired voters and leader.
    pub(super) fn set_voters(&mut self, group: GroupId, voters: BTreeSet<NodeId>, leader: NodeId) {
        let next = self.epoch.next();
        let replicas = voters.clone();
        let desired = Desired {
            voters,
            replicas,
            leader,
        };
        if self
            .groups
            .get_mut(&group)
            .is_some_and(|record| record.set_desired(desired, next))
        {
            self.epoch = next;
        }
    }

    /// The rule of apply version 1: keeps as many voters as possible, then takes the nodes that vote in the fewest groups.
    fn select_by_count(
        &self,
        record: &GroupRecord,
        count: usize,
        required: Option<NodeId>,
        load: &BTreeMap<NodeId, usize>,
    ) -> BTreeSet<NodeId> {
        let mut chosen: BTreeSet<NodeId> = required.into_iter().collect();
        let mut candidates: Vec<NodeId> = self.active().filter(|node| !chosen.contains(node)).collect();
        candidates.sort_by_key(|node| {
            let votes_in = load.get(node).copied().unwrap_or_default();
            (
                !record.voters.contains(node),
                !record.replicas.contains_key(node),
                votes_in,
                *node,
            )
        });
        chosen.extend(candidates.into_iter().take(count.saturating_sub(chosen.len())));
        chosen
    }

    /// Chooses `count` voters, including `required`.
    fn choose(
        &self,
        record: &GroupRecord,
        count: usize,
        required: Option<NodeId>,
        load: &mut BTreeMap<NodeId, usize>,
    ) -> BTreeSet<NodeId> {
        let mut chosen = if self.has_rebalancing() {
            self.select_voters(record, count, required, load)
        } else {
            self.select_by_count(record, count, required, load)
        };
        if chosen.len() < count {
            // Too few nodes are active, so draining voters stay until they can be replaced.
            let staying = record.voters.iter().filter(|node| self.nodes.contains_key(node));
            let staying: Vec<NodeId> = staying.copied().filter(|node| !chosen.contains(node)).collect();
            chosen.extend(staying.into_iter().take(count - chosen.len()));
        }
        for node in chosen.iter().filter(|node| !record.voters.contains(node)) {
            *load.entry(*node).or_default() += 1;
        }
        chosen
    }
}

/// The number of meta group voters for this many active nodes.
fn meta_voters(active: usize) -> usize {
    match active {
        0..3 => 1,
        3..5 => 3,
        _ => 5,
    }
}

/// Chooses a leader among the voters, spreading leadership by group id.
fn spread_leader(group: GroupId, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let count = u64::try_from(voters.len()).ok().filter(|count| *count > 0)?;
    let offset = usize::try_from(group.get() % count).ok()?;
    voters.iter().nth(offset).copied()
}

struct Desired {
    voters: BTreeSet<NodeId>,
    replicas: BTreeSet<NodeId>,
    leader: NodeId,
}

impl GroupRecord {
    /// Sets the desired state, and returns whether it changed.
    fn set_desired(&mut self, desired: Desired, epoch: Epoch) -> bool {
        let is_same = self.voters == desired.voters
            && self.leader == desired.leader
            && self.replicas.keys().eq(desired.replicas.iter());
        if is_same {
            return false;
        }
        let undesired = self
            .replicas
            .iter()
            .filter(|(node, _)| !desired.replicas.contains(node));
        let undesired: Vec<(NodeId, ReplicaId)> =
            undesired.map(|(node, replica)| (*node, *replica)).collect();
        for (node, replica) in undesired {
            self.replicas.remove(&node);
            self.retiring.insert(node, replica);
        }
        for node in &desired.replicas {
            if let Some(replica) = self.retiring.remove(node) {
                self.replicas.insert(*node, replica);
            } else if !self.replicas.contains_key(node) {
                self.assign_new_replica(*node);
            }
        }
        (self.voters, self.leader, self.epoch) = (desired.voters, desired.leader, epoch);
        true
    }

    /// Starts a new incarnation from `replica`, and gives all other replicas new ids. `meta` is the meta group's
    /// incarnation, or `None` when the meta group itself is forced. That needs no confirmation, because committing this
    /// command proves that the group works.
    pub(super) fn force_replica(
        &mut self,
        replica: ReplicaId,
        fork: EntryId,
        epoch: Epoch,
        meta: Option<Incarnation>,
    ) {
        let node = replica.node();
        let from = match self.unconfirmed() {
            Some(before) => {
                // The abandoned replica may return with a longer log than the others.
                self.superseded.insert(before.replica.node(), before.replica);
                self.abandoned.insert(self.incarnation);
                before.from
            }
            None => {
                self.superseded.clone_from(&self.replicas);
                self.superseded.append(&mut self.retiring);
                self.abandoned.clear();
                self.incarnation
            }
        };
        self.superseded.remove(&node);
        self.retiring.clear();
        self.incarnation = self.incarnation.next(node);
        if let Some(meta) = meta {
            self.incarnation = self.incarnation.under_meta(meta);
        } else {
            self.superseded.clear();
        }
        self.forced = Some(Forced {
            replica,
            epoch,
            fork,
            from,
            is_confirmed: meta.is_none(),
        });
        self.replicas.insert(node, replica);
        let others: Vec<NodeId> = self.replicas.keys().copied().collect();
        for other in others.into_iter().filter(|other| *other != node) {
            self.assign_new_replica(other);
        }
    }

    /// Assigns a replica of a new generation to a node.
    pub(super) fn assign_new_replica(&mut self, node: NodeId) -> ReplicaId {
        let generation = self.generations.entry(node).or_default();
        *generation = generation.saturating_add(1);
        let replica = ReplicaId::new(node, *generation);
        self.replicas.insert(node, replica);
        replica
    }
}
