//! The leader lease, and staleness bounds for follower reads.

use pliantdb_storage::internal::store::OrderedStore;

use super::{Group, Leadership, StalenessBound};
use crate::ids::ReplicaId;
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now, Timing};
use crate::wire::raft::{Body, LeaseStamp, RaftMessage};

impl<L: OrderedStore> Group<L> {
    /// The best staleness bound that this replica can serve without further messages.
    pub(crate) fn staleness_bound(&self, now: Instant) -> Option<StalenessBound> {
        let committed = self.committed();
        let as_leader = self
            .quorum_confirmed_at(now)
            .map(|as_of| StalenessBound { as_of, committed });
        let reached = self
            .next_staleness_bound
            .filter(|next| next.committed <= committed);
        as_leader.or(reached).or(self.staleness_bound)
    }

    /// Keeps the staleness bound of a leadership that has ended. No later leader had committed anything when a quorum last
    /// confirmed this one.
    pub(super) fn retain_staleness_bound(&mut self, leadership: &Leadership) {
        let (own, committed) = (self.replica(), self.committed());
        let confirmed = |replica: ReplicaId| {
            if replica == own {
                leadership.last_confirmed()
            } else {
                leadership.confirmed(replica)
            }
        };
        if committed >= leadership.first_index()
            && let Some(Some(as_of)) = self.config.members.quorum_value(confirmed)
        {
            self.staleness_bound = Some(StalenessBound { as_of, committed });
            self.next_staleness_bound = None;
        }
    }

    /// Whether the leader made contact recently. `leader()` is not enough, because a learner never forgets its last
    /// leader.
    pub(crate) fn has_recent_leader_contact(&self, now: Instant, timing: &Timing) -> bool {
        let contact = self
            .leader_contact
            .filter(|contact| Some(contact.leader) == self.leader());
        contact.is_some_and(|contact| now.since(contact.at) < 2 * timing.vote_suppression())
    }

    /// Records a staleness bound. The stamp echoes a local send time, so the bound holds however long the message took
    /// to arrive.
    pub(super) fn record_staleness_bound(&mut self, stamp: LeaseStamp, now: Instant) {
        // A time in the future is from the clock of this node's previous process.
        let Some(as_of) = stamp.follower_sent_at.filter(|as_of| *as_of <= now) else {
            return;
        };
        let (local_commit, committed) = (self.committed(), stamp.committed);
        if let Some(reached) = self
            .next_staleness_bound
            .take_if(|next| next.committed <= local_commit)
        {
            self.staleness_bound = Some(reached);
        }
        if self
            .next_staleness_bound
            .or(self.staleness_bound)
            .is_some_and(|latest| as_of < latest.as_of)
        {
            return;
        }
        // Keep a pending bound. If newer ones replaced it, a replica that always lags slightly would never reach any.
        if self
            .next_staleness_bound
            .is_none_or(|next| committed <= next.committed)
        {
            self.next_staleness_bound = Some(StalenessBound { as_of, committed });
        }
    }

    /// Whether a vote request arrived while this replica may still be bound by a leader's lease.
    pub(super) fn must_ignore_vote(&self, now: Now, timing: &Timing, message: &RaftMessage) -> bool {
        let Body::Vote { is_transfer, .. } = message.body else {
            return false;
        };
        // The leader revokes its lease before it starts a transfer.
        if is_transfer {
            return false;
        }
        let suppression = timing.vote_suppression();
        if !has(SeededBug::VoteAfterRestart) && now.monotonic.since(self.started) < suppression {
            return true;
        }
        self.leader_contact.is_some_and(|contact| {
            now.monotonic.since(contact.at) < suppression && message.from != contact.leader
        })
    }

    /// Sends a heartbeat so that the followers confirm this leader.
    pub(crate) fn request_confirmation(&mut self) {
        self.raft.raft.ping();
    }

    /// The latest time at which a quorum confirmed this leader; `None` if this replica is not the leader or has not
    /// committed an entry in its term.
    pub(crate) fn quorum_confirmed_at(&self, now: Instant) -> Option<Instant> {
        self.quorum_time(now, Leadership::confirmed)
    }

    fn quorum_time(
        &self,
        now: Instant,
        time_of: impl Fn(&Leadership, ReplicaId) -> Option<Instant>,
    ) -> Option<Instant> {
        let leadership = self.leadership.as_ref().filter(|_| self.halt.is_none())?;
        if !self.raft.raft.commit_to_current_term() {
            return None;
        }
        let replica = self.replica();
        let value = |other: ReplicaId| {
            if other == replica {
                Some(now)
            } else {
                time_of(leadership, other)
            }
        };
        self.config.members.quorum_value(value)?
    }

    /// Whether this replica holds the leader lease at `now`.
    pub(crate) fn has_lease(&self, now: Instant, timing: &Timing) -> bool {
        if has(SeededBug::LeaseWhileAsleep) && self.is_quiescent() && self.leadership.is_some() {
            return true;
        }
        if has(SeededBug::LeaseWithoutDrift) {
            let lease = timing.tick * 2 * timing.election_ticks;
            return self
                .quorum_confirmed_at(now)
                .is_some_and(|since| now < since.after(lease));
        }
        self.is_lease_valid(now)
    }

    /// When the leader lease expires; `None` if this replica does not hold it.
    pub(crate) fn lease_until(&self, now: Instant) -> Option<Instant> {
        self.is_lease_valid(now).then_some(())?;
        let since = if self.is_sole_voter() {
            Some(now)
        } else {
            self.quorum_time(now, Leadership::promised)
        };
        since.map(|since| since.after(self.lease))
    }

    pub(super) fn is_lease_valid(&self, now: Instant) -> bool {
        let is_revoked = self.leadership.as_ref().is_none_or(Leadership::is_lease_revoked);
        if is_revoked && !has(SeededBug::LeaseAfterTransfer) {
            // A sole voter has no transfer target.
            return self.is_sole_voter() && self.leadership.is_some();
        }
        self.quorum_time(now, Leadership::promised)
            .is_some_and(|since| now < since.after(self.lease))
    }
}
