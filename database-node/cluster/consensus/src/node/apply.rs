//! Dispatches committed entries to the applier, tracks apply progress, and compacts logs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use pliantdb_core::GroupId;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::{LogEntry, Position};
use pliantdb_storage::internal::recovery::shared_bytes;
use pliantdb_storage::internal::shard::{Entry, EntryResult, SegmentStatus};
use pliantdb_storage::internal::store::OrderedStore;

use super::replicas::encode_config;
use super::{Checkpoint, Event, FreeSpaceLevel, LogPosition, Node, NodeResponse, Refusal, SwitchPhase};
use crate::applier::Task;
use crate::group::{Committed, Group, Halt};
use crate::ids::{EntryId, Epoch, Incarnation};
use crate::log;
use crate::membership::GroupConfig;
use crate::meta::{Forced, META, MetaCommand};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::Now;
use crate::wire::payload::Payload;

/// The apply progress of all groups.
#[derive(Default)]
pub(super) struct ApplyState {
    groups: BTreeMap<GroupId, Progress>,
    is_flushing: bool,
    /// The command bytes dispatched to the applier and not yet applied.
    in_flight: u64,
    /// The command bytes applied since the last flush.
    unflushed: u64,
    /// The groups that are waiting for apply budget.
    waiting: BTreeSet<GroupId>,
}

#[derive(Default)]
struct Progress {
    /// The last index dispatched to the applier.
    dispatched: u64,
    /// The last index and the bytes of each dispatched batch that is not applied yet.
    in_flight: VecDeque<(u64, u64)>,
    /// The last durably applied index.
    durable: u64,
    /// The command bytes applied since the replica was opened.
    applied_bytes: u64,
    /// Log indexes about [`MILESTONE_BYTES`] apart, each with the value that `applied_bytes` had there.
    milestones: VecDeque<(u64, u64)>,
    /// A configuration to store with the next entry.
    next_config: Option<GroupConfig>,
    /// A pending forced failover of this replica.
    forcing: Option<(Incarnation, Option<Forced>)>,
    /// The last halt that was reported.
    halt: Option<Halt>,
    /// The term of the last `BecameLeader` event; 0 while the replica is not the leader.
    leader_term: u64,
}

impl ApplyState {
    pub(super) fn opened(&mut self, id: GroupId, applied: u64) {
        let progress = self.groups.entry(id).or_default();
        (progress.dispatched, progress.durable) = (applied, progress.durable.max(applied));
    }

    pub(super) fn removed(&mut self, id: GroupId) {
        self.failed(id);
        self.groups.remove(&id);
    }

    /// The command bytes that a group may dispatch now, given the limit for all groups together.
    pub(super) fn budget(&self, id: GroupId, total: u64) -> u64 {
        if id == META {
            return u64::MAX;
        }
        let is_idle = self
            .groups
            .get(&id)
            .is_none_or(|progress| progress.in_flight.is_empty());
        let minimum = if is_idle {
            (total / MIN_BUDGET_DIVISOR).max(1)
        } else {
            0
        };
        total.saturating_sub(self.in_flight).max(minimum)
    }

    pub(super) fn set_waiting(&mut self, id: GroupId, waits: bool) {
        if waits {
            self.waiting.insert(id)
        } else {
            self.waiting.remove(&id)
        };
    }

    fn record_dispatched(&mut self, id: GroupId, index: u64, bytes: u64) {
        self.groups
            .entry(id)
            .or_default()
            .in_flight
            .push_back((index, bytes));
        self.in_flight += bytes;
    }

    /// Records that the applier has applied a group's entries up to `index`.
    fn record_applied(&mut self, id: GroupId, index: u64) {
        let Some(progress) = self.groups.get_mut(&id) else {
            return;
        };
        while let Some((last, bytes)) = progress.in_flight.pop_front_if(|(last, _)| *last <= index) {
            self.in_flight -= bytes;
            self.unflushed += bytes;
            progress.applied_bytes += bytes;
            if progress
                .milestones
                .back()
                .is_none_or(|(_, at)| progress.applied_bytes >= at + MILESTONE_BYTES)
            {
                progress.milestones.push_back((last, progress.applied_bytes));
            }
        }
    }

    /// Counts bytes that apply has written beyond those of its commands, since a crash repeats that work too.
    pub(super) fn add_unflushed(&mut self, bytes: u64) {
        self.unflushed += bytes;
    }

    pub(super) fn applied_bytes(&self, id: GroupId) -> u64 {
        self.groups.get(&id).map_or(0, |progress| progress.applied_bytes)
    }

