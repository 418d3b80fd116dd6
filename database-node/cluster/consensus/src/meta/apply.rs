//! Applies commands to the meta group's state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::Shard;
use pliantdb_storage::internal::node::StandaloneContents;

use super::{
    Consent, Failover, Force, GroupRecord, Layout, META, Meta, MetaCommand, MetaOutcome, MetaRejection, Mode,
    NodeRecord, NodeState, Switch,
};
use crate::ids::{EntryId, Epoch, Incarnation, NodeId, ReplicaId};
use crate::membership::Members;
use crate::seeded_bugs::{SeededBug, has};

type Outcome = Result<MetaOutcome, MetaRejection>;

/// The smallest cluster that keeps a majority after losing any one node.
const MAJORITY_NODES: usize = 3;

impl Meta {
    /// Applies the command at log index `index`. A rejected command changes nothing.
    ///
    /// # Errors
    /// [`MetaRejection`], which is the same on every node.
    pub fn apply(&mut self, command: &MetaCommand, index: u64) -> Outcome {
        self.check_version(command)?;
        let (mode, failover) = (self.mode, self.failover);
        let plan_inputs = self.plan_inputs();
        let outcome = match command {
            MetaCommand::AddNode {
                name,
                token,
                attributes,
                apply_version,
            } => self.add_node(NodeRecord {
                name: name.clone(),
                token: *token,
                attributes: attributes.clone(),
                state: NodeState::Active,
                apply_version: *apply_version,
            }),
            MetaCommand::SetApplyVersion { node, apply_version } => {
                self.node(*node)?.apply_version = *apply_version;
                Ok(MetaOutcome::Done)
            }
            MetaCommand::SetDraining { node, is_draining } => self.set_draining(*node, *is_draining),
            MetaCommand::RemoveNode { node, is_lost } => self.remove_node(*node, *is_lost),
            MetaCommand::CreateDatabase { name, slots } => self.create_database(name, Layout::single(*slots)),
            MetaCommand::CreateShardedDatabase { name, layout } => self.create_database(name, *layout),
            MetaCommand::DeleteDatabase { name } => self.delete_database(name),
            MetaCommand::SetAttributes { node, attributes } => {
                self.node(*node)?.attributes.clone_from(attributes);
                Ok(MetaOutcome::Done)
            }
            MetaCommand::ChangeAccounts(change) => {
                self.accounts.change(change)?;
                Ok(MetaOutcome::Done)
            }
            MetaCommand::Switch { to } => self.begin_switch(*to),
            MetaCommand::EnterDefaultMode => self.enter_default_mode(),
            MetaCommand::OverrideDefaultMode => {
                self.has_default_mode = false;
                Ok(MetaOutcome::Done)
            }
            MetaCommand::AbortSwitch { switch } => self.abort_switch(*switch),
            MetaCommand::Settled { group, epoch } => self.settle(*group, *epoch),
            MetaCommand::SetFailover(failover) => self.set_failover(*failover),
            MetaCommand::SetReplicationFactor(factor) => self.set_replication_factor(*factor),
            MetaCommand::ReplaceReplica { group, replica } => self.replace_replica(*group, *replica),
            MetaCommand::Force(force) => self.force(force),
            MetaCommand::ForceAnother {
                group,
                epoch,
                replica,
                fork,
                lost_leader,
            } => {
                let outcome = self.force_another(*group, *epoch, *replica, *fork);
                if outcome.is_ok() {
                    self.replace_lost_leader(*lost_leader, replica.node());
                }
                outcome
            }
            MetaCommand::ConfirmForce { group, epoch } => self.confirm_force(*group, *epoch),
            MetaCommand::Rebalance(command) => {
                self.apply_rebalance(command, index).map(|()| MetaOutcome::Done)
            }
            MetaCommand::Reshard(command) => self.apply_reshard(command, index).map(|()| MetaOutcome::Done),
            MetaCommand::Restore(command) => self.apply_restore(command).map(|()| MetaOutcome::Done),
            // It changes no desired state.
            MetaCommand::Integrity(command) => return self.apply_integrity(command),
            MetaCommand::ArmFailover { as_of } => {
                if self.unarmed_since == Some(*as_of) && self.switch.is_none() {
                    self.unarmed_since = None;
                }
                Ok(MetaOutcome::Done)
            }
        }?;
        self.prune_rebalancing(plan_inputs);
        self.prune_resharding();
        self.prune_read_replicas();
        match command.single_affected_group(&outcome) {
            Some(group) => self.recompute_desired_for(&[group]),
            None => self.recompute_desired(),
        }
        self.finish_switch();
        self.update_under_replication();
        // The current leader may not know yet that it needs a lease.
        if (mode, failover) != (self.mode, self.failover) || self.switch.is_some() {
            self.unarmed_since = Some(index);
        }
        // The apply version rises once every node supports it, and never falls.
        let min_supported = self.nodes.values().map(|node| node.apply_version).min();
        self.apply_version = self.apply_version.max(min_supported.unwrap_or_default());
        Ok(outcome)
    }

