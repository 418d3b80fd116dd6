//! Creates, forces and removes local replicas to match the meta state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::{Position, Shard, Staged};
use pliantdb_storage::internal::store::{OrderedStore, StoreError};
use raft::eraftpb::Entry;

use super::{Checkpoint, Event, Node};
use crate::applier::{RecoveredState, Task};
use crate::group::{Group, GroupOptions, Halt};
use crate::ids::{EntryId, Epoch, Incarnation, ReplicaId};
use crate::log::{self, GroupLog, LogRecord, Tombstone};
use crate::membership::{GroupConfig, Members};
use crate::meta::{Forced, GroupRecord, META, Meta};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::Now;
use crate::wire::raft::RaftMessage;

/// The log of a new group starts after this virtual entry, which is never read.
pub(super) const INITIAL_ENTRY: EntryId = EntryId { index: 1, term: 1 };

/// The maximum bytes of lost writes saved in one batch.
const TAIL_BYTES: u64 = 64 << 20;

/// The local replicas that are not open, and the groups that remain to be reconciled. [`Node`] holds the open replicas.
pub(super) struct Inventory {
    /// What the applier found at startup, used to open the replicas and resume snapshot transfers.
    recovered: RecoveredState,
    /// Replicas with a log but no state. The log may suffice to rebuild the state, or they are opened as stalled.
    stateless: BTreeMap<GroupId, LogRecord>,
    /// Replicas that the applier is destroying.
    destroying: BTreeSet<GroupId>,
    /// The last replica of each group that this process removed. Earlier tombstones are in the log store.
    removed: BTreeMap<GroupId, (Incarnation, ReplicaId)>,
    unreconciled: Unreconciled,
}

impl Inventory {
    pub(super) fn new(recovered: RecoveredState) -> Self {
        Self {
            recovered,
            stateless: BTreeMap::new(),
            destroying: BTreeSet::new(),
            removed: BTreeMap::new(),
            unreconciled: Unreconciled::All,
        }
    }

    pub(super) fn stateless(&self) -> &BTreeMap<GroupId, LogRecord> {
        &self.stateless
    }

    /// Records that the applier destroys a group's state. Returns `false` if it already does.
    pub(super) fn begin_destroy(&mut self, id: GroupId) -> bool {
        self.destroying.insert(id)
    }

    /// Whether part of this snapshot was received before the process started.
    pub(super) fn has_staged(&self, id: GroupId, snapshot: u128) -> bool {
        let staged = self.recovered.staged.get(&id);
        staged.is_some_and(|(staged, _)| staged.snapshot == snapshot)
    }

    pub(super) fn take_staged(&mut self, id: GroupId) -> Option<(Staged, u64)> {
        self.recovered.staged.remove(&id)
    }

    pub(super) fn mark_unreconciled(&mut self, id: GroupId) {
        if let Unreconciled::Only(groups) = &mut self.unreconciled {
            groups.insert(id);
        }
    }

    pub(super) fn mark_all_unreconciled(&mut self) {
        self.unreconciled = Unreconciled::All;
    }
}

/// The groups whose local replicas may differ from the meta state.
enum Unreconciled {
    Only(BTreeSet<GroupId>),
    All,
}

impl Unreconciled {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Only(groups) if groups.is_empty())
    }
}

impl<L: OrderedStore> Node<L> {
    /// Opens all replicas that have a local log.
    pub(super) fn open_replicas(&mut self, now: Now) -> Result<(), StoreError> {
        let records = log::read_records(self.log.as_ref())?;
        // State without a log is left over from a removed replica.
        let recovered = &self.inventory.recovered;
        let known = recovered
            .positions
            .keys()
            .chain(recovered.staged.keys())
            .chain(recovered.failed.keys())
            .chain(recovered.released.keys());
        let orphans: BTreeSet<GroupId> = known.filter(|id| !records.contains_key(id)).copied().collect();
        for id in orphans {
            self.inventory.destroying.insert(id);
            self.inventory.recovered.staged.remove(&id);
            self.handovers.remove(id);
            self.repacks.remove(id);
            self.promises.remove(id);
            self.run(Task::Destroy { group: id });
        }
        for (id, record) in records {
            let position = match id {
                META => self.meta.as_ref().map(|meta| (meta.at, meta.config.clone())),
                _ => match self.inventory.recovered.positions.get(&id) {
                    Some(position) => {
                        let at = EntryId {
                            index: position.index,
                            term: position.term,
                        };
                        let config = Self::position_config(position);
                        Some((at, config.map_err(|halt| StoreError::Corrupt(halt.to_string()))?))
                    }
                    None => None,
                },
            };
            match position {
                Some((at, config)) => self.open_replica(now, id, record, at, config)?,
                // A replica whose snapshot installation failed must be replaced instead.
                None if record.truncated.index == 0 && !self.inventory.recovered.failed.contains_key(&id) => {
                    let config = empty_config(record.incarnation);
                    self.open_replica(now, id, record, EntryId::default(), config)?;
                }
                None => {
                    self.inventory.stateless.insert(id, record);
                }
            }
        }
        Ok(())
    }

