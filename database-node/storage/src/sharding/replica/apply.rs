//! Applies a group's log to its replica.

use std::sync::Arc;

use pliantdb_core::APPLY_VERSION;
use pliantdb_core::access::Accounts;

use super::GroupState;
use super::local_data::delete_removed_views;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseMetadata, StoredDatabase};
use crate::layout::keys::{self, GroupRecord};
use crate::layout::records::Applied;
use crate::layout::shard::{self, Position};
use crate::machine::recovery::RecoveryState;
use crate::machine::repack::{RepackOperation, RunWriter, SegmentStatus, Transition};
use crate::machine::transactions::operation::LogEntry;
use crate::machine::{Applier, CommandResult, Scope, check_command};
use crate::sharding::cross_shard::{Entry, EntryResult, Locks, ShardCommand, ShardOperation, ShardOutcome};
use crate::store::{Batch, Durability, KeyRange, OrderedStore, StoreError};

impl<S: OrderedStore> GroupState<S> {
    /// Applies entries as one atomic, buffered batch. Returns each command's result, or `None` for an entry without a
    /// command. A rejected command only advances the position.
    ///
    /// # Errors
    /// [`StorageError::EntryOrder`] if the indexes do not continue the position without a gap, [`StorageError::Store`]
    /// if the store cannot be read, and [`StorageError::Commit`] if it cannot be written. Also
    /// [`StorageError::UnknownApplyVersion`] and [`StorageError::TimestampOrder`]. Nothing is applied on error.
    pub fn apply(&mut self, entries: &[LogEntry]) -> Result<Vec<Option<CommandResult>>, StorageError> {
        self.apply_up_to(APPLY_VERSION, entries)
    }

    /// Like [`GroupState::apply`], but treats apply versions above `max_version` as unknown.
    ///
    /// # Errors
    /// As [`GroupState::apply`].
    pub fn apply_up_to(
        &mut self,
        max_version: u16,
        entries: &[LogEntry],
    ) -> Result<Vec<Option<CommandResult>>, StorageError> {
        let results = self.apply_all(max_version, false, entries.iter().map(|entry| (entry, None)))?;
        let results = results.into_iter().map(|result| match result {
            Some(EntryResult::Command(result)) => Some(result),
            _ => None,
        });
        Ok(results.collect())
    }

    /// Like [`GroupState::apply_up_to`], including the entries of transactions across shards. Each repack entry is a batch of
    /// its own, so that it reads all earlier writes from the store.
    ///
    /// # Errors
    /// As [`GroupState::apply`], but earlier batches stay applied.
    pub fn apply_entries(
        &mut self,
        max_version: u16,
        entries: &[Entry],
    ) -> Result<Vec<Option<EntryResult>>, StorageError> {
        let mut results = Vec::with_capacity(entries.len());
        for batch in entries.chunk_by(|one, next| as_repack(one).or(as_repack(next)).is_none()) {
            if let [entry] = batch
                && let Some((command, operation)) = as_repack(entry)
                && !self.monitor.status().is_loading
            {
                check_command(
                    command.version,
                    command.timestamp,
                    max_version,
                    self.position.timestamp,
                )?;
                let mut position = Position {
                    timestamp: command.timestamp,
                    ..self.position.clone()
                };
                position.advance(&entry.log)?;
                results.push(Some(EntryResult::Shard(self.apply_repack(operation, position)?)));
            } else {
                let batch = batch
                    .iter()
                    .map(|entry| (&entry.log, entry.shard_command.as_deref()));
                results.extend(self.apply_all(max_version, true, batch)?);
            }
        }
        Ok(results)
    }

