//! Processes Raft's `Ready`: persists, sends and applies in a crash-safe order.

use pliantdb_storage::internal::store::OrderedStore;
use raft::StateRole;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, HardState, MessageType};

use super::committed_queue::payload_size;
use super::{Committed, Group, Halt, PendingIo, PendingReady};
use crate::ids::{EntryId, Epoch, ReplicaId};
use crate::membership::{Members, MembershipChange};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::Now;
use crate::wire::payload::Payload;
use crate::wire::raft::{LeaseStamp, RaftMessage};

impl<L: OrderedStore> Group<L> {
    /// Drains Raft's pending work. Log writes go into batch `number`, and messages that depend on them wait until it is
    /// persisted. Returns committed entries, up to about `budget` bytes.
    pub(crate) fn collect(
        &mut self,
        now: Now,
        number: u64,
        io: &mut PendingIo,
        mut budget: u64,
    ) -> Result<Vec<Committed>, Halt> {
        let mut committed = Vec::new();

        if self.halt.is_some()
            && let Some(at) = self.installed.take()
        {
            self.reset_log_to_snapshot(at, number, io)?;
        }
        while self.halt.is_none() && self.installing.is_none() && !self.is_closing() && self.has_ready() {
            self.take_ready(now, number, io)?;
            self.dispatch_committed(&mut committed, &mut budget)?;
            self.refresh();
        }
        self.dispatch_committed(&mut committed, &mut budget)?;
        self.persist_commit(number, io)?;
        Ok(committed)
    }

    /// Whether Raft has pending work, after everything that this step has to broadcast was added to it.
    fn has_ready(&mut self) -> bool {
        if std::mem::take(&mut self.must_broadcast) && self.leadership.is_some() {
            self.raft.raft.bcast_append();
        }
        self.raft.has_ready()
    }

    /// Whether an entry may be dispatched. A membership change must wait until its commit is durable: Raft uses the
    /// applied membership, so a replica that forgot the commit in a crash would revert to the old members (decision 8,
    /// rule 11).
    fn is_dispatchable(&self, entry: &Entry) -> bool {
        entry.get_entry_type() == EntryType::EntryNormal || entry.index <= self.durable_commit
    }

    /// Whether committed entries are waiting only for apply budget.
    pub(crate) fn is_waiting_for_budget(&self) -> bool {
        self.halt.is_none()
            && !self.committed_queue.is_empty()
            && self
                .committed_queue
                .front()
                .is_none_or(|entry| self.is_dispatchable(entry))
    }

    /// Dispatches committed entries until the budget runs out or a membership change is not durably committed.
    fn dispatch_committed(&mut self, committed: &mut Vec<Committed>, budget: &mut u64) -> Result<(), Halt> {
        while *budget > 0 && self.halt.is_none() && self.installing.is_none() {
            let (log, first) = (self.raft.store(), self.dispatched + 1);
            let refilled = self
                .committed_queue
                .refill(|last, limit| log.read(first, last + 1, limit));
            refilled.map_err(Halt::Log)?;
            let Some(entry) = self
                .committed_queue
                .front()
                .filter(|entry| self.is_dispatchable(entry))
            else {
                break;
            };
            *budget = budget.saturating_sub(payload_size(entry));
            if let Some(entry) = self.committed_queue.pop() {
                self.dispatched = entry.index;
                if !self.skip_if_stalled(&entry) {
                    committed.push(self.decode_committed(entry)?);
                }
            }
        }
        Ok(())
    }

    /// Syncs the commit index if a membership change is waiting for that.
    fn persist_commit(&mut self, number: u64, io: &mut PendingIo) -> Result<(), Halt> {
        let Some(index) = self
            .committed_queue
            .front()
            .filter(|entry| !self.is_dispatchable(entry))
            .map(|entry| entry.index)
        else {
            return Ok(());
        };
        if self.is_closing() || self.pending_readies.iter().any(|pending| pending.commit >= index) {
            return Ok(());
        }
        let committed = self.committed();
        let log = self.raft.mut_store();
        log.put_commit(&mut io.batch, committed).map_err(Halt::Log)?;
        io.must_sync = true;
        self.pending_readies.push_back(PendingReady {
            batch: number,
            ready: 0,
            snapshot: None,
            commit: committed,
            messages: Vec::new(),
        });
        Ok(())
    }

    fn take_ready(&mut self, now: Now, number: u64, io: &mut PendingIo) -> Result<(), Halt> {
        let mut ready = self.raft.ready();
        let mut is_writing = false;
        let at = EntryId {
            index: ready.snapshot().get_metadata().index,
            term: ready.snapshot().get_metadata().term,
        };
        if at.index > 0 {
            let members = self.config.members.clone();
            self.raft
                .mut_store()
                .reset(&mut io.batch, at, members)
                .map_err(Halt::Log)?;
            (self.applied, self.dispatched) = (at.index, at.index);
            self.committed_queue.clear();
            self.installed = None;
            is_writing = true;
        }
        let entries = ready.take_entries();
        if !entries.is_empty() {
            let appended = self.raft.mut_store().append(&mut io.batch, entries);
            appended.map_err(Halt::Log)?;
            is_writing = true;
        }
        let mut commit = 0;
        if let Some(state) = ready.hs() {
            let state: HardState = state.clone();
            if ready.must_sync() {
                commit = state.commit;
            }
            let result = self.raft.mut_store().set_hard_state(&mut io.batch, &state);
            result.map_err(Halt::Log)?;
            is_writing = true;
        }
        io.must_sync |= ready.must_sync();
        let messages = ready.take_messages();
        let persisted_messages = ready.take_persisted_messages();
        let entries = ready.take_committed_entries();
        let ready_number = ready.number();
        self.raft.advance_append_async(ready);
        for message in messages {
            let sent = self.outgoing(now, message);
            io.messages.extend(sent);
        }
        let messages: Vec<RaftMessage> = persisted_messages
            .into_iter()
            .filter_map(|message| self.outgoing(now, message))
            .collect();
        if is_writing || !self.pending_readies.is_empty() {
            // A `Ready` with nothing to write still waits for the writes before it.
            let batch = if is_writing {
                number
            } else {
                self.pending_readies
                    .back()
                    .map_or(number, |pending| pending.batch)
            };
            self.pending_readies.push_back(PendingReady {
                batch,
                ready: ready_number,
                snapshot: (at.index > 0).then_some(at.index),
                commit,
                messages,
            });
            if has(SeededBug::AcknowledgeBeforeSync) {
                let sent = self.persisted(number);
                io.messages.extend(sent);
            }
        } else {
            let committed = self.committed();
            self.raft.on_persist_ready(ready_number);
            self.broadcast_commit(committed);
            io.messages.extend(messages);
        }
        self.committed_queue.push(entries);
        Ok(())
    }

