//! One replica of a Raft group, built on the `raft` crate's `RawNode`.

mod committed_queue;
mod damage;
mod guard;
mod leadership;
mod lease;
mod membership;
mod quiescence;
mod ready;
mod snapshots;
mod successor;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::{Batch, OrderedStore, StoreError};
use raft::eraftpb::Entry;
use raft::{ProgressState, RawNode, StateRole};
use slog::{Discard, Logger, o};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ids::{EntryId, Epoch, Incarnation, ReplicaId};
use crate::log::{GroupLog, LogRecord};
use crate::membership::{DesiredMembership, GroupConfig, MembershipChange, Role};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now, Timing};
use crate::wire::payload::{InvalidPayload, Payload};
use crate::wire::raft::{Body, LeaseStamp, RaftMessage};
use committed_queue::CommittedQueue;
pub(crate) use leadership::Leadership;
pub(crate) use membership::Step;
pub(crate) use successor::StoppingNodes;

/// The maximum size of the entries in one message, unless a single entry is larger.
pub(crate) const MAX_MESSAGE_BYTES: u64 = 1 << 20;
/// The maximum number of in-flight messages to a voter. Writes wait for these.
const MAX_INFLIGHT: usize = 128;
/// The same limit for a learner. No write waits for learners, so entries can accumulate into fewer, larger messages,
/// which cost both sides less. Two messages of 1 MiB sustain 20 MiB/s at a round trip of 100 ms.
const MAX_INFLIGHT_TO_LEARNERS: usize = 2;
/// The maximum size of uncommitted proposals. Further proposals are rejected.
const MAX_UNCOMMITTED_BYTES: u64 = 64 << 20;
/// The maximum size of the committed entries in one `Ready`.
const MAX_COMMITTED_BYTES: u64 = 4 << 20;

/// The reason a replica halted. The other replicas of its group are unaffected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    /// The log cannot be read.
    #[error("cannot read the Raft log: {0}")]
    Log(StoreError),
    /// The local log conflicts with entries that the group committed, so the replica has lost data.
    #[error("the Raft log conflicts with entries that the group committed: {0}")]
    Diverged(String),
    /// An entry cannot be decoded.
    #[error(transparent)]
    Payload(#[from] InvalidPayload),
    /// The state cannot be read or written, or an entry has an unsupported version.
    #[error("the state machine stopped: {0}")]
    State(String),
    /// The group was forced into a new incarnation on another replica.
    #[error("the replica was superseded by a forced failover")]
    Superseded,
    /// The `raft` crate rejected an operation that must succeed.
    #[error("consensus failed: {0}")]
    Consensus(String),
}

/// A committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Committed {
    pub(crate) at: EntryId,
    /// `None` for entries that the group handles itself, and for a shard command.
    pub(crate) payload: Option<Payload>,
    /// It can have megabytes, so it stays in the entry's buffer.
    pub(crate) shard_command: Option<Bytes>,
    /// The new configuration, if this entry changed it.
    pub(crate) config: Option<GroupConfig>,
}

/// Log writes and messages collected from all replicas of a node.
#[derive(Default)]
pub(crate) struct PendingIo {
    pub(crate) batch: Batch,
    /// Whether the batch must be synced before it is reported as persisted.
    pub(crate) must_sync: bool,
    pub(crate) messages: Vec<RaftMessage>,
}

/// A Raft `Ready` that is being persisted.
struct PendingReady {
    /// The number of the batch that contains it.
    batch: u64,
    /// The number that the `raft` crate gave it.
    ready: u64,
    /// The index of its snapshot, if it has one.
    snapshot: Option<u64>,
    /// The commit index that becomes durable with it; 0 if it is not synced.
    commit: u64,
    /// Messages to send once it is persisted.
    messages: Vec<RaftMessage>,
}

/// A follower's last contact with its leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaderContact {
    pub(crate) leader: ReplicaId,
    pub(crate) term: u64,
    pub(crate) stamp: LeaseStamp,
    /// By the local clock.
    pub(crate) at: Instant,
}