    /// About how many command bytes this process has applied after an index that is still in the log.
    pub(super) fn bytes_after(&self, id: GroupId, index: u64) -> u64 {
        let Some(Progress {
            milestones,
            applied_bytes,
            ..
        }) = self.groups.get(&id)
        else {
            return 0;
        };
        let next = milestones.get(milestones.partition_point(|(at, _)| *at < index));
        next.map_or(0, |(_, bytes)| applied_bytes - bytes)
    }

    /// The last index that has at least [`TAIL_BYTES`] after it, or 0.
    fn before_tail(&self, id: GroupId) -> u64 {
        let Some(progress) = self.groups.get(&id) else {
            return 0;
        };
        let found = progress
            .milestones
            .iter()
            .rfind(|(_, bytes)| bytes + TAIL_BYTES <= progress.applied_bytes);
        found.map_or(0, |(index, _)| *index)
    }

    pub(super) fn durable(&self, id: GroupId) -> u64 {
        self.groups.get(&id).map_or(0, |progress| progress.durable)
    }

    pub(super) fn dispatched(&self, id: GroupId) -> u64 {
        self.groups.get(&id).map_or(0, |progress| progress.dispatched)
    }

    pub(super) fn set_next_config(&mut self, id: GroupId, config: GroupConfig) {
        self.groups.entry(id).or_default().next_config = Some(config);
    }

    pub(super) fn force(&mut self, id: GroupId, incarnation: Incarnation, forced: Option<Forced>) {
        self.groups.entry(id).or_default().forcing = Some((incarnation, forced));
    }

    pub(super) fn forcing(&self, id: GroupId) -> Option<(Incarnation, Option<Forced>)> {
        self.groups.get(&id)?.forcing
    }

    pub(super) fn is_forcing(&self, id: GroupId) -> bool {
        self.forcing(id).is_some()
    }

    pub(super) fn cancel_force(&mut self, id: GroupId) {
        if let Some(progress) = self.groups.get_mut(&id) {
            progress.forcing = None;
        }
    }

    pub(super) fn finish_force(&mut self, id: GroupId) {
        if let Some(progress) = self.groups.get_mut(&id) {
            progress.forcing = None;
            progress.halt = None;
        }
    }

    pub(super) fn record_halt(&mut self, id: GroupId, halt: &Halt) -> bool {
        let progress = self.groups.entry(id).or_default();
        progress.halt.replace(halt.clone()).as_ref() != Some(halt)
    }

    /// Releases the apply budget of a group that will apply nothing more.
    pub(super) fn failed(&mut self, id: GroupId) {
        self.record_applied(id, u64::MAX);
        self.waiting.remove(&id);
    }

    pub(super) fn flush_failed(&mut self) {
        self.is_flushing = false;
    }
}

/// A group with nothing in flight may always dispatch this fraction of the total budget, so that no group starves.
const MIN_BUDGET_DIVISOR: u64 = 256;

/// A log is compacted once it is this many entries longer than its tail, as far as its entries are durably applied.
const TRUNCATE_ENTRIES: u64 = 16_384;

/// A log of large entries is compacted to this size, as far as no replica needs them. Counting entries would let it grow to gigabytes.
const TAIL_BYTES: u64 = 16 << 20;
const MILESTONE_BYTES: u64 = 1 << 20;
/// While a replica fetches a snapshot, the log may always grow to this many times its usual length.
const MAX_LOG_GROWTH: u64 = 32;

impl<L: OrderedStore> Node<L> {
    /// Applies the meta group's committed entries, or dispatches a shard's to the applier.
    pub(super) fn handle_committed(&mut self, now: Now, id: GroupId, committed: Vec<Committed>) {
        if id == META {
            self.apply_meta(now, committed);
            return;
        }
        let mut entries = Vec::with_capacity(committed.len());
        let mut dispatched_bytes = 0;
        for Committed {
            at,
            payload,
            shard_command: encoded,
            config,
        } in committed
        {
            let (mut command, mut shard_command) = (None, None);
            if let Some(bytes) = &encoded {
                dispatched_bytes += bytes.len() as u64;
                match shared_bytes::decode(bytes, |bytes| postcard::from_bytes(bytes)) {
                    Ok(decoded) => shard_command = Some(decoded),
                    Err(error) => return self.stop(id, self.decode_failure(bytes, &error)),
                }
            }
            match &payload {
                None | Some(Payload::Handover(_) | Payload::Check(_)) => {}
                Some(Payload::Command(bytes)) => {
                    dispatched_bytes += bytes.len() as u64;
                    match postcard::from_bytes(bytes) {
                        Ok(decoded) => command = Some(decoded),
                        Err(error) => return self.stop(id, self.decode_failure(bytes, &error)),
                    }
                }
                Some(_) => {
                    return self.stop(
                        id,
                        Halt::State("a shard's log contains an entry that is not a shard command".to_owned()),
                    );
                }
            }
            let progress = self.apply.groups.entry(id).or_default();
            progress.dispatched = at.index;

            let config = config.or_else(|| progress.next_config.take());
            progress.next_config = None;
            let log = LogEntry {
                index: at.index,
                term: at.term,
                command,
                config: config.as_ref().map(encode_config),
            };
            if let Some(Payload::Handover(command)) = payload {
                self.dispatch_entries(id, std::mem::take(&mut entries));
                self.dispatch(
                    id,
                    Task::HandOver {
                        group: id,
                        entry: log,
                        command,
                    },
                );
            } else {
                entries.push(Entry { log, shard_command });
                if let Some(Payload::Check(check)) = payload {
                    self.dispatch_entries(id, std::mem::take(&mut entries));
                    self.begin_check(now, id, check, at.index);
                }
            }
        }
        self.apply
            .record_dispatched(id, self.apply.dispatched(id), dispatched_bytes);
        self.dispatch_entries(id, entries);
    }

