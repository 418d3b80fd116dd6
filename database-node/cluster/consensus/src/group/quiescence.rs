//! Quiescence: an idle replica stops ticking and sends no messages. The leader tells its members to quiesce. They then
//! rely on one node-level heartbeat, which covers all groups that the leader's node leads.
//!
//! Quiescence does not weaken safety. Vote suppression and the leader lease are measured by the clock, and expire as if
//! messages had been lost. A leader that wakes must be confirmed again before it serves reads.

use pliantdb_storage::internal::store::OrderedStore;
use raft::{ProgressState, StateRole};

use super::{Group, StoppingNodes};
use crate::ids::{EntryId, ReplicaId};
use crate::membership::Role;
use crate::timing::{Instant, Now, Timing};
use crate::wire::raft::{Body, RaftMessage};

/// A leader quiesces its group after this many idle election timeouts.
const IDLE_TIMEOUTS: u32 = 2;
/// A follower sends a wake request to its leader after missing this many heartbeats.
const MISSED_HEARTBEATS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Quiescence {
    /// On a leader: the number of ticks for which the group has been idle.
    idle_ticks: u32,
    /// The last log index at the previous tick.
    last: u64,
    /// On a follower: the number of ticks since the last leader contact.
    ticks_since_contact: u32,
    /// Whether a wake request is due.
    is_wake_due: bool,
    ticks_since_wake_request: u32,
    /// When the group quiesced, by the leader's clock; `None` while it is awake.
    quiesced_at: Option<Instant>,
}

impl<L: OrderedStore> Group<L> {
    pub(crate) fn is_quiescent(&self) -> bool {
        self.quiescence.quiesced_at.is_some()
    }

    /// Whether all entries are committed, persisted and applied, and no work is pending.
    pub(crate) fn is_idle(&self) -> bool {
        let last = self.last().index;
        let is_applied = self.committed() == last && self.applied == last && self.dispatched == last;
        let has_no_pending_work = self.pending_readies.is_empty()
            && self.committed_queue.is_empty()
            && self.installing.is_none()
            && !self.raft.has_ready();
        self.halt.is_none() && is_applied && has_no_pending_work && self.is_replication_idle()
    }

    /// On a leader, whether all members are up to date. On a follower, whether it knows a leader.
    fn is_replication_idle(&self) -> bool {
        let raft = &self.raft.raft;
        match raft.state {
            StateRole::Follower => self.leader().is_some(),
            StateRole::Leader => {
                let is_up_to_date = |replica: ReplicaId| {
                    replica == self.replica()
                        || raft.prs().get(replica.to_raft()).is_some_and(|progress| {
                            // After a snapshot, a replica stays in the probe state until the next entry, even though it
                            // is up to date.
                            progress.matched == raft.raft_log.last_index()
                                && progress.state != ProgressState::Snapshot
                        })
                };
                self.leadership.is_some()
                    && raft.commit_to_current_term()
                    && raft.lead_transferee.is_none()
                    && !self.config.members.is_joint()
                    && self.config.members.all().all(is_up_to_date)
            }
            StateRole::Candidate | StateRole::PreCandidate => false,
        }
    }

    pub(super) fn tick_quiescence(&mut self, timing: &Timing) {
        if self.leadership.is_some() {
            let last = self.last().index;
            let is_quiet = self.quiescence.last == last && self.is_idle();
            self.quiescence.idle_ticks = if is_quiet {
                self.quiescence.idle_ticks + 1
            } else {
                0
            };
            self.quiescence.last = last;
            return;
        }
        self.quiescence.idle_ticks = 0;
        self.quiescence.ticks_since_contact += 1;
        self.quiescence.ticks_since_wake_request = self.quiescence.ticks_since_wake_request.saturating_add(1);
        let wake_threshold = MISSED_HEARTBEATS * timing.heartbeat_ticks;
        if self.quiescence.ticks_since_contact >= wake_threshold + timing.election_ticks {
            self.quiescence.ticks_since_contact = wake_threshold;
        }
        self.quiescence.is_wake_due |= self.quiescence.ticks_since_contact == wake_threshold;
    }

    #[cfg(test)]
    pub(crate) fn idle_ticks(&self) -> u32 {
        self.quiescence.idle_ticks
    }

    /// Resets the idle timer, which postpones quiescence.
    pub(crate) fn reset_idle_timer(&mut self) {
        self.quiescence.idle_ticks = 0;
    }