/// Bounds a replica's staleness: this commit index covers every write that was committed before `as_of` on the local
/// clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StalenessBound {
    pub(crate) as_of: Instant,
    pub(crate) committed: u64,
}

/// One replica of a group.
pub(crate) struct Group<L: OrderedStore> {
    id: GroupId,
    raft: RawNode<GroupLog<L>>,
    /// The configuration as of the last dispatched entry.
    config: GroupConfig,
    seed: u64,
    /// How long a quorum's confirmation of this leader stays valid.
    lease: Duration,
    /// Counts election timeouts, so that each one gets a different random duration.
    campaigns: u64,
    /// The remaining ticks on which the group's initial leader campaigns again.
    early_campaigns: u32,
    /// Whether the next [`Group::collect`] must send new entries or the commit index to the followers.
    must_broadcast: bool,
    pending_readies: VecDeque<PendingReady>,
    leader_contact: Option<LeaderContact>,
    /// The latest bound that the local commit index has reached.
    staleness_bound: Option<StalenessBound>,
    /// A newer bound that the local commit index had not reached when it arrived.
    next_staleness_bound: Option<StalenessBound>,
    /// Vote suppression starts here, because an earlier process may have confirmed a leader's lease until then.
    started: Instant,
    leadership: Option<Leadership>,
    /// The membership that the supervisor last requested.
    desired: Option<DesiredMembership>,
    /// A `TimeoutNow` that cannot be acted on yet, and the last log entry when it arrived.
    pending_transfer: Option<(RaftMessage, EntryId)>,
    applied: u64,
    /// The last index dispatched to the applier.
    dispatched: u64,
    /// Committed entries that are not dispatched yet. A membership change waits until the commit index that covers it
    /// is durable, and all entries wait for apply budget.
    committed_queue: CommittedQueue,
    /// The commit index that is durable on the local disk.
    durable_commit: u64,
    /// The snapshot that Raft accepted, while it is being installed. No `Ready` is processed meanwhile.
    installing: Option<EntryId>,
    /// The installed snapshot, until Raft is told about it.
    installed: Option<EntryId>,
    quiescence: quiescence::Quiescence,
    damage: damage::Damage,
    halt: Option<Halt>,
}

/// The arguments of [`Group::open`].
pub(crate) struct GroupOptions<L> {
    pub(crate) id: GroupId,
    pub(crate) log: GroupLog<L>,
    pub(crate) config: GroupConfig,
    pub(crate) applied: u64,
    pub(crate) seed: u64,
    pub(crate) now: Now,
    /// Whether a sole voter campaigns immediately. Otherwise it waits for an election timeout, which gives it time to
    /// learn of a forced failover that replaced it.
    pub(crate) campaigns_immediately: bool,
    /// The approximate limit on buffered committed entries, and also on unapplied entries in the log cache.
    pub(crate) committed_queue_bytes: u64,
}

