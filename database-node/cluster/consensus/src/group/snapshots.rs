//! The Raft side of snapshot transfers.

use pliantdb_storage::internal::store::OrderedStore;
use raft::eraftpb::MessageType;
use raft::{ProgressState, SnapshotStatus};

use super::{Group, Halt, PendingIo, PendingReady};
use crate::ids::{EntryId, ReplicaId};
use crate::log::AvailableSnapshot;
use crate::membership::{GroupConfig, Members};
use crate::wire::raft::raft_snapshot;

impl<L: OrderedStore> Group<L> {
    /// Tells Raft that a replica did not fetch the offered snapshot.
    pub(crate) fn snapshot_failed(&mut self, to: ReplicaId) {
        self.raft.report_snapshot(to.to_raft(), SnapshotStatus::Failure);
        self.refresh();
    }

    /// Makes a snapshot available to replicas that are too far behind.
    pub(crate) fn offer_snapshot(&mut self, snapshot: u128, at: EntryId, members: &Members) {
        let snapshot = raft_snapshot(snapshot, at, members);
        self.log_mut().set_available(Some(AvailableSnapshot {
            snapshot,
            index: at.index,
            members: members.clone(),
        }));
    }

    /// Returns the snapshot that Raft has accepted, if any. No `Ready` is processed from then until
    /// [`Group::installed`].
    pub(crate) fn begin_install(&mut self) -> Option<EntryId> {
        if self.installing.is_some() || self.halt.is_some() {
            return None;
        }
        let metadata = self.raft.snap()?.get_metadata();
        let (index, term) = (metadata.index, metadata.term);
        let at = EntryId { index, term };
        self.installing = (index > 0 && self.installed != Some(at)).then_some(at);
        self.installing
    }

    /// Whether a snapshot is being installed, or the log has not yet been reset to it.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some() || self.installed.is_some()
    }

    /// Nothing is sent during an installation, so these would pile up and reach the leader at once. It answers each with
    /// log entries from its store, which would block it for longer than the election timeout.
    pub(super) fn drop_heartbeat_responses_while_installing(&mut self) {
        if self.installing.is_some() {
            let queued = &mut self.raft.raft.msgs;
            queued.retain(|message| message.get_msg_type() != MessageType::MsgHeartbeatResponse);
        }
    }

    /// Completes an installation with the snapshot's configuration. The caller must process Raft's `Ready` immediately
    /// afterwards.
    pub(crate) fn installed(&mut self, config: GroupConfig) {
        self.installed = self.installing.take();
        self.config = config;
    }

    /// Resets the log to an installed snapshot, in batch `number`. This is needed when the replica halted before Raft
    /// could do it.
    pub(super) fn reset_log_to_snapshot(
        &mut self,
        at: EntryId,
        number: u64,
        io: &mut PendingIo,
    ) -> Result<(), Halt> {
        (self.applied, self.dispatched) = (at.index, at.index);
        self.committed_queue.clear();
        if self.log().term_at(at.index) == Some(at.term) {
            return Ok(());
        }
        let members = self.config.members.clone();
        let reset = self.raft.mut_store().reset(&mut io.batch, at, members);
        reset.map_err(Halt::Log)?;
        io.must_sync = true;
        self.pending_readies.push_back(PendingReady {
            batch: number,
            ready: 0,
            snapshot: None,
            commit: 0,
            messages: Vec::new(),
        });
        Ok(())
    }

    /// Simulates Raft accepting a snapshot.
    #[cfg(test)]
    pub(crate) fn accept_snapshot(&mut self, at: EntryId) {
        self.installing = Some(at);
    }

    /// The replicas that were offered a snapshot and have made no progress since.
    pub(crate) fn waiting_for_snapshot(&self) -> Vec<ReplicaId> {
        if self.leadership.is_none() {
            return Vec::new();
        }
        let progress = self.raft.raft.prs().iter();
        let waiting = progress.filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        let mut waiting: Vec<ReplicaId> = waiting.map(|(id, _)| ReplicaId::from_raft(*id)).collect();
        waiting.sort_unstable();
        waiting
    }

    /// The lowest match index of the other members that count. On a follower it is `u64::MAX`, because no replica needs its log.
    pub(crate) fn min_matched(&self, counts: impl Fn(ReplicaId) -> bool) -> u64 {
        if self.leadership.is_none() {
            return u64::MAX;
        }
        let own = self.replica().to_raft();
        let others = self
            .raft
            .raft
            .prs()
            .iter()
            .filter(|(id, _)| **id != own && counts(ReplicaId::from_raft(**id)));
        let min = others.map(|(_, progress)| progress.matched).min();
        min.unwrap_or(u64::MAX)
    }

    /// A replica's match index; `None` if it is zero or this replica is not the leader.
    pub(crate) fn matched(&self, replica: ReplicaId) -> Option<u64> {
        let progress = self.raft.raft.prs().get(replica.to_raft())?;
        (self.leadership.is_some() && progress.matched > 0).then_some(progress.matched)
    }

    pub(crate) fn withdraw_snapshot(&mut self) {
        self.log_mut().set_available(None);
    }
}