    fn apply_repack(
        &mut self,
        operation: &RepackOperation,
        position: Position,
    ) -> Result<ShardOutcome, StorageError> {
        let (store, before, time) = (self.store.as_ref(), self.stored.clone(), position.timestamp);
        let mut transition =
            Transition::with_runs(store, &before, operation, time, &mut self.runs).map_err(|error| {
                match error {
                    // A failed ingestion is a failed write.
                    StoreError::NoSpace(_) | StoreError::Engine(_) => StorageError::Commit(error),
                    error => error.into(),
                }
            })?;
        self.put_position(&mut transition.batch, &position)?;
        let is_commit = transition.is_commit();
        if is_commit {
            // Recent writes are remembered by their old keys.
            self.monitor.announce(&transition.batch, &[(time, 0..0)], false);
        }
        let write = || transition.write(store, &self.catalog, &self.shard.database, Durability::Buffered);
        self.last_batch = self.local_data.pause(write)?;
        (self.position, self.stored) = (position, transition.after);
        if self.stored.segments != before.segments {
            self.runs.discard(store);
            self.runs = RunWriter::new(self.last_batch);
        }
        self.runs.read_ahead(&self.store, &self.stored);
        self.log_clock.advance_to(time);
        let (mut locks, segments) = (self.monitor.status().locks, &self.stored.segments);
        if is_commit {
            self.monitor.record(Batch::default(), Vec::new(), true);
            self.recovery = None;
            locks = Arc::new(Locks::load(&store.snapshot(), &self.stored)?);
        }
        let status = SegmentStatus::read(store, segments)?;
        let recovery = self.take_recovery()?;
        let resolved = self.monitor.publish(time, locks, &recovery, Some(status));
        self.recovery = Some(recovery);
        self.progress.advance(resolved, std::iter::empty());
        Ok(transition.outcome)
    }

    fn take_recovery(&mut self) -> Result<RecoveryState, StorageError> {
        Ok(match self.recovery.take() {
            Some(recovery) => recovery,
            None => RecoveryState::read(&self.store.snapshot(), &self.stored.segments)?,
        })
    }

