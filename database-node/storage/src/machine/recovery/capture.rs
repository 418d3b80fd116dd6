//! Copies the changes of a committed write into the archive.
//!
//! A restore replays writes in the order of their commits, but a shard applies a transaction only when it resolves it. Both orders
//! give the same result, because the transaction's keys are locked in between. View builds are the exception: they ignore locks,
//! and index the old version of a locked document. So the transaction's view entries are recorded again after each such build.
//! No reader has passed the build by then, because the intent holds back the resolved timestamp.

use std::mem;
use std::sync::Arc;

use pliantdb_core::{Command, Operation, Subslot, Timestamp};

use super::archive::{Archive, Gap};
use crate::layout::block::{self, Write, WriteKind};
use crate::layout::catalog::{DatabaseId, DatabaseMetadata, StoredDatabase};
use crate::layout::extent::Extent;
use crate::layout::segment::Segment;
use crate::layout::{keys, records};
use crate::machine::repack::{Owner, owner};
use crate::machine::{Applier, Pending};
use crate::store::key_prefixes::Space;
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

/// The changes of an entry that have the same tag share their records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Tag {
    segment: Segment,
    /// `None` stands for the whole segment.
    subslot: Option<Subslot>,
}

impl Tag {
    fn of(state: &StoredDatabase, segment: Segment, change: Change<'_>) -> Option<Self> {
        let owner = match change {
            _ if !segment.is_packed() => Owner::All,
            Change::DeleteRange(..) => Owner::All,
            Change::Put(key, value) => owner(state, &segment.range(), key, value)?,
            Change::Delete(key) => owner(state, &segment.range(), key, &[])?,
        };
        match owner {
            Owner::Subslot(subslot) => Some(Self {
                segment,
                subslot: Some(subslot),
            }),
            Owner::All => Some(Self {
                segment,
                subslot: None,
            }),
            Owner::Segment | Owner::Local => None,
        }
    }

    fn block_kind(self) -> WriteKind {
        match self.subslot {
            Some(_) => WriteKind::SubslotBlock,
            None if self.segment.is_packed() => WriteKind::SharedBlock {
                end: self.segment.range().end,
            },
            None => WriteKind::Block,
        }
    }
}

impl<S: OrderedStore> Applier<'_, S> {
    /// `None` unless the shard records its writes.
    pub(crate) fn begin_capture(&self) -> Option<Capture> {
        if !self.recovery.archive.is_recording() {
            return None;
        }
        Some(Capture {
            first_change: self.pending.length(),
            metadata: Arc::clone(&self.shard_database()?.1.metadata),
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
        let Some((_, state)) = self.shard_database() else {
            return Ok(());
        };
        let (old, new, first) = (&before.metadata, &state.metadata, state.segments.iter().next());
        let period = |metadata: &DatabaseMetadata| metadata.changes_from.millis() / TRIM_PERIOD_MS;
        let metadata = match command.map(|command| &command.operation) {
            _ if Arc::ptr_eq(old, new) => None,
            Some(Operation::TrimChanges { .. }) if period(old) == period(new) => return Ok(()),
            Some(Operation::TrimChanges { .. }) => Some((WriteKind::Trim, records::encode_metadata(new)?)),
            _ => Some((WriteKind::Schema, records::encode_metadata(new)?)),
        };
        let Some(changes) = self.tag_changes(state, before.first_change) else {
            self.recovery
                .archive
                .abandon(&mut self.pending, extent.database.id, Gap::UnknownSubslot);
            return Ok(());
        };
        if let Some(command) = command {
            self.note_build(command, old);
        }
        let mut recorder = Recorder {
            archive: &mut self.recovery.archive,
            pending: &mut self.pending,
            database: extent.database.id,
            entry: self.applied.timestamp,
            records: 0,
            block: Vec::with_capacity(2 << 10),
        };
        for tagged in changes.chunk_by(|one, next| one.0 == next.0) {
            let Some(&(tag, _)) = tagged.first() else {
                continue;
            };
            recorder.record_changes(tag, at, tagged, |_| true);
            for build in recorder.archive.builds_after(tag.segment, at) {
                recorder.record_changes(tag, build, tagged, |key| {
                    keys::is_in(key, &[Space::Entries, Space::Emitted])
                });
            }
        }
        if let Some(((kind, bytes), segment)) = metadata.zip(first) {
            recorder.record(
                Tag {
                    segment,
                    subslot: None,
                },
                at,
                kind,
                &bytes,
            );
        }
        let archive = &mut self.recovery.archive;
        if archive.has_overflowed() {
            archive.abandon(&mut self.pending, extent.database.id, Gap::Overflow);
        }
        Ok(())
    }

    /// The sorted tags and batch indexes of the changes from `first` on that the archive needs. `None` if one has no owner.
    fn tag_changes(&self, state: &StoredDatabase, first: usize) -> Option<Vec<(Tag, usize)>> {
        let mut changes = Vec::with_capacity(self.pending.length() - first);
        for index in first..self.pending.length() {
            let change = self.pending.change(index)?;
            if keys::is_backed_up(change.key())
                && let Some(segment) = state.segments.containing(change.key())
            {
                changes.push((Tag::of(state, segment, change)?, index));
            }
        }
        changes.sort_unstable();
        Some(changes)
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
                for segment in self.locks.segments(holder) {
                    self.recovery
                        .archive
                        .add_build(segment, command.timestamp, oldest);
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
    /// Reused, because a large transaction has a block for each subslot.
    block: Vec<u8>,
}

impl<S: OrderedStore> Recorder<'_, '_, S> {
    /// `changes` has tags and indexes in the batch.
    fn record_changes(
        &mut self,
        tag: Tag,
        at: Timestamp,
        changes: &[(Tag, usize)],
        includes: fn(&[u8]) -> bool,
    ) {
        let mut bytes = mem::take(&mut self.block);
        bytes.clear();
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
                self.record(tag, at, tag.block_kind(), &bytes);
                bytes.clear();
            }
        }
        if !bytes.is_empty() {
            self.record(tag, at, tag.block_kind(), &bytes);
        }
        self.block = bytes;
    }

    fn record(&mut self, tag: Tag, at: Timestamp, kind: WriteKind, bytes: &[u8]) {
        let key = keys::archived(self.database, tag.segment, at, self.entry, self.records);
        if self
            .archive
            .admit(tag.segment, at, (key.len() + bytes.len()) as u64)
        {
            let write = Write {
                slot: tag.subslot.unwrap_or(tag.segment.range().start),
                at,
                kind,
                bytes,
            };
            self.pending.put_unread_with(key, |to| write.push(to));
            self.records += 1;
        }
    }
}
