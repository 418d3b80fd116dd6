//! Planned promotion in one-leader mode. Automatic failover can lose writes, so a leader that is shutting down is
//! replaced beforehand, without loss.

use pliantdb_core::GroupId;
use pliantdb_storage::store::OrderedStore;

use super::{Proposal, Supervisor};
use crate::group::Group;
use crate::ids::NodeId;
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
        let leader = self.leader(group, record)?;
        let replica = self.replica(group, *record.replicas.get(&node)?, record.incarnation)?;
        let is_healthy = replica.halted.is_none() && !replica.is_installing && !replica.is_superseded;
        let lag = leader.last.index.saturating_sub(replica.last.index);
        (is_healthy && lag <= PROMOTION_LAG).then_some(lag)
    }

    /// The eligible node that can replace the leader soonest without loss.
    fn next_leader(&self, meta: &Meta, now: Instant, may_lead: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let (leader, _) = meta.leased_leader()?;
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
        // Act only once all entries of earlier terms are applied.
        if !self.groups.get(&META).is_some_and(Group::is_established_leader) {
            return;
        }
        let local = self.id();
        // A node with an untrusted clock would get no lease, and all databases would stop.
        let may_lead = |node: NodeId| {
            let is_trusted = local == Some(node) || self.clocks.trusts(node, now.monotonic);
            is_trusted && !self.shutdown.is_stopping(node, local)
        };
        let (Some(checkpoint), Some(supervisor)) = (&self.meta, &mut self.supervisor) else {
            return;
        };
        let meta = &checkpoint.meta;
        let has_time = |leader: NodeId| self.shutdown.has_time(leader, local, now.monotonic);
        let Some((leader, _)) = meta.leased_leader().filter(|(leader, _)| has_time(*leader)) else {
            return;
        };
        let is_settled = meta.switch().is_none() && meta.groups().values().all(GroupRecord::is_settled);
        let Some(next) = supervisor
            .next_leader(meta, now.monotonic, may_lead)
            .filter(|_| is_settled && supervisor.is_reachable(leader, now.monotonic))
        else {
            return;
        };
        if !supervisor.may_propose(Proposal::Promote, now.monotonic) {
            return;
        }
        let to = Mode::OneLeader { leader: next };
        if let Some(at) = self.propose_change(MetaCommand::Switch { to })
            && local == Some(leader)
        {
            self.shutdown.record_promotion(at);
        }
    }
}