    fn node(&mut self, node: NodeId) -> Result<&mut NodeRecord, MetaRejection> {
        self.nodes.get_mut(&node).ok_or(MetaRejection::UnknownNode(node))
    }

    pub(super) fn refuse_during_switch(&self) -> Result<(), MetaRejection> {
        self.switch
            .map_or(Ok(()), |switch| Err(MetaRejection::SwitchInProgress(switch.id)))
    }

    pub(super) fn meta_incarnation(&self) -> Incarnation {
        let record = self.groups.get(&META);
        record.map_or(Incarnation::FIRST, |record| record.incarnation)
    }

    fn require_nodes(&self, what: &str, needed: usize, found: usize) -> Result<(), MetaRejection> {
        if found < needed {
            let what = what.to_owned();
            Err(MetaRejection::TooFewNodes { what, needed, found })
        } else {
            Ok(())
        }
    }

    fn add_node(&mut self, node: NodeRecord) -> Outcome {
        for (id, known) in &self.nodes {
            if known.token == node.token {
                return Ok(MetaOutcome::Node(*id));
            }
            if known.name == node.name {
                let (name, node) = (node.name, *id);
                return Err(MetaRejection::NameTaken { name, node });
            }
        }
        if node.apply_version < self.apply_version {
            return Err(MetaRejection::Invalid(format!(
                "the node supports apply version {}, but the cluster writes version {}; upgrade the node",
                node.apply_version, self.apply_version
            )));
        }
        self.last_node += 1;
        let id = NodeId::new(self.last_node);
        self.nodes.insert(id, node);
        Ok(MetaOutcome::Node(id))
    }

    fn set_draining(&mut self, node: NodeId, is_draining: bool) -> Outcome {
        let state = self.node(node)?.state;
        if is_draining && state == NodeState::Active {
            self.refuse_if_leader(node)?;
            let remaining = self.active().count() - 1;
            if self.mode == Mode::Quorum || self.target_mode() == Mode::Quorum {
                self.require_nodes("quorum mode", usize::from(self.replication_factor), remaining)?;
            }
            self.require_failover_nodes(remaining)?;
        }
        self.node(node)?.state = if is_draining {
            NodeState::Draining
        } else {
            NodeState::Active
        };
        Ok(MetaOutcome::Done)
    }

    fn refuse_if_leader(&self, node: NodeId) -> Result<(), MetaRejection> {
        let leads = |mode: Mode| matches!(mode, Mode::OneLeader { leader } if leader == node);
        if leads(self.mode) || leads(self.target_mode()) {
            Err(MetaRejection::IsLeader(node))
        } else {
            Ok(())
        }
    }

    fn require_failover_nodes(&self, remaining: usize) -> Result<(), MetaRejection> {
        match self.failover {
            Failover::Automatic { .. } => self.require_nodes("automatic failover", MAJORITY_NODES, remaining),
            Failover::Manual => Ok(()),
        }
    }

