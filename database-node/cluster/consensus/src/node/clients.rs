//! Client requests, and the conditions under which they may be served.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::{Error, GroupId, Request, Response, Timestamp};
use pliantdb_storage::internal::shard::{EntryResult, ShardOutcome};
use pliantdb_storage::internal::store::OrderedStore;

use super::proposal::Proposal;
use super::{Freshness, LogPosition, Node, NodeRequest, NodeResponse, Refusal};
use crate::applier::Task;
use crate::group::{Group, Halt};
use crate::ids::EntryId;
use crate::meta::{META, Meta, MetaCommand, MetaOutcome, MetaRejection, Mode, ReshardCommand, TransferPhase};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};
use crate::wire::payload::Payload;

/// How long a deposed leader waits for the outcome of its pending writes.
const ORPHANED_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a read waits for its replica to catch up, or for a majority to confirm the leader.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Retryable, because the local meta state may be stale.
const AWAITS_UPGRADE: Refusal =
    Refusal::Busy("the cluster accepts no changes until all its nodes are upgraded");
const STALLED: Refusal = Refusal::Busy("the replica is damaged, and waits to be rebuilt");

/// The requests that await a response.
#[derive(Default)]
pub(super) struct Clients {
    /// The entry's term and the request's token, by group and log index.
    writes: BTreeMap<GroupId, BTreeMap<u64, (u64, u64)>>,
    reads: BTreeMap<GroupId, BTreeMap<u64, PendingRead>>,
    last_read: u64,
    proposed: u64,
    /// The groups with pending writes of a term in which this node no longer leads, and since when.
    orphaned: BTreeMap<GroupId, Instant>,
}

struct PendingRead {
    token: u64,
    /// `None` for a read barrier, whose caller reads the state itself.
    request: Option<Request>,
    freshness: Freshness,
    since: Instant,
    /// The term in which the read arrived.
    term: u64,
    /// The read index: the log must be applied up to here first.
    index: u64,
    state: ReadState,
}

impl Clients {
    pub(super) fn has_pending(&self, id: GroupId) -> bool {
        self.has_pending_writes(id) || self.reads.contains_key(&id)
    }

    pub(super) fn has_pending_writes(&self, id: GroupId) -> bool {
        self.writes.get(&id).is_some_and(|writes| !writes.is_empty())
    }

    /// Whether a pending read needs an entry after `index`.
    pub(super) fn has_read_after(&self, id: GroupId, index: u64) -> bool {
        let reads = self.reads.get(&id);
        reads.is_some_and(|reads| reads.values().any(|read| read.index > index))
    }

    /// The groups with pending reads.
    pub(super) fn read_groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.reads.keys().copied()
    }

    fn read(&mut self, id: GroupId, number: u64) -> Option<&mut PendingRead> {
        self.reads.get_mut(&id)?.get_mut(&number)
    }

    fn take_read(&mut self, id: GroupId, number: u64) -> Option<PendingRead> {
        let reads = self.reads.get_mut(&id)?;
        let read = reads.remove(&number);
        if reads.is_empty() {
            self.reads.remove(&id);
        }
        read
    }
}

enum ReadState {
    /// Waiting for the replica to apply the read index.
    Waiting,
    /// Like `Waiting`, for a promise, which needs no lease.
    Promising(Timestamp),
    /// Waiting for the applier.
    Reading,
    /// Waiting for a quorum to confirm that this replica was still the leader after the read arrived.
    Unconfirmed {
        applied: u64,
        result: Option<Result<Response, Error>>,
    },
}

impl<L: OrderedStore> Node<L> {
    pub(super) fn handle_request(&mut self, now: Now, token: u64, node_request: NodeRequest) {
        if self.meta.is_none() {
            return self.refuse(token, Refusal::Busy("this node has not joined a cluster yet"));
        }
        match node_request {
            NodeRequest::Write { group, operation } => {
                self.handle_write(now, token, group, Proposal::Write(operation));
            }
            NodeRequest::ShardWrite { group, operation } => {
                self.handle_write(now, token, group, Proposal::Shard(operation));
            }
            NodeRequest::Read {
                group,
                request,
                freshness,
            } => self.handle_read(now, token, group, Some(request), freshness),
            NodeRequest::ReadBarrier { group, freshness } => {
                self.handle_read(now, token, group, None, freshness);
            }
            NodeRequest::Change(command) => self.handle_meta_command(now, token, command),
            NodeRequest::ForceFailover { leader, consent } => {
                self.handle_force_failover(token, leader, consent);
            }
            NodeRequest::TransferLeadership { timeout: within } => {
                self.handle_transfer_leadership(now, token, within);
            }
            NodeRequest::UnsafeRecover { consent } => self.handle_unsafe_recover(now, token, consent),
        }
    }

