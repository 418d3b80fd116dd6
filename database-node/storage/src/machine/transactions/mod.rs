//! Applies the entries of transactions across shards. [`crate::sharding::cross_shard`] describes the protocol.
//!
//! - `operation`: the log entries; `coordination`: the operations that need them
//! - `intent`: the record of a prepared part
//! - `locks`, `footprint`: the keys that prepared parts lock, and the keys that a read depends on
//! - `scan_checks`: verifies what a serializable transaction has read

pub(crate) mod coordination;
pub(crate) mod footprint;
pub(crate) mod intent;
pub(crate) mod locks;
pub(crate) mod operation;
mod scan_checks;

use std::sync::Arc;

use pliantdb_core::{
    ChangeOutcome, Command, Operation, Outcome, Rejection, RequestId, Revision, Timestamp, ViewEntry, ViewId,
};

use super::{Applier, DEDUP_WINDOW_MS, Pending, replay_rules, views};
use crate::error::StorageError;
use crate::layout::catalog::{StoredDatabase, ViewRecord, ViewState};
use crate::layout::extent::Extent;
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment_map::SegmentMap;
use crate::machine::recovery::RecoveryOperation;
use crate::machine::seeded_bugs::{SeededBug, has};
use crate::store::OrderedStore;
use crate::store::key_prefixes::Space;
use coordination::{building_unique_view, needs_coordination};
use intent::Intent;
use operation::{
    Action, Decision, EntryResult, Part, Prepared, ShardCommand, ShardOperation, ShardOutcome, TransactionId,
};

/// The outcomes of a part's changes, or the reason why it was not applied.
type PartResult = Result<Vec<(u32, ChangeOutcome)>, ShardOutcome>;