    fn remove_node(&mut self, node: NodeId, is_lost: bool) -> Outcome {
        let state = self.node(node)?.state;
        self.refuse_if_leader(node)?;
        self.require_nodes(
            "a cluster",
            1,
            self.active().filter(|other| *other != node).count(),
        )?;
        let shards = self.groups.iter().filter(|(group, _)| **group != META);
        let hosted = shards.filter(|(_, record)| record.replicas.contains_key(&node));
        let groups = hosted.count();
        let is_needed = groups > 0 || self.groups.values().any(|record| !record.is_settled());
        if !is_lost && (state == NodeState::Active || is_needed) {
            return Err(MetaRejection::HoldsGroups { node, groups });
        }
        self.nodes.remove(&node);
        Ok(MetaOutcome::Done)
    }

    /// Imports the databases and accounts of a standalone storage. Each database becomes a group with the same id.
    pub(crate) fn inherit(&mut self, heritage: &StandaloneContents) {
        for (name, entry) in &heritage.databases {
            let group = GroupId::new(entry.id.get().into());
            let shard = Shard::new(name.clone(), *entry, entry.slots.subslots());
            self.add_group(group, Some(shard));
            // The group has data, so no replica may start with an empty state.
            if let Some(record) = self.groups.get_mut(&group) {
                record.initial_members = Members::default();
            }
        }
        self.last_group = self.last_group.max(heritage.last_database.into());
        self.accounts = heritage.accounts.clone();
    }

    /// Adds a group, with its desired replicas as the initial members.
    pub(super) fn add_group(&mut self, group: GroupId, shard: Option<Shard>) {
        self.add_group_on(group, shard, None);
    }

    /// Like [`Meta::add_group`], optionally with given voters and leader.
    pub(super) fn add_group_on(
        &mut self,
        group: GroupId,
        shard: Option<Shard>,
        placement: Option<(BTreeSet<NodeId>, NodeId)>,
    ) {
        let record = GroupRecord {
            shard,
            incarnation: Incarnation::FIRST.under_meta(self.meta_incarnation()),
            replicas: BTreeMap::new(),
            voters: BTreeSet::new(),
            leader: NodeId::FIRST,
            epoch: self.epoch,
            settled: self.epoch,
            initial_members: Members::default(),
            forced: None,
            superseded: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            retiring: BTreeMap::new(),
            generations: BTreeMap::new(),
        };
        self.groups.insert(group, record);
        match placement {
            Some((voters, leader)) => self.set_voters(group, voters, leader),
            None => self.recompute_desired_for(&[group]),
        }
        if let Some(record) = self.groups.get_mut(&group) {
            record.initial_members = Members::new(record.voter_replicas(), record.learner_replicas());
        }
    }

    pub(super) fn begin_switch(&mut self, to: Mode) -> Outcome {
        if let Some(outcome) = self.preceded_switch(to) {
            return Ok(outcome);
        }
        self.refuse_during_switch()?;
        if to == self.mode {
            return Err(MetaRejection::NothingToDo);
        }
        match to {
            Mode::Quorum => {
                let needed = usize::from(self.replication_factor).max(MAJORITY_NODES);
                self.require_nodes("quorum mode", needed, self.active().count())?;
                self.require_eligible_nodes(|_| true)?;
            }
            Mode::OneLeader { leader } => {
                if self.node(leader)?.state != NodeState::Active {
                    return Err(MetaRejection::Invalid(format!("node {leader} is draining")));
                }
                self.refuse_one_leader_with_filters()?;
                self.refuse_one_leader_during_restore()?;
            }
        }
        // The switch needs a new id even if nothing has to move.
        self.epoch = self.epoch.next();
        let id = self.epoch;
        self.switch = Some(Switch {
            id,
            to,
            is_aborting: false,
        });
        // Every group must settle again before the switch completes.
        for record in self.groups.values_mut() {
            record.epoch = id;
        }
        Ok(MetaOutcome::Switch(id))
    }