    /// How many entries this node has appended to the logs of databases for requests.
    #[must_use]
    pub fn proposed_entries(&self) -> u64 {
        self.clients.proposed
    }

    pub(super) fn refuse(&mut self, token: u64, refusal: Refusal) {
        self.reply(token, NodeResponse::Refused(refusal));
    }

    /// Returns the group if this node leads it.
    fn led_group(&self, id: GroupId) -> Result<&Group<L>, Refusal> {
        let group = self.groups.get(&id);
        let group = group.ok_or_else(|| Refusal::NotLeader {
            leader: self.leader_by_meta(id),
        })?;
        if let Some(halt) = group.halt() {
            return Err(halted_refusal(halt));
        }
        if group.leadership().is_none() {
            let leader = group.leader().map(|replica| replica.node());
            return Err(Refusal::NotLeader { leader });
        }
        if group.is_stalled() {
            return Err(STALLED);
        }
        Ok(group)
    }

    fn awaits_upgrade(&self) -> bool {
        !self.meta().is_some_and(Meta::is_upgraded) && !self.settings.limits.writes_old_versions
    }

    fn leader_by_meta(&self, id: GroupId) -> Option<crate::ids::NodeId> {
        self.meta()?.group(id).map(|record| record.leader)
    }

    fn handle_write(&mut self, now: Now, token: u64, id: GroupId, proposal: Proposal) {
        if id == META {
            return self.refuse(
                token,
                Refusal::Invalid("the meta group does not store documents".to_owned()),
            );
        }
        let refusal = match self.led_group(id) {
            Err(refusal) => Some(refusal),
            Ok(_) if self.awaits_upgrade() => Some(AWAITS_UPGRADE),
            Ok(group)
                if group
                    .leadership()
                    .is_some_and(|leadership| !leadership.has_clock()) =>
            {
                Some(Refusal::Busy(
                    "the new leader is still taking over from its predecessor",
                ))
            }
            Ok(_) if self.usage.free_space_level() < proposal.needed_space() => Some(Refusal::DiskFull),
            Ok(_) if !self.may_act_as_leader(now, id) => {
                Some(Refusal::Busy("the leader is waiting for its lease"))
            }
            Ok(_) => None,
        };
        if let Some(refusal) = refusal {
            return self.refuse(token, refusal);
        }
        if let Some(promised) = proposal
            .wanted_promise()
            .and_then(|wanted| self.promise(now, id, wanted))
        {
            return self.await_promise(now, token, id, promised);
        }
        match self.propose_write(now, id, proposal) {
            Ok(at) => {
                self.clients.proposed += 1;
                self.register_write(id, at, token);
            }
            Err(refusal) => self.refuse(token, refusal),
        }
    }

    /// Gives a proposal its timestamp, and appends it to the log of a group that this node leads.
    pub(super) fn propose_write(
        &mut self,
        now: Now,
        id: GroupId,
        proposal: Proposal,
    ) -> Result<EntryId, Refusal> {
        let version = self.write_version();
        let group = self
            .groups
            .get_mut(&id)
            .ok_or(Refusal::NotLeader { leader: None })?;
        let clock = group.leadership_mut().and_then(|leadership| leadership.clock());
        let timestamp = proposal.timestamp(clock.ok_or(Refusal::NotLeader { leader: None })?, now.wall_ms);
        let payload = proposal
            .into_payload(version, timestamp)
            .map_err(Refusal::Invalid)?;
        let at = group.propose(&payload).ok_or(Refusal::Busy(
            "the leader has too many uncommitted writes, or is transferring leadership",
        ))?;
        self.promises.record_proposal(id, timestamp);
        Ok(at)
    }

    /// Responds with a promise once every entry that was proposed before it is applied.
    fn await_promise(&mut self, now: Now, token: u64, id: GroupId, promised: Timestamp) {
        let Some(group) = self.groups.get(&id) else {
            return;
        };
        let read = PendingRead {
            token,
            request: None,
            freshness: Freshness::Linearizable,
            since: now.monotonic,
            term: group.term(),
            index: if has(SeededBug::PromiseBeforeApply) {
                0
            } else {
                group.last().index
            },
            state: ReadState::Promising(promised),
        };
        self.add_read(id, read);
    }