    /// Decodes a committed entry for the applier. Fences and membership changes are applied here.
    fn decode_committed(&mut self, entry: Entry) -> Result<Committed, Halt> {
        let at = EntryId {
            index: entry.index,
            term: entry.term,
        };
        let is_membership = entry.get_entry_type() != EntryType::EntryNormal;
        let bytes = if is_membership {
            &entry.context
        } else {
            &entry.data
        };
        let shard_command = Payload::share_shard_command(bytes);
        let payload = match shard_command {
            Some(_) => None,
            None => Payload::decode(bytes)?,
        };
        let (payload, config) = match payload {
            Some(Payload::Epoch(epoch)) if epoch > self.config.epoch => {
                self.config.epoch = epoch;
                (None, Some(self.config.clone()))
            }
            Some(Payload::Epoch(_)) => (None, None),
            Some(Payload::Membership { epoch, change }) => {
                let is_changed = self.change_members(at.index, epoch, &change)?;
                (None, is_changed.then(|| self.config.clone()))
            }
            payload => (payload, None),
        };
        Ok(Committed {
            at,
            payload,
            shard_command,
            config,
        })
    }

    /// Applies a membership change and returns `true`, unless its epoch is stale or it no longer applies.
    fn change_members(&mut self, index: u64, epoch: Epoch, change: &MembershipChange) -> Result<bool, Halt> {
        if epoch < self.config.epoch && !has(SeededBug::OrdersWithoutEpoch) {
            return Ok(false);
        }
        let Some(raft_change) = change.to_raft(&self.config.members) else {
            return Ok(false);
        };
        let mut state = self.apply_change(&raft_change)?;
        if has(SeededBug::OneStepChange) && matches!(change, MembershipChange::EnterJoint { .. }) {
            state = self.apply_change(&ConfChangeV2::default())?;
        }
        self.config.members = Members::from_raft(&state);
        self.config.changed_at = index;
        self.set_inflight_limits();
        let votes = |members: &Members, replica| {
            members.voters.contains(&replica) || members.outgoing.contains(&replica)
        };
        let replica = self.replica();
        if self.raft.raft.state == StateRole::Leader && !votes(&self.config.members, replica) {
            let term = self.raft.raft.term;
            self.raft.raft.become_follower(term, 0);
        }
        self.refresh();
        Ok(true)
    }

    fn apply_change(&mut self, change: &ConfChangeV2) -> Result<raft::eraftpb::ConfState, Halt> {
        self.raft
            .apply_conf_change(change)
            .map_err(|error| Halt::Consensus(error.to_string()))
    }

    /// Converts and stamps an outgoing message; `None` for Raft's local messages.
    fn outgoing(&mut self, now: Now, message: raft::eraftpb::Message) -> Option<RaftMessage> {
        let stamp = match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
                let to = ReplicaId::from_raft(message.to);
                let leadership = self
                    .leadership
                    .as_ref()
                    .filter(|_| self.is_lease_valid(now.monotonic));
                Some(LeaseStamp {
                    sent_at: now.monotonic,
                    committed: self.committed(),
                    follower_sent_at: leadership.and_then(|leadership| leadership.follower_time(to)),
                })
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                let to = ReplicaId::from_raft(message.to);
                let contact = self.leader_contact;
                let contact = contact.filter(|contact| contact.term == message.term && contact.leader == to);
                contact.map(|contact| LeaseStamp {
                    follower_sent_at: Some(now.monotonic),
                    ..contact.stamp
                })
            }
            MessageType::MsgTimeoutNow => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.revoke_lease();
                }
                None
            }
            _ => None,
        };
        RaftMessage::from_raft(self.id, self.incarnation(), stamp, message)
    }

    /// Handles the persistence of all batches up to `batch`, and returns the messages that waited for it.
    pub(crate) fn persisted(&mut self, batch: u64) -> Vec<RaftMessage> {
        let mut messages = Vec::new();
        while self
            .pending_readies
            .front()
            .is_some_and(|pending| pending.batch <= batch)
        {
            let Some(pending) = self.pending_readies.pop_front() else {
                break;
            };
            self.durable_commit = self.durable_commit.max(pending.commit);
            let committed = self.committed();
            self.raft.on_persist_ready(pending.ready);
            self.broadcast_commit(committed);
            // Use Raft's persisted index, which checks terms: the written entries may have been overwritten by ones in
            // a later batch.
            let persisted = self.raft.raft.raft_log.persisted;
            self.raft.mut_store().set_persisted(persisted);
            if let Some(snapshot) = pending.snapshot {
                self.raft.advance_apply_to(snapshot);
            }
            messages.extend(pending.messages);
        }
        self.refresh();
        messages
    }
}