    fn abort_switch(&mut self, id: Epoch) -> Outcome {
        let switch = self.switch.as_mut().filter(|switch| switch.id == id);
        let switch = switch.ok_or(MetaRejection::NoSuchSwitch(id))?;
        if switch.is_aborting {
            return Err(MetaRejection::NothingToDo);
        }
        switch.is_aborting = true;
        self.epoch = self.epoch.next();
        for record in self.groups.values_mut() {
            record.epoch = self.epoch;
        }
        Ok(MetaOutcome::Done)
    }

    fn settle(&mut self, group: GroupId, epoch: Epoch) -> Outcome {
        let record = self.groups.get_mut(&group);
        let record = record.ok_or(MetaRejection::UnknownGroup(group))?;
        if record.epoch != epoch {
            let (as_of, now) = (epoch, record.epoch);
            return Err(MetaRejection::Outdated { as_of, now });
        }
        record.settled = epoch;
        record.retiring.clear();
        Ok(MetaOutcome::Done)
    }

    /// Completes the switch in progress once every group has settled.
    fn finish_switch(&mut self) {
        let Some(switch) = self.switch else {
            return;
        };
        if !self.groups.values().all(GroupRecord::is_settled) {
            return;
        }
        if !switch.is_aborting {
            // In one-leader mode, an ordinary failover loses writes per group, so it could tear a transaction across shards.
            let is_merging =
                self.sharded_databases().next().is_some() || !self.resharding.transfers.is_empty();
            if self.mode == Mode::Quorum && is_merging {
                return;
            }
            self.mode = switch.to;
        }
        self.switch = None;
        self.recompute_desired();
    }

    /// Sets the flag when a group has too few voters to lose another, and clears it once all groups have recovered and
    /// settled.
    fn update_under_replication(&mut self) {
        let is_under_replicated = |record: &GroupRecord| record.voters.len() < MAJORITY_NODES;
        match self.mode {
            Mode::Quorum if self.groups.values().any(is_under_replicated) => self.is_under_replicated = true,
            Mode::Quorum if !self.groups.values().all(GroupRecord::is_settled) => {}
            _ => self.is_under_replicated = false,
        }
    }

    fn set_failover(&mut self, failover: Failover) -> Outcome {
        if let Failover::Automatic { delay } = failover {
            self.require_nodes("automatic failover", MAJORITY_NODES, self.active().count())?;
            let (min, max) = (Duration::from_secs(3), Duration::from_secs(24 * 3600));
            if delay < min || delay > max {
                return Err(MetaRejection::Invalid(format!(
                    "the failover delay is {delay:?}; choose {min:?} to 24 hours"
                )));
            }
        }
        self.failover = failover;
        Ok(MetaOutcome::Done)
    }

    fn set_replication_factor(&mut self, factor: u8) -> Outcome {
        if factor < 3 || factor.is_multiple_of(2) || factor > 7 {
            return Err(MetaRejection::Invalid(format!(
                "the replication factor is {factor}; choose 3, 5 or 7"
            )));
        }
        if self.mode == Mode::Quorum || self.target_mode() == Mode::Quorum {
            self.require_nodes(
                "this replication factor",
                usize::from(factor),
                self.active().count(),
            )?;
        }
        self.replication_factor = factor;
        Ok(MetaOutcome::Done)
    }

    fn replace_replica(&mut self, group: GroupId, replica: ReplicaId) -> Outcome {
        let next = self.epoch.next();
        let record = self.groups.get_mut(&group);
        let record = record.ok_or(MetaRejection::UnknownGroup(group))?;
        let node = replica.node();
        if record.replicas.get(&node) != Some(&replica) {
            return Err(MetaRejection::UnknownReplica { group, replica });
        }
        record.assign_new_replica(node);
        record.epoch = next;
        self.epoch = next;
        Ok(MetaOutcome::Done)
    }