    fn apply_all<'e>(
        &mut self,
        max_version: u16,
        has_router: bool,
        entries: impl ExactSizeIterator<Item = (&'e LogEntry, Option<&'e ShardCommand>)>,
    ) -> Result<Vec<Option<EntryResult>>, StorageError> {
        if entries.len() == 0 {
            return Ok(Vec::new());
        }
        let recovery = self.take_recovery()?;
        let (accounts, store) = (Accounts::default(), self.store.as_ref());
        let (group, extent) = (self.group, self.extent);
        let applied = Applied {
            index: self.position.index,
            timestamp: self.position.timestamp,
        };
        let scope = Scope::Shard { group, extent };
        // The replica is the catalog's only writer (see below).
        let catalog = self.catalog.read();
        let mut applier = Applier::new(store, scope, max_version, &catalog, &accounts, applied);
        (applier.locks, applier.has_router) = (self.monitor.status().locks, has_router);
        applier.recovery = recovery;
        // The keys that a restore loads are not tracked.
        let tracks_keys = !extent.is_whole() && !applier.recovery.is_loading;
        let mut position = self.position.clone();
        let mut writes = Vec::new();
        let mut results = Vec::with_capacity(entries.len());
        for (entry, shard_command) in entries {
            position.advance(entry)?;
            let (start, capture) = (applier.pending.length(), applier.begin_capture());
            let (result, written_at) = applier.apply_entry(extent, entry.command.as_ref(), shard_command)?;
            writes.extend(written_at.map(|at| (at, start..applier.pending.length())));
            if let Some((capture, at)) = capture.zip(written_at) {
                applier.finish_capture(extent, &capture, entry.command.as_ref(), at)?;
            }
            applier.mirror(&self.shard.database, start)?;
            results.push(result);
        }
        position.timestamp = applier.applied.timestamp;
        let Applier {
            mut pending,
            changed,
            locks,
            mut recovery,
            ..
        } = applier;
        recovery.archive.write_headers(&mut pending, extent.database.id)?;
        let mut batch = pending.into_counted_batch()?;
        drop(catalog);
        debug_assert!(
            self.owns(&batch),
            "the log of group {group} changed keys outside its shard"
        );
        let last_write = writes.iter().map(|(at, _)| *at).max();
        self.monitor.announce(&batch, &writes, tracks_keys);
        let (mut changes_keys, mut segments) = (false, None);
        match changed {
            None => {
                self.runs.observe(store, &self.stored, &batch);
                self.commit(&mut batch, position)?;
            }
            Some(changed) => {
                let before = &self.stored;
                let after = changed
                    .stored(&self.shard.database)
                    .ok_or(StorageError::Closed)?
                    .clone();
                if before.segments != after.segments {
                    // A restore has divided the empty shard.
                    segments = Some(SegmentStatus::read(store, &after.segments)?);
                }
                changes_keys = segments.is_some() || before.metadata.views != after.metadata.views;
                if changes_keys {
                    self.monitor.announce(&batch, &writes, false);
                }
                delete_removed_views(&mut batch, &before.segments, &before.metadata, &after.metadata);
                if is_only_trimmed(before, &after) && !self.runs.is_suspended(position.timestamp) {
                    self.runs.observe(store, before, &batch);
                } else {
                    self.runs.discard(store);
                }
                let (local_data, catalog) = (Arc::clone(&self.local_data), self.catalog.clone());
                local_data.pause(|| {
                    catalog.read().retire_replaced(&changed);
                    self.commit(&mut batch, position)?;
                    self.stored = after;
                    *catalog.write() = changed;
                    Ok::<_, StorageError>(())
                })?;
            }
        }
        self.log_clock.advance_to(self.position.timestamp);
        self.monitor.record(batch, writes, changes_keys);
        let resolved = self
            .monitor
            .publish(self.position.timestamp, locks, &recovery, segments);
        self.recovery = Some(recovery);
        self.progress
            .advance(resolved, last_write.map(|_| &self.shard.database).into_iter());
        Ok(results)
    }

    /// Writes a batch together with the resulting position.
    fn commit(&mut self, batch: &mut Batch, position: Position) -> Result<(), StorageError> {
        self.put_position(batch, &position)?;
        let written = self.store.write(batch, Durability::Buffered);
        self.last_batch = written.map_err(StorageError::Commit)?;
        self.position = position;
        Ok(())
    }

    fn put_position(&self, batch: &mut Batch, position: &Position) -> Result<(), StorageError> {
        batch.put(
            keys::group_record(self.group, GroupRecord::Position),
            shard::encode_position(position)?,
        );
        Ok(())
    }

    /// Whether a batch changes only the group's keys.
    fn owns(&self, batch: &Batch) -> bool {
        let own: Vec<_> = self
            .extent
            .keys()
            .chain([KeyRange::prefixed(&keys::group(self.group))])
            .collect();
        batch
            .changes()
            .all(|change| own.iter().any(|range| change.is_within(range)))
    }
}

impl Position {
    /// Moves to the next entry, apart from the timestamp.
    pub(in crate::sharding) fn advance(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        let expected = self.index.saturating_add(1);
        if entry.index != expected {
            return Err(StorageError::EntryOrder {
                found: entry.index,
                expected,
            });
        }
        (self.index, self.term) = (entry.index, entry.term);
        if let Some(config) = &entry.config {
            self.config.clone_from(config);
        }
        Ok(())
    }
}

fn as_repack(entry: &Entry) -> Option<(&ShardCommand, &RepackOperation)> {
    let command = entry.shard_command.as_deref()?;
    match &command.operation {
        ShardOperation::Repack(operation) => Some((command, operation)),
        _ => None,
    }
}

/// The change log is trimmed every few seconds, which must not make a repack read its records again.
fn is_only_trimmed(before: &StoredDatabase, after: &StoredDatabase) -> bool {
    let trimmed = DatabaseMetadata {
        changes_from: after.metadata.changes_from,
        ..(*before.metadata).clone()
    };
    before.segments == after.segments && trimmed == *after.metadata
}