    fn dispatch_entries(&mut self, id: GroupId, entries: Vec<Entry>) {
        if !entries.is_empty() {
            self.dispatch(id, Task::Apply { group: id, entries });
        }
    }

    /// The halt reason for an undecodable command. It checks the version first, because a newer command may use unknown
    /// variants.
    fn decode_failure(&self, bytes: &[u8], error: &postcard::Error) -> Halt {
        let supported = self.settings.apply_version;
        Halt::State(match postcard::take_from_bytes(bytes) {
            Ok((found, _)) if found > supported => {
                StorageError::UnknownApplyVersion { found, supported }.to_string()
            }
            _ => format!("cannot decode a command: {error}"),
        })
    }

    pub(super) fn stop(&mut self, id: GroupId, halt: Halt) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.stop(halt);
            self.dirty.mark(id);
        }
    }

    /// Applies meta entries synchronously, because everything else on the node depends on them.
    fn apply_meta(&mut self, now: Now, committed: Vec<Committed>) {
        let version = self.meta.as_ref().map(Checkpoint::record_version);
        for Committed {
            at,
            payload,
            shard_command,
            config,
        } in committed
        {
            let Some(checkpoint) = &mut self.meta else {
                return;
            };
            checkpoint.at = at;
            let before = checkpoint.meta.target_mode();
            if let Some(config) = config.or_else(|| {
                let progress = self.apply.groups.get_mut(&META)?;
                progress.next_config.take()
            }) {
                checkpoint.config = config;
            }
            let outcome = match payload {
                None if shard_command.is_none() => None,
                Some(Payload::Meta(command)) => {
                    let before = checkpoint.meta.switch();
                    let outcome = Arc::make_mut(&mut checkpoint.meta).apply(&command, at.index);
                    let after = checkpoint.meta.switch();
                    let confirmed = match command {
                        MetaCommand::ConfirmForce { group, .. } if outcome.is_ok() => {
                            let record = checkpoint.meta.group(group);
                            record.map(|record| (group, record.incarnation))
                        }
                        _ => None,
                    };
                    let single_group = outcome
                        .as_ref()
                        .ok()
                        .and_then(|outcome| command.single_affected_group(outcome));
                    match single_group.filter(|_| before.is_none() && after.is_none()) {
                        Some(group) => self.inventory.mark_unreconciled(group),
                        None if outcome.is_ok() => self.inventory.mark_all_unreconciled(),
                        None => {}
                    }
                    self.emit_switch_event(before, after);
                    if let Some((group, incarnation)) = confirmed {
                        self.event(Event::ForceConfirmed { group, incarnation });
                    }
                    match command {
                        MetaCommand::Force(_) if outcome.is_ok() => self.clear_proposals(),
                        MetaCommand::DeleteDatabase { .. }
                        | MetaCommand::Reshard(_)
                        | MetaCommand::Restore(_) => {
                            self.prune_deleted_groups();
                        }
                        _ => {}
                    }
                    Some(outcome)
                }
                _ => {
                    return self.stop(
                        META,
                        Halt::State(
                            "the meta group's log contains an entry that is not a meta command".to_owned(),
                        ),
                    );
                }
            };
            if let Some(group) = self.groups.get_mut(&META) {
                group.set_applied(at.index);
            }
            self.apply.groups.entry(META).or_default().dispatched = at.index;
            self.clear_pending_force(at);
            self.report_if_promoted(now, before);
            if let Some(outcome) = outcome {
                self.complete_meta_command(at, outcome);
            } else {
                self.refuse_overwritten(META, at);
            }
        }
        self.dirty.mark(META);
        let transfers = self
            .meta
            .iter()
            .flat_map(|checkpoint| checkpoint.meta.resharding().transfers.values());
        self.dirty.mark_all(transfers.map(|transfer| transfer.donor));
        self.advance_repacks(now);
        // An older release then refuses to start, instead of serving the databases of an outdated checkpoint.
        if let Some(checkpoint) = self
            .meta
            .as_ref()
            .filter(|now| Some(now.record_version()) != version)
            .cloned()
            && let Err(error) = log::put_checkpoint(self.batch(), checkpoint.record_version(), &checkpoint)
        {
            self.log_failed(&error);
        }
    }

    fn emit_switch_event(&mut self, before: Option<crate::meta::Switch>, after: Option<crate::meta::Switch>) {
        let phase = match (before, after) {
            (None, Some(switch)) => (switch.id, SwitchPhase::Begun),
            (Some(switch), None) => (switch.id, SwitchPhase::Ended),
            (Some(before), Some(after)) if !before.is_aborting && after.is_aborting => {
                (after.id, SwitchPhase::Aborting)
            }
            _ => return,
        };
        let (id, phase): (Epoch, SwitchPhase) = phase;
        self.event(Event::Switch { id, phase });
    }

    pub(super) fn handle_applied(
        &mut self,
        now: Now,
        id: GroupId,
        position: &Position,
        results: Vec<(EntryId, EntryResult)>,
        segments: Arc<SegmentStatus>,
    ) {
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        group.set_applied(position.index);
        self.apply.record_applied(id, position.index);
        self.dirty.mark_all(self.apply.waiting.iter().copied());
        self.begin_tenure(now, id, position.timestamp);
        let may_advance_repack = self.record_segments(now, id, segments, &results);
        for (at, result) in results {
            self.complete_write(now, id, at, result);
        }
        let position = EntryId {
            index: position.index,
            term: position.term,
        };
        self.refuse_overwritten(id, position);
        self.dirty.mark(id);
        self.flush_if_due(id);
        if may_advance_repack {
            self.advance_repack(now, id);
        }
    }

    fn flush_if_due(&mut self, id: GroupId) {
        let applied = self.groups.get(&id).map_or(0, Group::applied);
        let durable = self.apply.groups.get(&id).map_or(0, |progress| progress.durable);
        let limits = self.settings.limits;
        let is_due = applied >= durable + limits.flush_entries || self.apply.unflushed >= limits.flush_bytes;
        if is_due {
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        if !self.apply.is_flushing {
            self.apply.is_flushing = true;
            self.apply.unflushed = 0;
            self.run(Task::Flush);
        }
    }

    /// Records the free space level. When space is short, logs release the entries that they retain for lagging
    /// replicas.
    pub(super) fn set_free_space_level(&mut self, level: FreeSpaceLevel) {
        self.usage.set_free_space_level(level);
        if level == FreeSpaceLevel::Sufficient {
            return;
        }
        let groups = &self.apply.groups;
        let is_unflushed = |(id, group): (&GroupId, &Group<L>)| {
            *id != META
                && groups
                    .get(id)
                    .is_some_and(|progress| group.applied() > progress.durable)
        };
        if self.groups.iter().any(is_unflushed) {
            self.flush();
        }
        self.dirty.mark_all(self.groups.keys().copied());
    }

    pub(super) fn handle_flushed(&mut self, durable: &BTreeMap<GroupId, u64>) {
        self.apply.is_flushing = false;
        for (id, index) in durable {
            if let Some(progress) = self.apply.groups.get_mut(id) {
                progress.durable = progress.durable.max(*index);
                self.dirty.mark(*id);
            }
        }
    }

    /// Records that an installed snapshot is durable.
    pub(super) fn record_installed(&mut self, id: GroupId, index: u64) {
        self.apply.record_applied(id, u64::MAX);
        let progress = self.apply.groups.entry(id).or_default();
        (progress.dispatched, progress.durable) = (index, index);
    }

    /// Compacts a group's log if it is long or disk space is short.
    pub(super) fn compact_log(&mut self, id: GroupId) {
        let limits = self.settings.limits;
        let Some(group) = self.groups.get(&id) else {
            return;
        };
        let usual_length = limits.tail_entries + limits.flush_entries.min(TRUNCATE_ENTRIES);
        let is_long = group.log().len() >= usual_length;
        // The log of a restore would otherwise double the space that a small shard needs.
        let is_restoring = self.meta().is_some_and(|meta| {
            meta.group(id)
                .is_some_and(|record| meta.is_restoring_group(record))
        });
        let must_shrink =
            is_restoring || (self.usage.free_space_level() < FreeSpaceLevel::Sufficient && id != META);
        let must_compact = self.must_compact_adoption(id);
        let log_bytes = self.apply.bytes_after(id, group.log().truncated().index);
        let is_large = log_bytes >= 2 * TAIL_BYTES;
        if group.is_installing()
            || group.is_stalled()
            || !(is_long || is_large || must_shrink || must_compact)
        {
            return;
        }
        let up_to = match id {
            META => self.meta.as_ref().map_or(0, |checkpoint| checkpoint.at.index),
            _ => self.apply.groups.get(&id).map_or(0, |progress| progress.durable),
        };
        let up_to = up_to.min(group.applied());
        let by_length = if is_long {
            up_to.saturating_sub(limits.tail_entries)
        } else {
            0
        };
        let is_read_replica = |node| self.meta().is_some_and(|meta| meta.is_read_replica(id, node));
        let replicated = up_to.min(group.min_matched(|replica| !is_read_replica(replica.node())));
        let up_to = if must_compact {
            up_to
        } else if must_shrink {
            by_length.max(replicated)
        } else if is_large {
            by_length.max(replicated.min(self.apply.before_tail(id)))
        } else {
            by_length
        };
        // Otherwise a throttled transfer of a busy group would need a new snapshot whenever it had installed one.
        let has_space = self.usage.free_space_level() == FreeSpaceLevel::Sufficient
            && self
                .usage
                .measured()
                .free_bytes
                .is_some_and(|free| log_bytes < free / 2);
        let may_retain = has_space || group.log().len() < MAX_LOG_GROWTH * usual_length;
        if self.is_log_needed_for_handover(id) && (may_retain || !has(SeededBug::DonorLogCompacted)) {
            return;
        }
        // A lagging replica may be the last intact one, and cannot get a snapshot of this one.
        let is_bounded = has_space && group.log().len() < MAX_LOG_GROWTH * usual_length;
        if group.is_unreadable() && is_bounded && !must_compact && group.config().members.all().count() > 1 {
            return;
        }
        let retained = self.needed_by_transfers(id).filter(|_| may_retain);
        let up_to = up_to.min(retained.unwrap_or(u64::MAX));
        if up_to <= group.log().truncated().index {
            return;
        }
        if let Err(error) = self.truncate(id, up_to) {
            self.stop(id, Halt::Log(error));
        }
    }

    fn truncate(
        &mut self,
        id: GroupId,
        up_to: u64,
    ) -> Result<(), pliantdb_storage::internal::store::StoreError> {
        if let Some(progress) = self.apply.groups.get_mut(&id) {
            while progress
                .milestones
                .pop_front_if(|(index, _)| *index < up_to)
                .is_some()
            {}
        }
        let batch = self.outbox.batch();
        if id == META
            && let Some(checkpoint) = &self.meta
        {
            log::put_checkpoint(batch, checkpoint.record_version(), checkpoint)?;
        }
        match self.groups.get_mut(&id) {
            Some(group) => group.log_mut().truncate(batch, up_to),
            None => Ok(()),
        }
    }

    pub(super) fn process_leadership_change(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(&id) else {
            return;
        };
        let (incarnation, leader_term) = (
            group.incarnation(),
            group.leadership().map(|leadership| leadership.term()),
        );
        let progress = self.apply.groups.entry(id).or_default();
        match leader_term {
            Some(term) if progress.leader_term != term => {
                progress.leader_term = term;
                self.quiescence.leadership_lost(id);
                self.event(Event::BecameLeader {
                    group: id,
                    incarnation,
                    term,
                });
            }
            Some(_) => {}
            None if progress.leader_term != 0 => {
                progress.leader_term = 0;
                self.quiescence.leadership_lost(id);
                // Pending writes stay: this replica will see the next leader commit or overwrite them.
                self.refuse_reads(id);
            }
            None => {}
        }
        if id == META {
            self.update_supervisor();
        }
    }

    pub(super) fn reply_written(&mut self, id: GroupId, token: u64, at: EntryId, result: EntryResult) {
        let Some(incarnation) = self.incarnation(id) else {
            return;
        };
        let at = LogPosition {
            incarnation,
            term: at.term,
            index: at.index,
        };
        self.reply(
            token,
            match result {
                EntryResult::Command(result) => NodeResponse::Written { at, result },
                EntryResult::Shard(outcome) => NodeResponse::ShardWritten { at, outcome },
                EntryResult::Locked => NodeResponse::Refused(Refusal::Locked),
            },
        );
    }
}
