//! Copies the changes of a committed write into the archive.
//!
//! A restore replays writes in the order of their commits, but a shard applies a transaction only when it resolves it. Both orders
//! give the same result, because the transaction's keys are locked in between. View builds are the exception: they ignore locks,
//! and index the old version of a locked document. So the transaction's view entries are recorded again after each such build.
//! No reader has passed the build by then, because the intent holds back the resolved timestamp.

use std::sync::Arc;

use pliantdb_core::{Command, Operation, Timestamp};

use super::archive::{Archive, Gap};
use crate::layout::catalog::{DatabaseId, DatabaseMetadata};
use crate::layout::keys::{self, Space};
use crate::layout::records;
use crate::machine::{Applier, Pending};
use crate::recovery::block::{self, Write, WriteKind};
use crate::sharding::extent::Extent;
use crate::store::{Change, OrderedStore, StoreError};

/// A record ends after this size. Much larger ones would go to blob files, whose space a trim frees only slowly.
const RECORD_BYTES: usize = 16 << 10;
/// The change log is trimmed every few seconds, and each trim covers all earlier ones. One per period is recorded.
const TRIM_PERIOD_MS: u64 = 60 * 60 * 1000;

/// The state before an entry.
pub(crate) struct Capture {
    first_change: usize,
    metadata: Arc<DatabaseMetadata>,
}

impl<S: OrderedStore> Applier<'_, S> {
    /// `None` unless the shard records its writes.
    pub(crate) fn begin_capture(&self) -> Option<Capture> {
        if !self.recovery.archive.is_recording() {
            return None;
        }
        Some(Capture {
            first_change: self.pending.length(),
            metadata: Arc::clone(&self.shard_database()?.1.makeup),
        })
    }

    /// Records the changes since `before` as a write that committed at `at`.
    pub(crate) fn finish_capture(
        &mut self,
        extent: Extent,
        before: &Capture,
        command: Option<&Command>,
        at: Timestamp,
    ) -> Result<(), StoreError> {
        let old = &before.metadata;
        let new = self.shard_database().map_or(old, |(_, state)| &state.makeup);
        let period = |metadata: &DatabaseMetadata| metadata.changes_from.millis() / TRIM_PERIOD_MS;
        let metadata = match command.map(|command| &command.operation) {
            _ if Arc::ptr_eq(old, new) => None,
            Some(Operation::TrimChanges { .. }) if period(old) == period(new) => return Ok(()),
            Some(Operation::TrimChanges { .. }) => Some((WriteKind::Trim, records::encode_metadata(new)?)),
            _ => Some((WriteKind::Schema, records::encode_metadata(new)?)),
        };
        if let Some(command) = command {
            self.note_build(command, old);
        }
        let mut changes: Vec<_> = (before.first_change..self.pending.length())
            .filter_map(|index| {
                let slot = keys::slot_in(extent.database.id, self.pending.change(index)?.key())?;
                Some((slot, index))
            })
            .collect();
        changes.sort_unstable();
        let mut recorder = Recorder {
            archive: &mut self.recovery.archive,
            pending: &mut self.pending,
            database: extent.database.id,
            entry: self.applied.timestamp,
            records: 0,
        };
        for of_slot in changes.chunk_by(|one, next| one.0 == next.0) {
            let Some(&(slot, _)) = of_slot.first() else {
                continue;
            };
            recorder.record_changes(slot, at, of_slot, keys::is_backed_up);
            for build in recorder.archive.builds_after(slot, at) {
                recorder.record_changes(slot, build, of_slot, |key| {
                    keys::is_in(key, &[Space::Entries, Space::Emitted])
                });
            }
        }
        if let Some((kind, bytes)) = metadata {
            recorder.record(extent.range().start, at, kind, &bytes);
        }
        let archive = &mut self.recovery.archive;
        if archive.has_overflowed() {
            archive.abandon(&mut self.pending, extent.database.id, Gap::Overflow);
        }
        Ok(())
    }

    /// Remembers a command that indexes locked documents.
    fn note_build(&mut self, command: &Command, metadata: &DatabaseMetadata) {
        if let Operation::BuildView { view, documents, .. } = &command.operation
            && let Some(oldest) = self
                .locks
                .transactions()
                .map(|(_, prepared_at)| prepared_at)
                .min()
            && let Some(view) = metadata.views.iter().find(|record| record.id == *view)
        {
            let ids: Vec<_> = documents.iter().map(|document| document.id.clone()).collect();
            for holder in self
                .locks
                .holders(Some((&view.definition.collection, ids.as_slice())))
            {
                for slot in self.locks.slots(holder) {
                    self.recovery.archive.add_build(slot, command.timestamp, oldest);
                }
            }
        }
    }
}

/// Writes the records of one entry. Each is a write list with one element.
struct Recorder<'r, 's, S> {
    archive: &'r mut Archive,
    pending: &'r mut Pending<'s, S>,
    database: DatabaseId,
    entry: Timestamp,
    records: u32,
}

impl<S: OrderedStore> Recorder<'_, '_, S> {
    /// `changes` has slots and indexes in the batch.
    fn record_changes(
        &mut self,
        slot: u16,
        at: Timestamp,
        changes: &[(u16, usize)],
        includes: fn(&[u8]) -> bool,
    ) {
        let mut bytes = Vec::with_capacity(2 << 10);
        for (_, index) in changes {
            let relative = match self
                .pending
                .change(*index)
                .filter(|change| includes(change.key()))
            {
                Some(Change::Put(key, value)) => Change::Put(keys::relative(key), value),
                Some(Change::Delete(key)) => Change::Delete(keys::relative(key)),
                Some(Change::DeleteRange(start, end)) => {
                    Change::DeleteRange(keys::relative(start), end.map(keys::relative))
                }
                None => continue,
            };
            block::push(&mut bytes, relative);
            if bytes.len() >= RECORD_BYTES {
                self.record(slot, at, WriteKind::Block, &bytes);
                bytes.clear();
            }
        }
        if !bytes.is_empty() {
            self.record(slot, at, WriteKind::Block, &bytes);
        }
    }

    fn record(&mut self, slot: u16, at: Timestamp, kind: WriteKind, bytes: &[u8]) {
        let key = keys::archived(self.database, slot, at, self.entry, self.records);
        if self.archive.admit(slot, at, (key.len() + bytes.len()) as u64) {
            let write = Write {
                slot,
                at,
                kind,
                bytes,
            };
            self.pending.put_unread_with(key, |to| write.push(to));
            self.records += 1;
        }
    }
}