impl<L: OrderedStore> Group<L> {
    pub(crate) fn open(options: GroupOptions<L>, timing: &Timing) -> Result<Self, Halt> {
        let GroupOptions {
            id,
            mut log,
            config,
            applied,
            seed,
            now,
            campaigns_immediately,
            committed_queue_bytes,
        } = options;
        log.set_members(config.members.clone());
        log.set_unapplied_limit(committed_queue_bytes);
        let durable_commit = log.record().commit;
        let election = timing.election_ticks as usize;
        let settings = raft::Config {
            id: log.replica().to_raft(),
            election_tick: election,
            heartbeat_tick: timing.heartbeat_ticks as usize,
            min_election_tick: election,
            max_election_tick: 2 * election + 1,
            applied,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_inflight_msgs: MAX_INFLIGHT,
            max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
            max_committed_size_per_ready: MAX_COMMITTED_BYTES,
            check_quorum: true,
            pre_vote: true,
            // With batching, raft 0.7 appends entries to an empty message that was meant to follow others, and numbers
            // them from that message's index. The receiver then acknowledges entries that do not exist.
            batch_append: false,
            // `broadcast_commit` sends the commit index when no other message will carry it.
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        let raft = RawNode::new(&settings, log, &Logger::root(Discard, o!()))
            .map_err(|error| Halt::Consensus(error.to_string()))?;
        let mut group = Self {
            id,
            raft,
            config,
            seed,
            lease: timing.leader_lease(),
            campaigns: 0,
            early_campaigns: 0,
            must_broadcast: false,
            pending_readies: VecDeque::new(),
            leader_contact: None,
            staleness_bound: None,
            next_staleness_bound: None,
            started: now.monotonic,
            leadership: None,
            desired: None,
            pending_transfer: None,
            applied,
            dispatched: applied,
            committed_queue: CommittedQueue::with_limit(committed_queue_bytes),
            durable_commit,
            installing: None,
            installed: None,
            quiescence: quiescence::Quiescence::default(),
            damage: damage::Damage::default(),
            halt: None,
        };
        if campaigns_immediately && group.is_sole_voter() {
            group.campaign();
        }
        group.check_log();
        Ok(group)
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        self.raft.store().replica()
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.raft.store().record().incarnation
    }

    pub(crate) fn config(&self) -> &GroupConfig {
        &self.config
    }

    pub(crate) fn log(&self) -> &GroupLog<L> {
        self.raft.store()
    }

    pub(crate) fn log_mut(&mut self) -> &mut GroupLog<L> {
        self.raft.mut_store()
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.raft.term
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// The commit index.
    pub(crate) fn committed(&self) -> u64 {
        self.raft.raft.raft_log.committed
    }

    /// The last log entry, including unpersisted ones. For a halted replica, it is the last entry submitted to the
    /// disk, because entries that Raft still buffers will never be written.
    pub(crate) fn last(&self) -> EntryId {
        if self.halt.is_some() {
            return self.log().last();
        }
        EntryId {
            index: self.raft.raft.raft_log.last_index(),
            term: self.raft.raft.raft_log.last_term(),
        }
    }

    pub(crate) fn halt(&self) -> Option<&Halt> {
        self.halt.as_ref()
    }

    /// Halts the replica. A failure overrides [`Halt::Superseded`], but not the reverse.
    pub(crate) fn stop(&mut self, halt: Halt) {
        if matches!(self.halt, None | Some(Halt::Superseded)) {
            self.halt = Some(halt);
        }
        self.leadership = None;
    }

    pub(crate) fn leadership(&self) -> Option<&Leadership> {
        self.leadership.as_ref()
    }

    pub(crate) fn leadership_mut(&mut self) -> Option<&mut Leadership> {
        self.leadership.as_mut()
    }

    /// Whether this replica is the leader and has applied all entries of earlier terms.
    pub(crate) fn is_established_leader(&self) -> bool {
        self.leadership
            .as_ref()
            .is_some_and(|leadership| self.applied >= leadership.first_index())
    }

    pub(crate) fn role(&self) -> Role {
        match self.raft.raft.state {
            StateRole::Leader if self.halt.is_none() => Role::Leader,
            _ if self.config.members.learners.contains(&self.replica()) => Role::Learner,
            _ => Role::Follower,
        }
    }

    /// Whether the replica has usable state, and so could be the survivor of a forced failover.
    pub(crate) fn has_data(&self) -> bool {
        let is_whole = matches!(self.halt, None | Some(Halt::Superseded));
        is_whole && !self.is_stalled() && self.installing.is_none() && self.last().index > 0
    }

    /// The last known leader.
    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        match self.raft.raft.leader_id {
            0 => None,
            id => Some(ReplicaId::from_raft(id)),
        }
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        let members = &self.config.members;
        !members.is_joint() && members.voters.len() == 1 && members.voters.contains(&self.replica())
    }

    /// Whether all pending writes are persisted.
    pub(crate) fn is_persisted(&self) -> bool {
        self.pending_readies.is_empty()
    }

    pub(crate) fn tick(&mut self, timing: &Timing) {
        if self.halt.is_some() {
            return;
        }
        self.tick_quiescence(timing);
        if self.leadership.is_none() && !self.may_campaign() {
            // Raft rejects votes until an election timeout has passed.
            self.raft.raft.election_elapsed += 1;
            return;
        }
        // The `raft` crate randomizes the election timeout itself. Overwrite it with a seeded value before each tick.
        let timeout = self.election_timeout(u64::from(timing.election_ticks));
        self.raft
            .raft
            .set_randomized_election_timeout(usize::try_from(timeout).unwrap_or(usize::MAX));
        let elapsed = self.raft.raft.election_elapsed as u64 + 1;
        self.raft.tick();
        // Use a different timeout for the next election.
        if elapsed >= timeout {
            self.campaigns += 1;
        }
        if self.early_campaigns > 0 {
            self.early_campaigns -= 1;
            if self.raft.raft.state == StateRole::PreCandidate {
                self.campaign();
            }
        }
        self.refresh();
    }

    /// The ticks without a leader after which this replica campaigns.
    ///
    /// When a leader fails, its followers campaign in turn, one tick apart, so the first wins soon after the leader's
    /// lease has expired. The order depends on the group, which spreads the new leaders. Later attempts are random.
    /// A stalled replica comes last. It must still campaign, because it may be the only one with all committed entries.
    fn election_timeout(&self, election: u64) -> u64 {
        if self.is_stalled() && self.leader().is_some() {
            return 2 * election;
        }
        let voters = self.config.members.voters.iter();
        let followers = voters.filter(|voter| Some(**voter) != self.leader());
        let position = followers.clone().position(|voter| *voter == self.replica());
        if let Some(position) = position.filter(|_| self.leader().is_some()) {
            let turn = (position as u64 + self.id.get() + self.term()) % followers.count() as u64;
            return (election + 2 + turn).min(2 * election);
        }
        let input = [
            self.id.get(),
            self.replica().to_raft(),
            self.term(),
            self.campaigns,
        ];
        election + 1 + xxh3_64_with_seed(input.map(u64::to_be_bytes).as_flattened(), self.seed) % election
    }

    /// Marks this replica as a new initial member, created by a process that started at `started`. Only an earlier
    /// process can have confirmed a lease under its id, so vote suppression counts from then.
    pub(crate) fn mark_initial_member(&mut self, started: Instant) {
        self.started = started;
    }

    /// Campaigns as the initial leader, now and on every tick for one election timeout, because the other members may
    /// not have created the group yet. Pre-vote keeps this from disrupting an existing leader.
    pub(crate) fn campaign_early(&mut self, timing: &Timing) {
        self.early_campaigns = timing.election_ticks;
        self.campaign();
    }

    pub(crate) fn campaign(&mut self) {
        // This fails only while committed membership changes are unapplied.
        let _ = self.raft.campaign();
        self.refresh();
    }

    /// Handles a message from another replica. `is_trusted` says whether the sender's clock is accurate enough for
    /// leases.
    pub(crate) fn receive(&mut self, now: Now, timing: &Timing, mut message: RaftMessage, is_trusted: bool) {
        if self.halt.is_some() {
            return;
        }
        if let Err(halt) = self.check_message(&message) {
            self.stop(halt);
            return;
        }
        if self.must_ignore_vote(now, timing, &message) {
            return;
        }
        if message.body == Body::TimeoutNow {
            self.pending_transfer = Some((message, self.last()));
            self.try_accept_transfer();
            return self.refresh();
        }
        if has(SeededBug::HandOverUnseen)
            && let Body::Vote {
                is_transfer: true,
                last,
                ..
            } = &mut message.body
        {
            *last = self.last().max(*last);
        }
        let (from, term, stamp) = (message.from, message.term, message.stamp);
        let is_from_leader = matches!(
            message.body,
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. }
        );
        let committed = self.committed();
        // This fails only if the sender is not a member, or is a candidate of an old term.
        let _ = self.raft.step(message.into_raft());
        self.broadcast_commit(committed);
        self.drop_heartbeat_responses_while_installing();
        if let Some(stamp) = stamp {
            let follows = self.raft.raft.term == term && self.leader() == Some(from);
            if is_from_leader && follows && self.raft.raft.state == StateRole::Follower {
                let stamp = match self.leader_contact {
                    Some(leader_contact)
                        if leader_contact.term == term && leader_contact.stamp.sent_at > stamp.sent_at =>
                    {
                        leader_contact.stamp
                    }
                    _ => stamp,
                };
                self.leader_contact = Some(LeaderContact {
                    leader: from,
                    term,
                    stamp,
                    at: now.monotonic,
                });
                self.record_staleness_bound(stamp, now.monotonic);
                self.record_leader_contact();
            }
            if !is_from_leader
                && self.raft.raft.term == term
                && let Some(leadership) = &mut self.leadership
            {
                leadership.confirm(from, stamp.sent_at);
                if is_trusted {
                    leadership.promise(from, stamp.sent_at);
                }
                if let Some(follower_sent_at) = stamp.follower_sent_at {
                    leadership.record_follower_time(from, follower_sent_at);
                }
            }
        }
        self.refresh();
    }