impl<S: OrderedStore> Applier<'_, S> {
    /// Applies an entry of a group's log. Also returns the commit timestamp of the data that it wrote, if any.
    pub(crate) fn apply_entry(
        &mut self,
        extent: Extent,
        command: Option<&Command>,
        shard_command: Option<&ShardCommand>,
    ) -> Result<(Option<EntryResult>, Option<Timestamp>), StorageError> {
        Ok(match (command, shard_command) {
            (Some(command), _) if self.must_skip(extent, command) => {
                self.begin(command.version, command.timestamp)?;
                (Some(EntryResult::Locked), None)
            }
            (Some(command), _) => {
                let result = self.apply_command(command)?;
                let written_at = result.is_ok().then_some(command.timestamp);
                (Some(EntryResult::Command(result)), written_at)
            }
            (None, Some(command)) => {
                let (outcome, written_at) = self.apply_shard_command(extent, command)?;
                (Some(EntryResult::Shard(outcome)), written_at)
            }
            (None, None) => (None, None),
        })
    }

    /// Whether an operation meets a lock or an unfinished restore, or was proposed before a split made it involve other shards.
    fn must_skip(
        &self,
        extent: Extent,
        Command {
            operation, version, ..
        }: &Command,
    ) -> bool {
        let involves_others = || {
            let state = operation.database().and_then(|name| self.database(name).ok());
            state.is_some_and(|state| needs_coordination(operation, &state, &extent.range()))
        };
        // After a merge, a whole database can have intents. Their claims must stay valid until they are resolved.
        let changes_locked_keys = || {
            let (Operation::BuildView { database, view, .. } | Operation::FailView { database, view, .. }) =
                operation
            else {
                return false;
            };
            replay_rules::claims_keys_during_builds(*version)
                && self.locks.transactions().next().is_some()
                && (self.database(database))
                    .is_ok_and(|state| building_unique_view(&state.metadata, *view).is_some())
        };
        self.recovery.is_loading
            || changes_locked_keys()
            || (self.locks.blocks_operation(operation, *version) && !has(SeededBug::WriteIgnoresLocks))
            || (self.has_router && !extent.is_whole() && involves_others())
    }

    fn apply_shard_command(
        &mut self,
        extent: Extent,
        command: &ShardCommand,
    ) -> Result<(ShardOutcome, Option<Timestamp>), StorageError> {
        let time = command.timestamp;
        self.begin(command.version, time)?;
        let outcome = match &command.operation {
            operation if self.recovery.is_loading && operation.part().is_some() => ShardOutcome::Conflict,
            ShardOperation::Prepare { transaction, part } => {
                self.prepare(extent, *transaction, part, time)?
            }
            ShardOperation::Commit {
                transaction,
                part,
                request,
                prepared,
            } => self.commit(extent, *transaction, part, *request, prepared.as_ref(), time)?,
            ShardOperation::Abort { transaction } => self.abort(extent, *transaction, time)?,
            ShardOperation::Resolve {
                transaction,
                decision,
            } => {
                return Ok((
                    ShardOutcome::Done(time),
                    self.resolve(extent, *transaction, *decision)?,
                ));
            }
            // A replica applies a repack entry by itself, unless a restore is loading.
            ShardOperation::Repack(_) => ShardOutcome::Conflict,
            ShardOperation::Recovery(RecoveryOperation::Load { .. })
                if !self.shard_segments()?.filling().is_empty() =>
            {
                ShardOutcome::Conflict
            }
            ShardOperation::Recovery(operation) => {
                let outcome = self.apply_recovery(extent, operation)?;
                return Ok((outcome, operation.counts_as_write().then_some(time)));
            }
            ShardOperation::Advance { .. } => ShardOutcome::Done(time),
            ShardOperation::Forget { before } => {
                // A transaction that can still commit must keep its abort record.
                let before = (*before).min(time.millis().saturating_sub(DEDUP_WINDOW_MS));
                for segment in self.shard_segments()?.iter() {
                    self.pending.delete_range(keys::dated_before(
                        extent.database.id,
                        segment,
                        Space::Decisions,
                        before,
                    ));
                }
                ShardOutcome::Done(time)
            }
        };
        let written_at = matches!(outcome, ShardOutcome::Committed { .. }).then_some(time);
        Ok((outcome, written_at))
    }

    fn shard_segments(&self) -> Result<SegmentMap, StorageError> {
        let mut databases = self.changed.as_ref().unwrap_or(self.shared).all_stored();
        Ok(databases.next().ok_or(StorageError::Closed)?.1.segments.clone())
    }

    fn prepare(
        &mut self,
        extent: Extent,
        transaction: TransactionId,
        part: &Part,
        time: Timestamp,
    ) -> Result<ShardOutcome, StorageError> {
        if self.locks.blocks_part(transaction, part, self.version) {
            return Ok(ShardOutcome::Conflict);
        }
        if let Some(refusal) = self.check_scans_of(part)? {
            return Ok(refusal);
        }
        let outcomes = match self.try_part(extent, part, time, false)? {
            Ok(outcomes) => outcomes,
            Err(refusal) => return Ok(refusal),
        };
        let state = self.database(&part.database)?;
        let mut intent = Intent {
            transaction,
            prepared_at: time,
            part: part.clone(),
        };
        if self.locks.contains(transaction) {
            let is_prepared = |action: &Action| self.locks.covers(transaction, action.slot(&state));
            intent.part.actions.retain(|(_, action)| !is_prepared(action));
        }
        for (slot, intent) in intent.divide(&state) {
            self.pending
                .put(Intent::key(&state.segments, transaction, slot)?, intent.encode()?);
            Arc::make_mut(&mut self.locks).insert(&state, slot, &intent);
        }
        // The other intents were checked against the current schema.
        if part.is_exclusive() && self.locks.transactions().any(|(other, _)| other != transaction) {
            return Ok(ShardOutcome::Draining);
        }
        Ok(ShardOutcome::Prepared(Prepared { at: time, outcomes }))
    }

    fn commit(
        &mut self,
        extent: Extent,
        transaction: TransactionId,
        part: &Part,
        request: Option<RequestId>,
        prepared: Option<&Prepared>,
        time: Timestamp,
    ) -> Result<ShardOutcome, StorageError> {
        let segments = self.shard_segments()?;
        let Some(home) = segments
            .get(transaction.home)
            .filter(|_| !has_expired(transaction, time))
        else {
            return Ok(ShardOutcome::Conflict);
        };
        let decision_key = keys::dated(extent.database.id, home, Space::Decisions, transaction.id);
        // A retry looks in the segment of its first document. A coordinator that has not seen apply version 11 names only that
        // document's slot, so a whole home stands for all segments of its slot.
        let request_keys: Vec<_> = segments
            .iter()
            .filter(|segment| *segment == home || segment.range().start.floor() == transaction.home)
            .filter_map(|segment| {
                Some(keys::dated(
                    extent.database.id,
                    segment,
                    Space::Requests,
                    request?,
                ))
            })
            .collect();
        if let Some(id) = request.filter(|id| id.millis().abs_diff(time.millis()) > DEDUP_WINDOW_MS) {
            let rejection = Rejection::RequestExpired {
                id,
                now: time.millis(),
            };
            return Ok(ShardOutcome::Rejected { number: 0, rejection });
        }
        for key in &request_keys {
            if let Some(outcome) = self.pending.get(key, records::decode_outcome)? {
                return Ok(ShardOutcome::Duplicate(outcome));
            }
        }
        // Since the prepare, a split of that slot may have given the document to another shard.
        if request.and(prepared).is_some()
            && part.actions.is_empty()
            && extent.range().end.floor() == transaction.home
            && !self.locks.has_first_change(transaction)
        {
            return Ok(ShardOutcome::Conflict);
        }
        let is_decided = self.pending.get(&decision_key, |_| Ok(()))?.is_some();
        if (is_decided && !has(SeededBug::CommitIgnoresAbort))
            || self.locks.blocks_part(transaction, part, self.version)
        {
            return Ok(ShardOutcome::Conflict);
        }
        if let Some(refusal) = self.check_scans_of(part)? {
            return Ok(refusal);
        }
        let mut outcomes = match (self.try_part(extent, part, time, prepared.is_some())?, prepared) {
            (Err(refusal), _) => return Ok(refusal),
            (Ok(_), None) => return Ok(ShardOutcome::Done(time)),
            (Ok(own), Some(prepared)) => [own.as_slice(), &prepared.outcomes].concat(),
        };
        outcomes.sort_by_key(|(number, _)| *number);
        let mut outcomes: Vec<_> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
        for outcome in &mut outcomes {
            if let ChangeOutcome::Written { revision, .. } = outcome {
                *revision = Revision::at(time);
            }
        }
        let outcome = if outcomes.is_empty() {
            Outcome::Done
        } else {
            Outcome::Transacted(outcomes)
        };
        self.pending.put(
            decision_key,
            records::encode("decision", &Decision::Committed(time))?,
        );
        for key in request_keys {
            self.pending.put(key, records::encode_outcome(&outcome, None)?);
        }
        Ok(ShardOutcome::Committed { at: time, outcome })
    }

    fn abort(
        &mut self,
        extent: Extent,
        transaction: TransactionId,
        time: Timestamp,
    ) -> Result<ShardOutcome, StorageError> {
        let Some(home) = self.shard_segments()?.get(transaction.home) else {
            return Ok(ShardOutcome::Conflict);
        };
        let key = keys::dated(extent.database.id, home, Space::Decisions, transaction.id);
        let decided = self
            .pending
            .get(&key, |value| records::decode("decision", value))?;
        // An expired transaction needs no record. Whether its old one is still visible may also depend on batching.
        if decided.is_none() && !has_expired(transaction, time) {
            self.pending
                .put(key, records::encode("decision", &Decision::Aborted)?);
        }
        Ok(ShardOutcome::Decided(decided.unwrap_or(Decision::Aborted)))
    }

    /// Returns the commit timestamp if the intent was applied.
    fn resolve(
        &mut self,
        extent: Extent,
        transaction: TransactionId,
        decision: Decision,
    ) -> Result<Option<Timestamp>, StorageError> {
        let (segments, mut written_at) = (self.shard_segments()?, None);
        for slot in self.locks.intents(transaction).collect::<Vec<_>>() {
            let key = Intent::key(&segments, transaction, slot)?;
            let intent = self.pending.get(&key, Intent::decode)?;
            let intent = intent.ok_or_else(|| corrupt("intent", "it is missing"))?;
            self.pending.delete(key);
            Arc::make_mut(&mut self.locks).remove(transaction, slot);
            // An intent that is later than the commit comes from a delayed copy of a prepare that was already resolved.
            if let Decision::Committed(at) = decision
                && (intent.prepared_at < at || has(SeededBug::LatePrepareApplied))
            {
                self.is_resolving = true;
                let applied = self.try_part(extent, &intent.part, at, true);
                self.is_resolving = false;
                applied?.map_err(|refusal| {
                    corrupt("intent", format_args!("it no longer applies: {refusal:?}"))
                })?;
                written_at = Some(at);
            }
        }
        Ok(written_at)
    }

    /// Applies a part as of `time`, and keeps its changes if it succeeds and `keep` is set.
    fn try_part(
        &mut self,
        extent: Extent,
        part: &Part,
        time: Timestamp,
        keep: bool,
    ) -> Result<PartResult, StorageError> {
        let (savepoint, catalog) = (
            self.pending.savepoint(),
            part.is_exclusive().then(|| self.changed.clone()),
        );
        if let Ok(state) = self.database(&part.database) {
            self.look_up_inserts(&state, part.changes());
        }
        let (mut outcomes, mut refusal) = (Vec::new(), None);
        for (number, action) in &part.actions {
            let applied = self
                .database(&part.database)
                .and_then(|state| self.act(extent, &state, action, (time, *number), &mut outcomes));
            refusal = match applied {
                Ok(true) => continue,
                Ok(false) | Err(StorageError::Rejected(Rejection::WrongShard { .. })) => {
                    Some(ShardOutcome::Conflict)
                }
                Err(StorageError::Rejected(rejection)) => Some(ShardOutcome::Rejected {
                    number: *number,
                    rejection,
                }),
                Err(failure) => return Err(failure),
            };
            break;
        }
        if refusal.is_some() || !keep {
            self.pending.roll_back(&savepoint);
            if let Some(catalog) = catalog {
                self.changed = catalog;
            }
        }
        Ok(refusal.map_or(Ok(outcomes), Err))
    }

    /// Returns `false` if the action was planned from state that has changed since.
    fn act(
        &mut self,
        extent: Extent,
        state: &StoredDatabase,
        action: &Action,
        (time, number): (Timestamp, u32),
        outcomes: &mut Vec<(u32, ChangeOutcome)>,
    ) -> Result<bool, StorageError> {
        let maintained = |id: &ViewId| {
            let mut views = state.metadata.views.iter();
            views.find(|view| view.id == *id && !matches!(view.state, ViewState::Failed(_)))
        };
        match action {
            Action::Change { change, previous } => {
                let mut is_as_planned = true;
                let compare =
                    |_: &mut Pending<'_, S>, view: &ViewRecord, old: &[Vec<u8>], entries: &[ViewEntry]| {
                        let planned = previous.iter().find(|(id, _)| *id == view.id);
                        is_as_planned &=
                            planned.map_or(old.is_empty() && entries.is_empty(), |(_, keys)| keys == old);
                        Ok(())
                    };
                outcomes.push((number, self.change(state, change, time, number, compare)?));
                return Ok(is_as_planned);
            }
            Action::Index {
                collection,
                view,
                document,
            } => {
                let key = keys::document(state, collection, &document.id);
                extent.check(&key)?;
                let revision = self.pending.get(&key, |value| {
                    records::split_document(value).map(|(revision, _)| revision)
                })?;
                let Some(view) = maintained(view).filter(|_| revision == Some(document.revision)) else {
                    return Ok(false);
                };
                views::replace(
                    &mut self.pending,
                    (state, extent),
                    view,
                    &document.id,
                    true,
                    &document.entries,
                    Some(time),
                )?;
            }
            Action::Claim { view, key, id } => {
                let Some(view) = maintained(view) else {
                    return Ok(false);
                };
                views::claim(&mut self.pending, (state, extent), view, key, id)?;
            }
            Action::Release { view, key } => views::release(&mut self.pending, (state, extent), *view, key)?,
            Action::Schema { slots, .. } if *slots != extent.range() => return Ok(false),
            Action::Schema { operation, .. } => drop(self.apply_operation(operation, time)?),
        }
        Ok(true)
    }
}

fn has_expired(transaction: TransactionId, time: Timestamp) -> bool {
    transaction.id.millis().saturating_add(DEDUP_WINDOW_MS) < time.millis()
}
