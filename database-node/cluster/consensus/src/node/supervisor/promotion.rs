//! Planned promotion in one-leader mode. Automatic failover can lose writes, so a leader that is shutting down, or
//! whose disk is nearly full, is replaced beforehand, without loss. So is a leader whose replicas must be rebuilt.

use std::collections::BTreeSet;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::{Proposal, Supervisor};
use crate::group::Group;
use crate::ids::{EntryId, NodeId};
use crate::meta::{GroupRecord, META, Meta, MetaCommand, Mode, NodeState};
use crate::node::Node;
use crate::timing::{Instant, Now};

/// The most entries by which a replica may lag the leader that it replaces, according to reports that are up to a
/// second old.
const PROMOTION_LAG: u64 = 4_096;

impl Supervisor {
    /// The total lag of a node's replicas behind their leaders; `None` if one of them lags too far or is unhealthy.
    fn lag(&self, meta: &Meta, node: NodeId) -> Option<u64> {
        let shards = meta.groups().iter().filter(|(id, _)| **id != META);
        let lags = shards.map(|(id, record)| self.lag_of(*id, record, node));
        lags.sum()
    }

    fn lag_of(&self, group: GroupId, record: &GroupRecord, node: NodeId) -> Option<u64> {
        // A stalled leader cannot change its group's members.
        let leader = self
            .leader(group, record)
            .filter(|leader| !leader.is_installing)?;
        let replica = self.replica(group, *record.replicas.get(&node)?, record.incarnation)?;
        let is_healthy = replica.halted.is_none() && !replica.is_installing && !replica.is_superseded;
        let lag = leader.last.index.saturating_sub(replica.last.index);
        (is_healthy && lag <= PROMOTION_LAG).then_some(lag)
    }

    /// The eligible node that can replace the leader soonest without loss.
    fn next_leader(
        &self,
        meta: &Meta,
        leader: NodeId,
        now: Instant,
        may_lead: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let active = meta
            .nodes()
            .iter()
            .filter(|(_, record)| record.state == NodeState::Active);
        let others = active.map(|(node, _)| *node).filter(|node| *node != leader);
        let others = others.filter(|node| may_lead(*node) && self.is_reachable(*node, now));
        let votes_in_meta = |node: &NodeId| {
            let record = meta.group(META);
            record.is_some_and(|record| record.voters.contains(node))
        };
        let candidates = others.filter_map(|node| Some((!votes_in_meta(&node), self.lag(meta, node)?, node)));
        candidates.min().map(|(.., node)| node)
    }
}

impl<L: OrderedStore> Node<L> {
    /// Promotes another node if the leader of one-leader mode is shutting down under automatic failover and will wait
    /// long enough. If it stopped during the promotion, the cluster would be unavailable until its return, because
    /// automatic failover does not run during a switch. Under manual failover, it stays the leader and resumes after
    /// its restart.
    pub(in crate::node) fn promote_before_stop(&mut self, now: Now) {
        let local = self.id();
        if let Some((leader, _)) = self.meta().and_then(Meta::leased_leader)
            && self.shutdown.has_time(leader, local, now.monotonic)
            && let Some(at) = self.propose_promotion(now, leader, |_| true)
            && local == Some(leader)
        {
            self.shutdown.record_promotion(at);
        }
    }

    /// Promotes another node if the leader of one-leader mode rejects writes for lack of space, under automatic failover.
    pub(super) fn promote_from_full_disk(&mut self, now: Now, meta: &Meta) {
        if let (Some(supervisor), Some((leader, _)), Some(record)) = (
            &self.supervision.supervisor,
            meta.leased_leader(),
            meta.group(META),
        ) && supervisor.has_full_disk(leader, now.monotonic)
            && !self.is_shutting_down(leader)
            && let Some(candidates) = supervisor.majority_with_space(record, now.monotonic)
        {
            self.propose_promotion(now, leader, |node| candidates.contains(&node));
        }
    }

    /// Promotes an undamaged node if the leader of one-leader mode is damaged, under any failover policy. Its databases would
    /// otherwise be unavailable while it rebuilds them.
    pub(super) fn promote_from_damage(&mut self, now: Now, meta: &Meta) {
        let damaged: BTreeSet<NodeId> = self.damage_reports().map(|(node, _)| node).collect();
        if let Mode::OneLeader { leader } = meta.mode()
            && damaged.contains(&leader)
            && self.supports_repair()
        {
            self.propose_promotion(now, leader, |node| {
                !damaged.contains(&node) && meta.one_leader_obstacle(node).is_none()
            });
        }
    }

    fn propose_promotion(
        &mut self,
        now: Now,
        leader: NodeId,
        is_candidate: impl Fn(NodeId) -> bool,
    ) -> Option<EntryId> {
        // Act only once all entries of earlier terms are applied.
        if !self.groups.get(&META).is_some_and(Group::is_established_leader) {
            return None;
        }
        let local = self.id();
        // A node with an untrusted clock would get no lease, and all databases would stop.
        let may_lead = |node: NodeId| {
            let is_trusted = local == Some(node) || self.clocks.trusts(node, now.monotonic);
            is_trusted && is_candidate(node) && !self.shutdown.is_stopping(node, local)
        };
        let (meta, supervisor) = (&self.meta.as_ref()?.meta, self.supervision.supervisor.as_mut()?);
        let is_settled = meta.switch().is_none() && meta.groups().values().all(GroupRecord::is_settled);
        let next = supervisor
            .next_leader(meta, leader, now.monotonic, may_lead)
            .filter(|_| is_settled && supervisor.is_reachable(leader, now.monotonic))?;
        if !supervisor.may_propose(Proposal::Promote, now.monotonic) {
            return None;
        }
        let to = Mode::OneLeader { leader: next };
        self.propose_change(MetaCommand::Switch { to })
    }
}