    fn add_read(&mut self, id: GroupId, read: PendingRead) {
        self.clients.last_read += 1;
        let reads = self.clients.reads.entry(id).or_default();
        reads.insert(self.clients.last_read, read);
        self.dirty.mark(id);
    }

    /// The version of the commands that this node writes. A stale meta state can only yield a lower version, which is
    /// safe because the cluster's apply version never falls.
    pub(super) fn write_version(&self) -> u16 {
        let own = self.settings.apply_version;
        self.meta().map_or(own, |meta| meta.apply_version().min(own))
    }

    /// Registers the request that waits for a newly proposed entry.
    pub(super) fn register_write(&mut self, id: GroupId, at: EntryId, token: u64) {
        let writes = self.clients.writes.entry(id).or_default();
        // A request already at this index is from an earlier term, and its outcome is unknown. Until an entry of a
        // later term commits, another replica that has its entry may become leader and commit it (Ongaro and
        // Ousterhout, "In Search of an Understandable Consensus Algorithm", figure 8).
        if let Some((_, replaced)) = writes.insert(at.index, (at.term, token)) {
            self.refuse(replaced, Refusal::OutcomeUnknown);
        }
        self.dirty.mark(id);
    }

    /// Responds to the write at `at` with its result.
    pub(super) fn complete_write(&mut self, now: Now, id: GroupId, at: EntryId, result: EntryResult) {
        let Some((term, token)) = self.take_write(id, at.index) else {
            return;
        };
        if term != at.term {
            return self.refuse(token, Refusal::NotLeader { leader: None });
        }
        // A leader without a lease may have been replaced, so the write may be lost.
        let has_lease = self.may_act_as_leader(now, id);
        if has_lease {
            self.reply_written(id, token, at, result);
        } else {
            self.refuse(token, Refusal::OutcomeUnknown);
        }
    }

    fn take_write(&mut self, id: GroupId, index: u64) -> Option<(u64, u64)> {
        self.clients.writes.get_mut(&id)?.remove(&index)
    }

    pub(super) fn complete_meta_command(&mut self, at: EntryId, outcome: Result<MetaOutcome, MetaRejection>) {
        self.complete_join(at, &outcome);
        if let Some((term, token)) = self.take_write(META, at.index) {
            if term == at.term {
                self.reply(token, NodeResponse::Changed(outcome));
            } else {
                self.refuse(token, Refusal::NotLeader { leader: None });
            }
        }
    }

    /// Fails the writes that the committed entry `at` proves overwritten: those at or before its index, and later ones
    /// of an earlier term, because terms never decrease along a log.
    pub(super) fn refuse_overwritten(&mut self, id: GroupId, at: EntryId) {
        let Some(writes) = self.clients.writes.get_mut(&id) else {
            return;
        };
        let overwritten = writes.extract_if(.., |index, (term, _)| *index <= at.index || *term < at.term);
        let overwritten: Vec<u64> = overwritten.map(|(_, (_, token))| token).collect();
        for token in overwritten {
            self.refuse(token, Refusal::NotLeader { leader: None });
        }
    }

    /// Fails all pending requests of a group.
    pub(super) fn refuse_all(&mut self, id: GroupId, refusal: &Refusal) {
        for (_, token) in self.clients.writes.remove(&id).unwrap_or_default().into_values() {
            self.refuse(token, refusal.clone());
        }
        self.refuse_reads(id);
    }

    /// Fails a group's pending reads with `NotLeader`.
    pub(super) fn refuse_reads(&mut self, id: GroupId) {
        for read in self.clients.reads.remove(&id).unwrap_or_default().into_values() {
            self.refuse(read.token, Refusal::NotLeader { leader: None });
        }
    }

    /// Whether this node has applied all meta entries that were committed before it started. Until then it participates
    /// only in the meta group, because its other replicas may be of an obsolete incarnation (decision 8, rule 14).
    #[must_use]
    pub fn is_meta_current(&self) -> bool {
        self.reporting
            .startup_index()
            .is_some_and(|start| self.meta_applied() >= start)
    }

    /// Whether a group has an unconfirmed forced failover. Another incarnation may still replace it, so no incarnation
    /// serves requests meanwhile.
    pub(super) fn is_unconfirmed(&self, id: GroupId) -> bool {
        let record = self.meta().and_then(|meta| meta.group(id));
        record.is_some_and(|record| record.unconfirmed().is_some()) && !has(SeededBug::AnswerUnconfirmed)
    }