    /// Schedules a wake request to the leader, unless one was sent recently.
    pub(crate) fn request_leader_wake(&mut self, timing: &Timing) {
        self.quiescence.is_wake_due |=
            self.is_quiescent() || self.quiescence.ticks_since_wake_request >= timing.election_ticks;
    }

    /// Returns the recipients of a due wake request: the leader, or all members if no leader is known.
    pub(crate) fn take_wake_targets(&mut self) -> Vec<ReplicaId> {
        if !std::mem::take(&mut self.quiescence.is_wake_due) || self.leadership.is_some() {
            return Vec::new();
        }
        self.quiescence.ticks_since_wake_request = 0;
        let others = || {
            let all = self.config.members.all();
            all.filter(|replica| *replica != self.replica()).collect()
        };
        self.leader().map_or_else(others, |leader| vec![leader])
    }

    /// Whether this leader may quiesce its group: it has been idle long enough, no membership step is pending, and
    /// every member responded recently and so will receive the message.
    pub(crate) fn may_quiesce(&mut self, now: Now, timing: &Timing, stopping: StoppingNodes<'_>) -> bool {
        let is_quiet = self.quiescence.idle_ticks >= IDLE_TIMEOUTS * timing.election_ticks && self.is_idle();
        if !is_quiet || self.next_step(stopping).is_some() {
            return false;
        }
        let Some(leadership) = &self.leadership else {
            return false;
        };
        let timeout = timing.tick * timing.election_ticks;
        let is_reachable = |replica: ReplicaId| {
            let is_recent = |at: Instant| now.monotonic.since(at) < timeout;
            replica == self.replica() || leadership.confirmed(replica).is_some_and(is_recent)
        };
        self.config.members.all().all(is_reachable)
    }

    /// Whether this follower accepts a quiesce message. It must have applied the leader's whole log, and must not have
    /// received a newer message from the leader.
    pub(crate) fn accepts_quiesce(
        &self,
        from: ReplicaId,
        term: u64,
        last: EntryId,
        sent_at: Instant,
    ) -> bool {
        let follows = self.role() != Role::Leader && self.leader() == Some(from) && self.term() == term;
        let is_latest = self.leader_contact.is_some_and(|contact| {
            contact.leader == from && contact.term == term && contact.stamp.sent_at <= sent_at
        });
        follows && is_latest && self.last() == last && self.is_idle()
    }

    /// Quiesces the replica. `as_of` is a time on the leader's clock.
    pub(crate) fn quiesce(&mut self, as_of: Instant) {
        self.quiescence.quiesced_at = Some(as_of);
        self.raft.mut_store().release_cache();
        for (_, progress) in self.raft.raft.mut_prs().iter_mut() {
            progress.ins.maybe_free_buffer();
        }
    }

    /// Whether a message shows that another replica is awake. Messages sent before the group quiesced do not.
    pub(crate) fn is_woken_by(&self, message: &RaftMessage) -> bool {
        let Some(quiesced_at) = self.quiescence.quiesced_at else {
            return false;
        };
        if message.term != self.term() {
            return true;
        }
        match &message.body {
            Body::Append { .. } | Body::Heartbeat { .. } => {
                message.stamp.is_none_or(|stamp| stamp.sent_at > quiesced_at)
            }
            Body::HeartbeatResponse { .. } | Body::AppendResponse { rejected: None, .. } => false,
            _ => true,
        }
    }

    /// Wakes the replica. A leader marks its followers inactive and sends a heartbeat. A follower resumes its election
    /// timer at `ticks_since_contact` and sends a wake request to its leader.
    pub(crate) fn wake(&mut self, ticks_since_contact: u64, timing: &Timing) {
        if self.quiescence.quiesced_at.take().is_none() {
            return;
        }
        let replica = self.replica().to_raft();
        let raft = &mut self.raft.raft;
        if raft.state == StateRole::Leader {
            raft.election_elapsed = 0;
            for (id, progress) in raft.mut_prs().iter_mut() {
                progress.recent_active = *id == replica;
            }
            raft.ping();
        } else {
            let elapsed = ticks_since_contact.min(u64::from(timing.election_ticks));
            raft.election_elapsed = usize::try_from(elapsed).unwrap_or_default();
        }
        self.quiescence.idle_ticks = 0;
        self.quiescence.ticks_since_contact = (MISSED_HEARTBEATS * timing.heartbeat_ticks).saturating_sub(1);
    }

    pub(super) fn record_leader_contact(&mut self) {
        self.quiescence.ticks_since_contact = 0;
    }
}