    pub(super) fn open_replica(
        &mut self,
        now: Now,
        id: GroupId,
        record: LogRecord,
        at: EntryId,
        config: GroupConfig,
    ) -> Result<(), StoreError> {
        let config = match &record.forced {
            Some(forced) if config.incarnation < forced.incarnation => forced.clone(),
            _ => config,
        };
        let truncated = record.truncated;
        if at.index < truncated.index {
            self.inventory.stateless.insert(id, record);
            return Ok(());
        }
        let members = config.members.clone();
        let store = Arc::clone(&self.log);
        let mut log = GroupLog::open(store, id, record, members.clone(), at.index)?;
        let is_in_log = log.term_at(at.index) == Some(at.term);
        if at.index > truncated.index && !is_in_log {
            // The process stopped after installing a snapshot but before resetting the log.
            log.reset(self.batch(), at, members)?;
        }
        // State found at startup is durable.
        self.apply.opened(id, at.index);
        let is_single_node = self.meta().is_some_and(|meta| meta.nodes().len() == 1);
        self.open_group(now, id, log, config, at.index, is_single_node);
        Ok(())
    }

    fn open_group(
        &mut self,
        now: Now,
        id: GroupId,
        log: GroupLog<L>,
        config: GroupConfig,
        applied: u64,
        campaigns_immediately: bool,
    ) {
        let opening = GroupOptions {
            id,
            log,
            config,
            applied,
            seed: self.settings.seed,
            now,
            campaigns_immediately,
            committed_queue_bytes: self.settings.limits.committed_queue_bytes,
        };
        match Group::open(opening, &self.settings.timing) {
            Ok(group) => {
                self.groups.insert(id, group);
                self.restore_damage_levels(id);
                self.quiescence.opened(id);
                self.dirty.mark(id);
            }
            Err(halt) => self.event(Event::Halted { group: id, halt }),
        }
    }

    /// Creates the first replica of the meta group.
    pub(super) fn bootstrap_meta(&mut self, meta: Meta, now: Now) -> Result<(), StoreError> {
        let Some(initial_members) = meta.group(META).map(|record| record.initial_members.clone()) else {
            return Ok(());
        };
        let Some(replica) = initial_members.voters.first().copied() else {
            return Ok(());
        };
        let checkpoint = Checkpoint {
            at: INITIAL_ENTRY,
            config: initial_config(initial_members, Incarnation::FIRST),
            meta: Arc::new(meta),
        };
        log::put_checkpoint(self.batch(), checkpoint.record_version(), &checkpoint)?;
        let config = checkpoint.config.clone();
        self.meta = Some(checkpoint);
        self.create_replica(
            now,
            META,
            new_record(replica, Incarnation::FIRST, INITIAL_ENTRY, Epoch::default()),
            config,
        )
    }

    /// Creates a replica with an empty log.
    fn create_replica(
        &mut self,
        now: Now,
        id: GroupId,
        record: LogRecord,
        config: GroupConfig,
    ) -> Result<(), StoreError> {
        let applied = record.truncated.index;
        let log = GroupLog::create(Arc::clone(&self.log), id, record, config.members.clone());
        log.put_record(self.batch())?;
        self.apply.opened(id, applied);
        self.open_group(now, id, log, config, applied, true);
        Ok(())
    }