    /// Whether the local replica's incarnation differs from the one in the meta state.
    fn has_incarnation_mismatch(&self, id: GroupId) -> bool {
        let record = self.meta().and_then(|meta| meta.group(id));
        id != META && record.map(|record| record.incarnation) != self.incarnation(id)
    }

    /// Whether this node may act as a group's leader. With several voters, their responses prove that. A sole voter can
    /// be replaced without knowing, so under automatic failover it needs a lease from the meta leader.
    pub(super) fn may_act_as_leader(&self, now: Now, id: GroupId) -> bool {
        let (Some(meta), Some(group)) = (self.meta(), self.groups.get(&id)) else {
            return false;
        };
        if self.is_unconfirmed(id) || self.has_incarnation_mismatch(id) {
            return false;
        }
        if !group.is_sole_voter() || has(SeededBug::UnfencedLeader) {
            return true;
        }
        match meta.failover() {
            _ if !self.is_meta_current() => false,
            crate::meta::Failover::Manual => true,
            // Only the leader of one-leader mode gets a lease, and only it is replaced automatically. Any other sole
            // voter stays one until the handover ends, which needs its entries.
            _ if self.is_frozen_outside_one_leader(meta, id) => true,
            crate::meta::Failover::Automatic { delay } => {
                let lease = self.settings.timing.granted_lease(delay);
                self.reporting
                    .lease_granted_at()
                    .is_some_and(|since| now.monotonic < since.after(lease))
            }
        }
    }

    /// Whether a handover freezes a group's membership, and this node is not the leader of one-leader mode.
    fn is_frozen_outside_one_leader(&self, meta: &Meta, id: GroupId) -> bool {
        let is_leader = |mode| matches!(mode, Mode::OneLeader { leader } if Some(leader) == self.id());
        let phase = meta.transfer_of(id).map(|transfer| transfer.phase);
        phase == Some(TransferPhase::HandingOver) && !is_leader(meta.mode()) && !is_leader(meta.target_mode())
    }

    fn handle_read(
        &mut self,
        now: Now,
        token: u64,
        id: GroupId,
        request: Option<Request>,
        freshness: Freshness,
    ) {
        let needs_leader = matches!(freshness, Freshness::Linearizable | Freshness::Quorum);
        self.wake_for_read(now, id, freshness);
        let checked = if needs_leader {
            self.led_group(id).map(|group| (group.term(), group.committed()))
        } else {
            self.replica_read_index(now, id, freshness)
        };
        let (term, index) = match checked {
            Ok(found) => found,
            Err(refusal) => return self.refuse(token, refusal),
        };
        // A new leader does not know the commit index until its first entry commits.
        let index = match self.groups.get(&id).and_then(Group::leadership) {
            Some(leadership) if needs_leader => index.max(leadership.first_index()),
            _ => index,
        };
        let read = PendingRead {
            token,
            request,
            freshness,
            since: now.monotonic,
            term,
            index,
            state: ReadState::Waiting,
        };
        self.add_read(id, read);
    }

    /// Checks a read that any replica may serve, and returns its term and read index.
    fn replica_read_index(&self, now: Now, id: GroupId, freshness: Freshness) -> Result<(u64, u64), Refusal> {
        let group = self.groups.get(&id).ok_or(Refusal::UnknownGroup(id))?;
        if let Some(halt) = group.halt() {
            return Err(halted_refusal(halt));
        }
        if group.is_stalled() {
            return Err(STALLED);
        }
        if self.is_unconfirmed(id) {
            return Err(Refusal::Busy("the group's forced failover is not confirmed yet"));
        }
        match freshness {
            Freshness::AtLeast(position) if position.incarnation == group.incarnation() => {
                Ok((group.term(), position.index))
            }
            Freshness::AtLeast(_) => Err(Refusal::IncarnationMismatch {
                now: group.incarnation(),
            }),
            Freshness::Within(allowed) => {
                // The read must see the leader's commit index as of the bound, which determines its staleness.
                let bound = group.staleness_bound(now.monotonic);
                let behind = bound.map_or(Duration::MAX, |bound| now.monotonic.since(bound.as_of));
                match bound {
                    Some(bound) if behind <= allowed => Ok((group.term(), bound.committed)),
                    _ => Err(Refusal::Stale { behind, allowed }),
                }
            }
            _ => Ok((group.term(), group.committed())),
        }
    }