    fn force(&mut self, force: &Force) -> Outcome {
        if force.as_of != self.epoch {
            let (as_of, now) = (force.as_of, self.epoch);
            return Err(MetaRejection::Outdated { as_of, now });
        }
        if force.survivors.is_empty() {
            return Err(MetaRejection::NothingToDo);
        }
        // The failover settings may have changed between proposal and apply, and the leader may be using the new ones.
        let is_armed = self.leased_leader().is_some() && self.unarmed_since.is_none();
        let skips_check = has(SeededBug::LossyFailoverDuringSwitch);
        if force.consent == Consent::LeaseExpired && !is_armed && !skips_check {
            let reason = "cannot fail over on an expired lease: automatic failover is not armed for the current leader".to_owned();
            return Err(MetaRejection::Invalid(reason));
        }
        for (group, (replica, _)) in &force.survivors {
            let record = self
                .groups
                .get(group)
                .ok_or(MetaRejection::UnknownGroup(*group))?;
            if !record.can_recover_from(*replica) {
                let (group, replica) = (*group, *replica);
                return Err(MetaRejection::UnknownReplica { group, replica });
            }
        }
        self.abandon_moves();
        self.reopen_transfers(force);
        if let Some(leader) = force.leader {
            // The new leader must be active, even if it was draining.
            self.node(leader)?.state = NodeState::Active;
            self.mode = Mode::OneLeader { leader };
        }
        // Any switch ends here, whether or not its groups were forced. In quorum mode it is aborted instead, because a
        // group that has already shrunk gives a weaker guarantee until it has grown back.
        match (&mut self.switch, force.leader) {
            (Some(switch), None) => switch.is_aborting = true,
            (switch, _) => *switch = None,
        }
        self.epoch = self.epoch.max(force.max_seen_epoch).next();
        let epoch = self.epoch;
        for record in self.groups.values_mut() {
            record.epoch = epoch;
        }
        // The meta group comes first, so that the other groups are qualified by its new incarnation.
        for (group, (replica, fork)) in &force.survivors {
            let meta = (*group != META).then(|| self.meta_incarnation());
            if let Some(record) = self.groups.get_mut(group) {
                record.force_replica(*replica, *fork, epoch, meta);
            }
            self.record_failover(*group, *fork);
        }
        Ok(MetaOutcome::Done)
    }

    /// Forces another replica of the previous incarnation instead of the unconfirmed one.
    fn force_another(&mut self, group: GroupId, as_of: Epoch, to: ReplicaId, fork: EntryId) -> Outcome {
        let (next, meta) = (self.epoch.next(), self.meta_incarnation());
        let record = self.groups.get_mut(&group);
        let record = record.ok_or(MetaRejection::UnknownGroup(group))?;
        let forced = record.unconfirmed().ok_or(MetaRejection::NothingToDo)?;
        if forced.epoch != as_of {
            let now = forced.epoch;
            return Err(MetaRejection::Outdated { as_of, now });
        }
        if record.superseded.get(&to.node()) != Some(&to) {
            return Err(MetaRejection::UnknownReplica { group, replica: to });
        }
        record.force_replica(to, fork, next, Some(meta));
        record.epoch = next;
        self.epoch = next;
        self.record_failover(group, fork);
        Ok(MetaOutcome::Done)
    }

    /// Makes `leader` the leader of one-leader mode if the node that was being promoted is unreachable.
    fn replace_lost_leader(&mut self, lost_leader: Option<NodeId>, leader: NodeId) {
        let is_led_by = |node: NodeId| self.mode == Mode::OneLeader { leader: node };
        if lost_leader.is_some_and(is_led_by)
            && self.switch.is_none()
            && let Some(node) = self.nodes.get_mut(&leader)
        {
            node.state = NodeState::Active;
            self.mode = Mode::OneLeader { leader };
        }
    }

    fn confirm_force(&mut self, group: GroupId, epoch: Epoch) -> Outcome {
        let record = self.groups.get_mut(&group);
        let record = record.ok_or(MetaRejection::UnknownGroup(group))?;
        let forced = record.forced.as_mut().filter(|forced| !forced.is_confirmed);
        let forced = forced.ok_or(MetaRejection::NothingToDo)?;
        if forced.epoch != epoch {
            let (as_of, now) = (epoch, forced.epoch);
            return Err(MetaRejection::Outdated { as_of, now });
        }
        forced.is_confirmed = true;
        record.superseded.clear();
        Ok(MetaOutcome::Done)
    }
}