    /// Creates the replica that a message is addressed to, if it should exist here but does not. It then waits for a
    /// snapshot.
    pub(super) fn maybe_create_replica(&mut self, now: Now, message: &RaftMessage) {
        let (id, replica) = (message.group, message.to);
        if self.id() != Some(replica.node()) || self.inventory.destroying.contains(&id) {
            return;
        }
        let created = match id {
            META => self.meta_replica_for(message),
            _ => self.replica_for(message),
        };
        let Some(created) = created else {
            return;
        };
        if !self.is_newer_than_tombstone(id, message.incarnation, replica) {
            return;
        }
        let record = new_record(replica, message.incarnation, EntryId::default(), created);
        let config = empty_config(message.incarnation);
        if let Err(error) = self.create_replica(now, id, record, config) {
            self.log_failed(&error);
        }
    }

    /// Whether a replica is newer than the local tombstone. A removed replica has lost its votes and must not be
    /// recreated, even if the local meta state is too stale to show that.
    fn is_newer_than_tombstone(&mut self, id: GroupId, incarnation: Incarnation, replica: ReplicaId) -> bool {
        if let Some(removed) = self.inventory.removed.get(&id) {
            return is_newer((incarnation, replica), *removed);
        }
        match log::read_tombstone(self.log.as_ref(), id) {
            Ok(None) => true,
            Ok(Some(removed)) => is_newer((incarnation, replica), (removed.incarnation, removed.replica)),
            Err(error) => {
                self.log_failed(&error);
                false
            }
        }
    }

    /// The meta state cannot say which meta replica belongs here, so messages decide: a newer replica replaces the
    /// local one.
    fn meta_replica_for(&mut self, message: &RaftMessage) -> Option<Epoch> {
        if let Some(group) = self.groups.get(&META) {
            if !is_newer(
                (message.incarnation, message.to),
                (group.incarnation(), group.replica()),
            ) {
                return None;
            }
            self.remove_replica(META, None);
            // The meta state may be from an obsolete incarnation.
            self.meta = None;
            self.update_supervisor();
        }
        Some(Epoch::default())
    }

    fn replica_for(&self, message: &RaftMessage) -> Option<Epoch> {
        if self.groups.contains_key(&message.group) || self.inventory.stateless.contains_key(&message.group) {
            return None;
        }
        let record = self.meta()?.group(message.group)?;
        let is_desired = record.replicas.get(&message.to.node()) == Some(&message.to);
        (is_desired && record.incarnation == message.incarnation).then_some(record.epoch)
    }

    /// Reconciles the local replicas with the meta state. Returns whether any group needed checking.
    pub(super) fn reconcile_replicas(&mut self, now: Now) -> bool {
        let (Some(node), Some(meta)) = (self.id(), self.meta()) else {
            return false;
        };
        if self.inventory.unreconciled.is_empty() || !meta.nodes().contains_key(&node) {
            return false;
        }
        let groups: Vec<GroupId> = match &self.inventory.unreconciled {
            Unreconciled::Only(groups) => groups.iter().copied().collect(),
            Unreconciled::All => meta.groups().keys().copied().collect(),
        };
        let deleted = self.groups.keys().chain(self.inventory.stateless.keys());
        let deleted: Vec<GroupId> = match &self.inventory.unreconciled {
            Unreconciled::Only(_) => Vec::new(),
            Unreconciled::All => deleted.filter(|id| meta.is_deleted(**id)).copied().collect(),
        };
        self.inventory.unreconciled = Unreconciled::Only(BTreeSet::new());
        for id in deleted {
            self.remove_replica(id, None);
        }
        for id in groups {
            if id == META || self.inventory.destroying.contains(&id) {
                continue;
            }
            let Some(record) = self.meta().and_then(|meta| meta.group(id)).cloned() else {
                continue;
            };
            self.reconcile_replica(now, id, record.replicas.get(&node).copied(), &record);
        }
        true
    }