    pub(super) fn advance_reads(&mut self, now: Now, id: GroupId) {
        let Some(reads) = self.clients.reads.get(&id) else {
            return;
        };
        let reads: Vec<u64> = reads.keys().copied().collect();
        for number in reads {
            self.advance_read(now, id, number);
        }
    }

    fn advance_read(&mut self, now: Now, id: GroupId, number: u64) {
        let may_act_as_leader = self.may_act_as_leader(now, id);
        let (Some(read), Some(group)) = (self.clients.read(id, number), self.groups.get(&id)) else {
            return;
        };
        let needs_leader = matches!(read.freshness, Freshness::Linearizable | Freshness::Quorum);
        if needs_leader
            && group
                .leadership()
                .is_none_or(|leadership| leadership.term() != read.term)
        {
            let (token, leader) = (read.token, group.leader().map(|replica| replica.node()));
            self.clients.take_read(id, number);
            return self.refuse(token, Refusal::NotLeader { leader });
        }
        if matches!(read.state, ReadState::Waiting) && group.applied() >= read.index && !group.is_installing()
        {
            let Some(request) = read.request.take() else {
                let applied = group.applied();
                read.state = ReadState::Unconfirmed {
                    applied,
                    result: None,
                };
                return self.advance_read(now, id, number);
            };
            read.state = ReadState::Reading;
            let (group, read) = (id, number);
            return self.run(Task::Read { group, read, request });
        }
        match &read.state {
            ReadState::Unconfirmed { .. } => {
                let is_confirmed = group
                    .quorum_confirmed_at(now.monotonic)
                    .is_some_and(|since| since >= read.since);
                let by_lease = read.freshness == Freshness::Linearizable
                    && group.has_lease(now.monotonic, &self.settings.timing);
                let is_fresh = !needs_leader || is_confirmed || by_lease;
                if !is_fresh {
                    return;
                }
                if needs_leader && !may_act_as_leader {
                    return;
                }
                let (incarnation, term) = (group.incarnation(), group.term());
                let Some(read) = self.clients.take_read(id, number) else {
                    return;
                };
                if let ReadState::Unconfirmed { applied, result } = read.state {
                    let at = LogPosition {
                        incarnation,
                        term,
                        index: applied,
                    };
                    let response = match result {
                        Some(result) => NodeResponse::Read { at, result },
                        None => NodeResponse::Ready { at },
                    };
                    self.reply(read.token, response);
                }
            }
            ReadState::Promising(promised) if group.applied() >= read.index => {
                let (token, outcome) = (read.token, ShardOutcome::Done(*promised));
                let at = EntryId {
                    index: read.index,
                    term: read.term,
                };
                self.clients.take_read(id, number);
                self.reply_written(id, token, at, EntryResult::Shard(outcome));
            }
            ReadState::Waiting | ReadState::Reading | ReadState::Promising(_) => {}
        }
    }

    pub(super) fn handle_read_result(
        &mut self,
        now: Now,
        id: GroupId,
        number: u64,
        applied: u64,
        result: Result<Response, Error>,
    ) {
        if let Some(read) = self.clients.read(id, number) {
            let result = Some(result);
            read.state = ReadState::Unconfirmed { applied, result };
            self.advance_read(now, id, number);
        }
        self.dirty.mark(id);
    }

    /// Times out pending requests.
    pub(super) fn tick_clients(&mut self, now: Now) {
        self.expire_orphaned_writes(now);
        let is_expired = |read: &PendingRead| now.monotonic.since(read.since) > READ_TIMEOUT;
        let reads = self.clients.reads.iter();
        let reads =
            reads.flat_map(|(id, reads)| reads.iter().map(move |(number, read)| (*id, *number, read)));
        let late = reads.filter(|(_, _, read)| is_expired(read));
        let late: Vec<(GroupId, u64)> = late.map(|(id, number, _)| (id, number)).collect();
        for (id, number) in late {
            if let Some(read) = self.clients.take_read(id, number) {
                self.refuse(
                    read.token,
                    Refusal::Busy(
                        "the read timed out waiting for the replica to catch up or for a quorum to confirm \
                         the leader",
                    ),
                );
            }
        }
    }