    /// Broadcasts the commit index if it advanced past `before` and no entries are in flight. Otherwise it goes out
    /// with the next entries or when they commit, which saves a message and its response.
    fn broadcast_commit(&mut self, before: u64) {
        let raft = &self.raft.raft;
        let is_fully_committed = raft.raft_log.committed == raft.raft_log.last_index();
        if raft.state == StateRole::Leader && raft.raft_log.committed > before && is_fully_committed {
            self.must_broadcast = true;
        }
    }

    /// Proposes an entry and returns its id. Returns `None` if this replica is not the leader, is transferring
    /// leadership, or has too many uncommitted entries.
    pub(crate) fn propose(&mut self, payload: &Payload) -> Option<EntryId> {
        let can_apply = self.halt.is_none() && !self.is_stalled();
        let raft = &mut self.raft.raft;
        let may_propose = raft.state == StateRole::Leader
            && raft.lead_transferee.is_none()
            && raft.prs().get(raft.id).is_some();
        if !can_apply || !may_propose {
            return None;
        }
        // `RawNode::propose` would create a message per entry and follower. `collect` sends a step's entries together.
        let entry = Entry {
            data: payload.encode().into(),
            ..Entry::default()
        };
        raft.append_entry(&mut [entry]).then_some(())?;
        self.must_broadcast = true;
        Some(self.last())
    }