    fn reconcile_replica(&mut self, now: Now, id: GroupId, desired: Option<ReplicaId>, record: &GroupRecord) {
        let local = self.groups.get(&id).map(|group| group.record().clone());
        let local = local.or_else(|| self.inventory.stateless.get(&id).cloned());
        if let (Some(local), Some(_)) = (&local, record.unconfirmed())
            && record.is_previous_incarnation(local.incarnation)
            && record.superseded.get(&local.replica.node()) == Some(&local.replica)
        {
            return self.supersede(id);
        }
        match (local, desired) {
            (None, Some(replica)) => {
                let is_initial_member = record.initial_members.contains(replica) && record.forced.is_none();
                if is_initial_member && self.is_newer_than_tombstone(id, record.incarnation, replica) {
                    self.create_initial_replica(now, id, replica, record);
                }
            }
            (Some(local), None) => {
                // Once the group has settled, the replica is in no configuration.
                if record.is_settled() && record.epoch > local.created {
                    let is_forked = record.incarnation > local.incarnation;
                    self.remove_replica(id, fork(record, local.incarnation).filter(|_| is_forked));
                }
            }
            (Some(local), Some(replica))
                if !record
                    .forced
                    .is_some_and(|forced| forced.replica == local.replica && replica == local.replica)
                    && is_newer((record.incarnation, replica), (local.incarnation, local.replica)) =>
            {
                if has(SeededBug::DivergedReplicaStays) && record.forced.is_some() {
                    return;
                }
                // A replica that is replaced within the same incarnation has no entries that the others lack.
                let is_forked = record.incarnation > local.incarnation;
                self.remove_replica(id, fork(record, local.incarnation).filter(|_| is_forked));
            }
            (Some(local), Some(replica)) if replica == local.replica => {
                let forced = record.forced.filter(|forced| forced.replica == replica);
                if forced.is_some() && record.is_previous_incarnation(local.incarnation) {
                    self.halt_if_stalled(id);
                    self.lease_changes.mark_changed(id);
                    self.apply.force(id, record.incarnation, forced);
                    self.dirty.mark(id);
                }
                if self.inventory.stateless.contains_key(&id) {
                    self.rebuild_initial_state(now, id, record);
                    self.open_stalled(now, id, record);
                }
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }

    /// Halts a replica whose group was forced into a new incarnation. It is not removed yet, because it may still be
    /// forced itself (decision 8, rule 21).
    fn supersede(&mut self, id: GroupId) {
        // It may have been waiting to be forced into an incarnation that has since been abandoned.
        self.apply.cancel_force(id);
        self.halt_if_stalled(id);
        if let Some(group) = self.groups.get_mut(&id).filter(|group| group.halt().is_none()) {
            group.stop(Halt::Superseded);
            self.dirty.mark(id);
        }
    }

    /// Creates an initial member's replica. All initial members start from the same empty state.
    fn create_initial_replica(&mut self, now: Now, id: GroupId, replica: ReplicaId, record: &GroupRecord) {
        let config = initial_config(record.initial_members.clone(), record.incarnation);
        let Some(shard) = self.meta().and_then(|meta| meta.initial_shard(id)) else {
            return;
        };
        self.create_state(id, shard, &config);
        let log = new_record(replica, record.incarnation, INITIAL_ENTRY, record.epoch);
        let is_desired_leader = record.leader == replica.node()
            && record.initial_members.voters.contains(&replica)
            && self.is_meta_current();
        if let Err(error) = self.create_replica(now, id, log, config) {
            return self.log_failed(&error);
        }
        // Otherwise the first write would wait for an election timeout, and the winner would then transfer leadership.
        if let Some(group) = self.groups.get_mut(&id).filter(|group| !group.is_sole_voter()) {
            group.mark_initial_member(self.ticker.started());
            if is_desired_leader {
                group.campaign_early(&self.settings.timing);
            }
        }
    }

    fn create_state(&mut self, id: GroupId, shard: Shard, config: &GroupConfig) {
        let position = Position {
            index: INITIAL_ENTRY.index,
            term: INITIAL_ENTRY.term,
            config: encode_config(config),
            ..Position::default()
        };
        self.handovers
            .set_shard(id, shard.clone(), 0, self.ticker.last_tick());
        self.run(Task::Create {
            group: id,
            shard,
            position,
            is_packed: self.meta().is_some_and(|meta| meta.is_initially_packed(id)),
        });
    }

    /// Rebuilds an initial member's state from its complete log, after a crash before the first flush.
    fn rebuild_initial_state(&mut self, now: Now, id: GroupId, record: &GroupRecord) {
        let Some(log) = self.inventory.stateless.get(&id).cloned() else {
            return;
        };
        let (Some(shard), true) = (
            self.meta().and_then(|meta| meta.initial_shard(id)),
            log.truncated == INITIAL_ENTRY && record.initial_members.contains(log.replica),
        ) else {
            return;
        };
        self.inventory.stateless.remove(&id);
        // A forced replica starts with its forced configuration, because the initial members are of an obsolete
        // incarnation.
        let initial = || initial_config(record.initial_members.clone(), record.incarnation);
        let config = log.forced.clone().unwrap_or_else(initial);
        self.create_state(id, shard, &config);
        if let Err(error) = self.open_replica(now, id, log, INITIAL_ENTRY, config) {
            self.log_failed(&error);
        }
    }

    /// Opens a replica without its state, so that it votes and stores entries until it is rebuilt.
    fn open_stalled(&mut self, now: Now, id: GroupId, record: &GroupRecord) {
        let is_usable = |log: &LogRecord| log.truncated.index > 0 && log.incarnation == record.incarnation;
        if !self.supports_repair()
            || record.unconfirmed().is_some()
            || !self.inventory.stateless.get(&id).is_some_and(is_usable)
        {
            return;
        }
        let Some(stored) = self.inventory.stateless.remove(&id) else {
            return;
        };
        let (committed, config) = (
            stored.commit.max(stored.truncated.index),
            empty_config(stored.incarnation),
        );
        let log = match GroupLog::open(Arc::clone(&self.log), id, stored, Members::default(), committed) {
            Ok(log) => log,
            Err(error) => return self.log_failed(&error),
        };
        let committed = committed.min(log.last().index);
        self.open_group(now, id, log, config, committed, false);
        if let Some(group) = self.groups.get_mut(&id) {
            group.rewind_applied(0);
        }
        let failure = self.inventory.recovered.failed.remove(&id);
        let reason = failure.map_or_else(
            || "the replica's state is missing".to_owned(),
            |error| error.to_string(),
        );
        self.fail_state(id, reason);
    }

    /// Removes a replica. If `fork` is given, its writes after that index are saved as lost writes.
    pub(super) fn remove_replica(&mut self, id: GroupId, fork: Option<u64>) {
        self.lease_changes.mark_changed(id);
        let group = self.groups.remove(&id);
        let stateless = self.inventory.stateless.remove(&id);
        let record = group.as_ref().map(|group| group.record().clone()).or(stateless);
        let Some(record) = record else {
            return;
        };
        let (replica, incarnation) = (record.replica, record.incarnation);
        if let Some(fork) = fork {
            // The batch may already contain lost writes of other groups.
            let budget = TAIL_BYTES.saturating_sub(self.batch().size() as u64);
            let tail = match &group {
                Some(group) => Some(tail_of(group.log(), fork, budget)),
                None => {
                    let (store, applied) = (Arc::clone(&self.log), record.truncated.index);
                    let log = GroupLog::open(store, id, record, Members::default(), applied);
                    log.ok().map(|log| tail_of(&log, fork, budget))
                }
            };
            if let Some(Tail { from, lost, entries }) = tail {
                log::save_lost(self.batch(), id, incarnation, &entries);
                self.event(Event::Removed {
                    group: id,
                    replica,
                    from,
                    lost,
                });
            }
        }
        let refusal = if self.handovers.is_emptied(id) {
            super::Refusal::NotLeader { leader: None }
        } else {
            super::Refusal::OutcomeUnknown
        };
        self.refuse_all(id, &refusal);
        self.inventory.removed.insert(id, (incarnation, replica));
        let removed = Tombstone { incarnation, replica };
        if let Err(error) = GroupLog::<L>::destroy(id, self.batch(), removed) {
            self.log_failed(&error);
        }
        self.forget_snapshots(id);
        self.apply.removed(id);
        self.handovers.remove(id);
        self.repacks.remove(id);
        self.repairs.remove(id);
        self.promises.remove(id);
        self.quiescence.removed(id);
        if id != META {
            self.inventory.destroying.insert(id);
            self.run(Task::Destroy { group: id });
        }
    }

    pub(super) fn repeat_destroys(&mut self) {
        for group in self.inventory.destroying.clone() {
            self.run(Task::Destroy { group });
        }
    }

    pub(super) fn handle_destroyed(&mut self, id: GroupId) {
        self.inventory.destroying.remove(&id);
        self.inventory.mark_unreconciled(id);
    }

    /// Performs a pending forced failover, which makes the replica the sole voter, once its log is persisted.
    pub(super) fn process_force(&mut self, now: Now, id: GroupId) {
        let Some((incarnation, forced)) = self.apply.forcing(id) else {
            return;
        };
        // Wait for a snapshot installation, because it resets the log.
        let is_ready =
            |group: &&Group<L>| group.is_persisted() && !group.is_installing() && !group.is_stalled();
        let Some(group) = self.groups.get(&id).filter(is_ready) else {
            return;
        };
        let config = GroupConfig {
            incarnation,
            members: Members::new(BTreeSet::from([group.replica()]), BTreeSet::new()),
            epoch: forced.map_or_else(|| group.config().epoch.next(), |forced| forced.epoch),
            changed_at: group.last().index,
        };
        // Entries appended in an abandoned incarnation do not count towards the fork.
        let meta_record = self.meta().and_then(|meta| meta.group(id));
        let is_retried = meta_record.is_some_and(|record| record.abandoned.contains(&group.incarnation()));
        let before = group.record().fork.filter(|_| is_retried);
        let fork = before.unwrap_or_else(|| group.last());
        let (applied, dispatched) = (group.applied(), self.apply.dispatched(id).max(group.applied()));
        let mut record = group.record().clone();
        record.incarnation = incarnation;
        record.forced = Some(config.clone());
        record.fork = Some(fork);
        self.refuse_all(id, &super::Refusal::OutcomeUnknown);
        // The snapshots belong to the old incarnation.
        self.forget_snapshots(id);
        self.lease_changes.mark_changed(id);
        self.groups.remove(&id);
        self.apply.finish_force(id);
        let opened = GroupLog::open(
            Arc::clone(&self.log),
            id,
            record,
            config.members.clone(),
            dispatched,
        );
        let opened = opened.and_then(|log| log.put_record(self.batch()).map(|()| log));
        match opened {
            Ok(log) => {
                self.event(Event::Forced {
                    group: id,
                    incarnation,
                    fork,
                });
                // Do not campaign immediately: the old leader may still serve reads on a lease that this replica
                // confirmed (decision 8, rule 22).
                self.open_group(now, id, log, config.clone(), dispatched, false);
                if let Some(group) = self.groups.get_mut(&id) {
                    group.rewind_applied(applied);
                }
                self.apply.set_next_config(id, config);
            }
            Err(error) => self.log_failed(&error),
        }
    }
}

/// The last index that `incarnation` shares with the group's forced history; 0 if that is unknown because the group was
/// forced again.
fn fork(record: &GroupRecord, incarnation: Incarnation) -> Option<u64> {
    let fork = |forced: Forced| {
        if record.is_previous_incarnation(incarnation) {
            forced.fork.index
        } else {
            0
        }
    };
    record.forced.map(fork)
}

/// The part of a log after its group's fork.
struct Tail {
    /// Its first index.
    from: u64,
    /// The number of entries.
    lost: u64,
    /// The leading entries, up to the size limit.
    entries: Vec<Entry>,
}

fn tail_of<L: OrderedStore>(log: &GroupLog<L>, fork: u64, budget: u64) -> Tail {
    let (first, end) = (log.truncated().index + 1, log.last().index + 1);
    let from = first.max(fork + 1);
    let lost = end.saturating_sub(from);
    let entries = match lost {
        0 => Vec::new(),
        // Unreadable entries cannot be saved.
        _ => log.read(from, end, budget).unwrap_or_default(),
    };
    Tail { from, lost, entries }
}

/// Compares replicas by incarnation, then by generation. Independently forced incarnations count generations
/// separately, so both can contain the same id.
fn is_newer(replica: (Incarnation, ReplicaId), than: (Incarnation, ReplicaId)) -> bool {
    (replica.0, replica.1.generation()) > (than.0, than.1.generation())
}

pub(super) fn encode_config(config: &GroupConfig) -> Vec<u8> {
    // Serializing plain types to memory cannot fail.
    postcard::to_stdvec(config).unwrap_or_default()
}

/// A group's initial configuration. It must be the same on all initial members, however recent their meta state is.
pub(super) fn initial_config(initial_members: Members, incarnation: Incarnation) -> GroupConfig {
    GroupConfig {
        incarnation,
        members: initial_members,
        epoch: Epoch::default(),
        changed_at: INITIAL_ENTRY.index,
    }
}

pub(super) fn empty_config(incarnation: Incarnation) -> GroupConfig {
    GroupConfig {
        incarnation,
        members: Members::default(),
        epoch: Epoch::default(),
        changed_at: 0,
    }
}

pub(super) fn new_record(
    replica: ReplicaId,
    incarnation: Incarnation,
    truncated: EntryId,
    created: Epoch,
) -> LogRecord {
    LogRecord {
        replica,
        incarnation,
        term: truncated.term,
        vote: 0,
        commit: truncated.index,
        truncated,
        created,
        forced: None,
        fork: None,
    }
}