    /// Times out the writes of terms in which this node no longer leads. They could otherwise wait forever, because no
    /// entry need ever overwrite them.
    fn expire_orphaned_writes(&mut self, now: Now) {
        let mut orphaned = BTreeMap::new();
        let mut late = Vec::new();
        for (id, writes) in &self.clients.writes {
            let leadership = self.groups.get(id).and_then(Group::leadership);
            let leader_term = leadership.map(|leadership| leadership.term());
            let is_orphaned = |(term, _): &(u64, u64)| Some(*term) != leader_term;
            if !writes.values().any(is_orphaned) {
                continue;
            }
            let since = self.clients.orphaned.get(id).copied().unwrap_or(now.monotonic);
            if now.monotonic.since(since) <= ORPHANED_WRITE_TIMEOUT {
                orphaned.insert(*id, since);
                continue;
            }
            let expired = writes.iter().filter(|(_, write)| is_orphaned(write));
            late.extend(expired.map(|(index, _)| (*id, *index)));
        }
        self.clients.orphaned = orphaned;
        for (id, index) in late {
            if let Some((_, token)) = self.take_write(id, index) {
                self.refuse(token, Refusal::OutcomeUnknown);
            }
        }
    }

    fn handle_meta_command(&mut self, now: Now, token: u64, command: MetaCommand) {
        if let Err(refusal) = self.led_group(META) {
            return self.refuse(token, refusal);
        }
        if matches!(
            command,
            MetaCommand::Force(_)
                | MetaCommand::ForceAnother { .. }
                | MetaCommand::ConfirmForce { .. }
                | MetaCommand::Settled { .. }
                | MetaCommand::AddNode { .. }
                | MetaCommand::SetApplyVersion { .. }
                | MetaCommand::ArmFailover { .. }
        ) || matches!(&command, MetaCommand::Rebalance(command) if command.is_internal())
            || matches!(&command, MetaCommand::Reshard(command) if command.is_internal())
            || matches!(&command, MetaCommand::Integrity(command) if command.is_internal())
        {
            let reason = "this command is internal to the cluster and cannot be requested".to_owned();
            return self.refuse(token, Refusal::Invalid(reason));
        }
        if self.awaits_upgrade() && !command.is_allowed_before_upgrade() {
            return self.refuse(token, AWAITS_UPGRADE);
        }
        let obstacle = match command {
            MetaCommand::EnterDefaultMode | MetaCommand::OverrideDefaultMode => self
                .meta()
                .filter(|meta| !meta.supports_default_mode())
                .map(|_| "the default mode needs apply version 12".to_owned()),
            MetaCommand::Integrity(_) => self
                .meta()
                .and_then(|meta| meta.check_version(&command).err())
                .map(|rejection| rejection.to_string()),
            MetaCommand::Reshard(ReshardCommand::Split { ref database, at }) => {
                self.split_obstacle(now, database, at)
            }
            MetaCommand::SetDraining {
                node,
                is_draining: true,
            } => self.drain_obstacle(now, node),
            MetaCommand::Switch {
                to: Mode::OneLeader { leader },
            } => self.meta().and_then(|meta| meta.one_leader_obstacle(leader)),
            _ => None,
        };
        if let Some(reason) = obstacle {
            return self.refuse(token, Refusal::Invalid(reason));
        }
        if let MetaCommand::Switch {
            to: Mode::OneLeader { leader },
        } = command
            && !self.is_reachable(now, leader)
        {
            // A new meta leader has not received reports from all reachable nodes yet.
            if self.is_new_supervisor(now) {
                return self.refuse(
                    token,
                    Refusal::Busy("the meta leader was just elected, and is waiting for node reports"),
                );
            }
            let reason = format!("node {leader} is unreachable; choose a reachable node as the leader");
            return self.refuse(token, Refusal::Invalid(reason));
        }
        self.propose_for(token, command);
    }

    pub(super) fn propose_change(&mut self, command: MetaCommand) -> Option<EntryId> {
        let at = self.groups.get_mut(&META)?.propose(&Payload::Meta(command))?;
        self.dirty.mark(META);
        Some(at)
    }

    /// Proposes a meta command, and responds to `token` with its result.
    pub(super) fn propose_for(&mut self, token: u64, command: MetaCommand) -> Option<EntryId> {
        let at = self.propose_change(command);
        match at {
            Some(at) => self.register_write(META, at, token),
            None => self.refuse(token, Refusal::Busy("the meta leader is transferring leadership")),
        }
        at
    }
}

/// The refusal of a halted replica. It is retryable only if the replica was superseded.
fn halted_refusal(halt: &Halt) -> Refusal {
    match halt {
        Halt::Superseded => Refusal::Busy("the replica was superseded by a forced failover"),
        halt => Refusal::Halted(halt.to_string()),
    }
}
