//! Chooses the target of a leadership transfer when the leader's node shuts down, or its replica is damaged.
//!
//! See D. Ongaro, "Consensus: bridging theory and practice" (2014), section 3.10. The `raft` crate performs the
//! transfer: it rejects proposals, brings the target up to date and sends it `TimeoutNow`. It aborts the transfer after
//! one election timeout.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use pliantdb_storage::internal::store::OrderedStore;
use raft::{ProgressState, StateRole};

use super::Group;
use super::membership::MAX_TRANSFER_LAG;
use crate::ids::{NodeId, ReplicaId};
use crate::timing::Instant;
use crate::wire::repair::DamageLevel;

/// The nodes known to be shutting down. They do not lead a group if another voter can.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoppingNodes<'a> {
    /// Whether this node is shutting down.
    pub(crate) includes_self: bool,
    /// The other nodes that are shutting down, and when they last announced it.
    pub(crate) others: &'a BTreeMap<NodeId, Instant>,
}

impl StoppingNodes<'_> {
    #[cfg(test)]
    pub(crate) fn none() -> StoppingNodes<'static> {
        static OTHERS: BTreeMap<NodeId, Instant> = BTreeMap::new();
        StoppingNodes {
            includes_self: false,
            others: &OTHERS,
        }
    }

    pub(super) fn contains(&self, replica: ReplicaId) -> bool {
        self.others.contains_key(&replica.node())
    }
}

impl<L: OrderedStore> Group<L> {
    /// Chooses the transfer target among the live voters. It prefers the least damaged, then one not tried before, and then
    /// the highest match index. Ties go to the desired leader, or else are spread by group id.
    pub(crate) fn successor(&self, stopping: StoppingNodes<'_>) -> Option<ReplicaId> {
        let leadership = self.leadership.as_ref()?;
        let progress = self.raft.raft.prs();
        let candidates = self.config.members.voters.iter().copied();
        let candidates =
            candidates.filter(|replica| *replica != self.replica() && !stopping.contains(*replica));
        let ranked = candidates.filter_map(|replica| {
            let (progress, damage) = (progress.get(replica.to_raft())?, self.damage_of(replica));
            let is_live = progress.recent_active && progress.state != ProgressState::Snapshot;
            // A leader that can stay must not stop its writes for a replica that lags.
            let is_better = damage < self.damage_of(self.replica())
                && progress.matched >= self.log().truncated().index
                && (self.is_stalled() || progress.matched + MAX_TRANSFER_LAG >= self.last().index);
            let is_eligible =
                is_live && damage < Some(DamageLevel::Stalled) && (stopping.includes_self || is_better);
            let rank = (
                Reverse(damage),
                !leadership.has_tried_transfer(replica),
                progress.matched,
            );
            is_eligible.then_some((rank, replica))
        });
        let ranked: Vec<_> = ranked.collect();
        let best = ranked.iter().map(|(rank, _)| *rank).max()?;
        let best = ranked.iter().filter(|(rank, _)| *rank == best);
        let best: Vec<ReplicaId> = best.map(|(_, replica)| *replica).collect();
        let desired_leader = self.desired.as_ref().map(|desired| desired.leader);
        let desired_leader = desired_leader.filter(|leader| best.contains(leader));
        let offset = usize::try_from(self.id.get()).unwrap_or_default() % best.len();
        desired_leader.or_else(|| best.get(offset).copied())
    }

    /// Campaigns if the leader has sent `TimeoutNow`. Raft drops that message while a committed membership change is
    /// unapplied, and the leader would then reject writes for an election timeout. So this retries after each apply,
    /// until the leader aborts the transfer and appends new entries.
    pub(super) fn try_accept_transfer(&mut self) {
        let last = self.last();
        let pending = self.pending_transfer.take();
        let Some((request, _)) =
            pending.filter(|(_, end)| *end == last && self.halt.is_none() && !self.is_stalled())
        else {
            return;
        };
        // The resulting Raft state shows whether the message was dropped.
        let _ = self.raft.step(request.clone().into_raft());
        let was_dropped = self.raft.raft.state == StateRole::Follower && self.term() == request.term;
        self.pending_transfer = was_dropped.then_some((request, last));
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raft.raft.state == StateRole::Leader && self.raft.raft.lead_transferee.is_some()
    }

    pub(crate) fn is_voter(&self) -> bool {
        let (members, replica) = (&self.config.members, self.replica());
        members.voters.contains(&replica) || members.outgoing.contains(&replica)
    }
}