    fn propose_change(&mut self, epoch: Epoch, change: MembershipChange) -> Option<EntryId> {
        let raft_change = change.to_raft(&self.config.members)?;
        let context = Payload::Membership { epoch, change }.encode();
        self.raft.propose_conf_change(context, raft_change).ok()?;
        Some(self.last())
    }

    /// Records the desired membership, unless its epoch is stale.
    pub(crate) fn set_desired(&mut self, desired: DesiredMembership) {
        let is_newer = self
            .desired
            .as_ref()
            .is_none_or(|known| known.epoch <= desired.epoch);
        if is_newer || has(SeededBug::OrdersWithoutEpoch) {
            self.desired = Some(desired);
        }
    }

    /// Whether `desired` differs from the recorded desired membership.
    pub(crate) fn is_new_desired(&self, desired: &DesiredMembership) -> bool {
        self.desired.as_ref() != Some(desired)
    }

    /// Takes the next step towards the desired membership, if this replica is the leader and the previous step is
    /// complete.
    pub(crate) fn reconcile_membership(&mut self, stopping: StoppingNodes<'_>) {
        if self.halt.is_some() || self.leadership.is_none() {
            return;
        }
        let Some(step) = self.next_step(stopping) else {
            return;
        };
        match step {
            Step::Fence(epoch) => {
                let is_proposed = self
                    .leadership
                    .as_ref()
                    .is_some_and(|leadership| leadership.has_fenced(epoch));
                if !is_proposed
                    && self.propose(&Payload::Epoch(epoch)).is_some()
                    && let Some(leadership) = &mut self.leadership
                {
                    leadership.record_fence(epoch);
                }
            }
            Step::Change(change) => {
                let epoch = self.config.epoch;
                self.propose_change(epoch, change);
            }
            Step::TransferLeader(to) => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.record_transfer(to);
                }
                self.raft.transfer_leader(to.to_raft());
                if has(SeededBug::HandOverUnseen) {
                    self.raft.raft.send_timeout_now(to.to_raft());
                }
            }
        }
        self.refresh();
    }

    fn next_step(&mut self, stopping: StoppingNodes<'_>) -> Option<Step> {
        let last = self.last().index;
        // The leader must have seen all entries of earlier terms, so that it knows the latest epoch and members.
        let knows_config = self
            .leadership
            .as_ref()
            .is_some_and(|leadership| self.dispatched >= leadership.first_index());
        let term_started = knows_config && self.raft.raft.commit_to_current_term();
        let is_transferring = self.raft.raft.lead_transferee.is_some();
        let has_pending = self.raft.raft.has_pending_conf();
        if !term_started || is_transferring {
            return None;
        }
        // A stalled leader never applies a pending change.
        if (stopping.includes_self || self.damage_of(self.replica()).is_some())
            && (!has_pending || self.is_stalled())
            && let Some(successor) = self.successor(stopping)
        {
            return Some(Step::TransferLeader(successor));
        }
        let desired = self.desired.clone().filter(|_| !self.is_stalled())?;
        let unfit_leaders = &self.unfit_leaders();
        let leadership = self.leadership.as_mut()?;
        let catch_up_index = leadership.catch_up_index(desired.epoch, last);
        let view = membership::View {
            replica: self.replica(),
            config: &self.config,
            has_pending,
            last,
            catch_up_index,
            unfit_leaders,
        };
        let progress = self.raft.raft.prs();
        let progress_of = |replica: ReplicaId| {
            let progress = progress.get(replica.to_raft())?;
            // After a snapshot, a replica stays in the probe state until the next entry, even though it is up to date.
            let is_live = progress.recent_active && progress.state != ProgressState::Snapshot;
            Some((progress.matched, is_live && !stopping.contains(replica)))
        };
        membership::next_step(&view, &desired, progress_of)
    }

    /// Updates the halt and leadership state after a call into Raft.
    fn refresh(&mut self) {
        self.check_log();
        let raft = &self.raft.raft;
        let (state, term) = (raft.state, raft.term);
        if state != StateRole::Leader || self.halt.is_some() {
            if let Some(leadership) = self.leadership.take() {
                self.retain_staleness_bound(&leadership);
            }
            return;
        }
        if self
            .leadership
            .as_ref()
            .is_none_or(|leadership| leadership.term() != term)
        {
            let first = raft.raft_log.last_index();
            self.leadership = Some(Leadership::new(term, first));
            self.set_inflight_limits();
        }
        let is_transferring = self.raft.raft.lead_transferee.is_some();
        if is_transferring && let Some(leadership) = &mut self.leadership {
            leadership.revoke_lease();
        }
    }

    fn set_inflight_limits(&mut self) {
        let members = &self.config.members;
        let voters = members.voters.iter().chain(&members.outgoing);
        let learners = members
            .learners
            .iter()
            .map(|replica| (replica, MAX_INFLIGHT_TO_LEARNERS));
        for (replica, limit) in learners.chain(voters.map(|replica| (replica, MAX_INFLIGHT))) {
            self.raft.raft.adjust_max_inflight_msgs(replica.to_raft(), limit);
        }
    }

    fn check_log(&mut self) {
        if let Some(failure) = self.raft.store().failure() {
            self.stop(Halt::Log(failure));
        }
    }

    pub(crate) fn set_applied(&mut self, index: u64) {
        if index <= self.applied {
            return;
        }
        self.applied = index;
        // After a rewind, Raft already has a higher applied index, and panics if it is given a lower one.
        if index > self.raft.raft.raft_log.applied {
            self.raft.advance_apply_to(index);
        }
        self.raft.mut_store().set_applied(index);
        self.try_accept_transfer();
        self.refresh();
    }

    /// Lowers the applied index, for a replica that was reopened while the applier still had its entries queued.
    pub(crate) fn rewind_applied(&mut self, index: u64) {
        self.applied = self.applied.min(index);
    }

    /// The log's metadata, used to reopen or destroy the replica.
    pub(crate) fn record(&self) -> &LogRecord {
        self.raft.store().record()
    }
}
