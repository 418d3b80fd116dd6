//! The effect of one repack operation on the store and the segment map.

use std::ops::Range;

use pliantdb_core::{DatabaseName, Subslot, Timestamp};

use super::run::{RunWriter, clear};
use super::step::step;
use super::{Progress, RepackOperation, boundaries, committed, inputs};
use crate::error::StorageError;
use crate::layout::catalog::{SharedCatalog, StoredDatabase};
use crate::layout::keys;
use crate::layout::segment::{Descriptor, Segment};
use crate::layout::segment_map::SegmentMap;
use crate::machine::recovery::repack_records;
use crate::machine::repack::lazy_views;
use crate::machine::seeded_bugs::{SeededBug, has};
use crate::machine::transactions::intent::Intent;
use crate::machine::transactions::operation::ShardOutcome;
use crate::store::{Batch, BatchNumber, Durability, KeyRange, OrderedStore, Snapshot, StoreError};

/// No replicated write to the database may come between computing it and writing it.
pub(crate) struct Transition<'a> {
    before: &'a StoredDatabase,
    pub(crate) after: StoredDatabase,
    pub(crate) batch: Batch,
    pub(crate) outcome: ShardOutcome,
    /// The copies that a bulk step has made outside the batch.
    staged: Batch,
    /// The ranges whose disk space the batch frees.
    deleted: Vec<KeyRange>,
}

impl<'a> Transition<'a> {
    pub(crate) fn new(
        store: &impl OrderedStore,
        before: &'a StoredDatabase,
        operation: &RepackOperation,
        time: Timestamp,
    ) -> Result<Self, StoreError> {
        Self::with_runs(
            store,
            before,
            operation,
            time,
            &mut RunWriter::new(store.written()),
        )
    }

    /// A bulk step may already ingest tables here.
    pub(crate) fn with_runs(
        store: &impl OrderedStore,
        before: &'a StoredDatabase,
        operation: &RepackOperation,
        time: Timestamp,
        runs: &mut RunWriter,
    ) -> Result<Self, StoreError> {
        let mut transition = Self {
            before,
            after: before.clone(),
            batch: Batch::default(),
            outcome: ShardOutcome::Done(time),
            staged: Batch::default(),
            deleted: Vec::new(),
        };
        match (operation, before.segments.filling().first()) {
            (RepackOperation::Begin { boundaries: wanted }, None) => {
                transition.begin(&store.snapshot(), wanted)?;
            }
            (RepackOperation::Begin { boundaries: wanted }, Some(_))
                if *wanted == boundaries(&committed(&before.segments)) => {}
            (RepackOperation::Step { bytes }, Some(first)) => transition.step(store, *first, |progress| {
                Ok((step(store, before, progress, *bytes)?, Batch::default()))
            })?,
            (RepackOperation::BulkStep { bytes, run_bytes }, Some(first)) => {
                transition.step(store, *first, |progress| {
                    runs.step(store, before, progress, (*bytes, *run_bytes), time)
                })?;
            }
            (RepackOperation::Commit, Some(first)) => transition.commit(store, *first)?,
            (RepackOperation::Abort, Some(_)) => transition.abort()?,
            (RepackOperation::Abort, None) => {}
            _ => transition.outcome = ShardOutcome::Conflict,
        }
        Ok(transition)
    }

    /// Whether requests use other keys afterwards.
    pub(crate) fn is_commit(&self) -> bool {
        self.before.segments.active() != self.after.segments.active()
    }

    fn begin(&mut self, snapshot: &impl Snapshot, wanted: &[Subslot]) -> Result<(), StoreError> {
        let segments = &self.before.segments;
        let (Range { start, end }, database) = (segments.extent().range(), self.before.entry);
        if wanted.len() < 2
            || !wanted.is_sorted_by(|one, next| one < next)
            || !wanted
                .iter()
                .all(|boundary| database.slots.has_boundary(*boundary))
        {
            self.outcome = ShardOutcome::Refused(format!(
                "`boundaries` is {wanted:?}; pass ascending multiples of {} from {start} to {end}",
                database.slots.subslot(1)
            ));
            return Ok(());
        }
        if (wanted.first(), wanted.last()) != (Some(&start), Some(&end)) {
            self.outcome = ShardOutcome::Conflict;
            return Ok(());
        }
        let exists = |range: &Range<Subslot>| {
            segments
                .get(range.start)
                .is_some_and(|segment| segment.is_packed() && segment.range() == *range)
        };
        let ranges = wanted
            .iter()
            .zip(wanted.iter().skip(1))
            .map(|(start, end)| *start..*end);
        let outputs: Vec<_> = ranges
            .filter(|range| !exists(range))
            .map(|range| segments.output(range))
            .collect();
        if outputs.is_empty() {
            return Ok(());
        }
        for output in &outputs {
            // Ids are reused, and an output must not inherit any local data.
            clear(
                snapshot,
                keys::segment_range(database.id, *output),
                &mut self.batch,
            );
            self.batch.put(
                keys::descriptor(database.id, *output),
                Progress::default().to_descriptor(*output)?,
            );
        }
        self.set_segments(segments.active().to_vec(), outputs)
    }

    fn step(
        &mut self,
        store: &impl OrderedStore,
        first: Segment,
        copy: impl FnOnce(&mut Progress) -> Result<(Batch, Batch), StoreError>,
    ) -> Result<(), StoreError> {
        let database = self.before.entry.id;
        let mut progress = Progress::read(store, database, first)?;
        if progress.failure.is_none() {
            (self.batch, self.staged) = copy(&mut progress)?;
            self.batch
                .put(keys::descriptor(database, first), progress.to_descriptor(first)?);
        }
        progress.failure.map_or(Ok(()), |reason| self.fail(reason))
    }

    fn commit(&mut self, store: &impl OrderedStore, first: Segment) -> Result<(), StoreError> {
        let (segments, database) = (&self.before.segments, self.before.entry);
        let progress = Progress::read(store, database.id, first)?;
        if let Some(reason) = progress.failure {
            return self.fail(reason);
        }
        if !progress.is_copied {
            self.outcome = ShardOutcome::Conflict;
            return Ok(());
        }
        let (snapshot, inputs) = (store.snapshot(), inputs(segments));
        self.set_segments(committed(segments), Vec::new())?;
        for input in inputs.iter().filter(|_| !has(SeededBug::RepackDropsIntents)) {
            for (_, intent) in Intent::read_all(&snapshot, database.id, *input)? {
                for (slot, piece) in intent.divide(&self.after) {
                    if !input.range().contains(&slot) {
                        return self.fail(format!(
                            "transaction {} has an intent in the wrong segment; retry the repack",
                            piece.transaction.id
                        ));
                    }
                    self.batch.put(
                        Intent::key(&self.after.segments, piece.transaction, slot)?,
                        piece.encode()?,
                    );
                }
            }
        }
        for output in segments.filling() {
            self.batch.put(
                keys::descriptor(database.id, *output),
                Descriptor::active(*output).encode()?,
            );
        }
        if !has(SeededBug::RepackKeepsInputs) {
            self.delete(&inputs);
        }
        repack_records(&snapshot, database, &inputs, segments.filling(), &mut self.batch)
    }

    fn abort(&mut self) -> Result<(), StoreError> {
        let segments = &self.before.segments;
        self.delete(segments.filling());
        self.set_segments(segments.active().to_vec(), Vec::new())
    }

    fn fail(&mut self, reason: String) -> Result<(), StoreError> {
        (self.batch, self.outcome) = (Batch::default(), ShardOutcome::Refused(reason));
        self.abort()
    }

    fn set_segments(&mut self, active: Vec<Segment>, filling: Vec<Segment>) -> Result<(), StoreError> {
        self.after.segments = SegmentMap::new(self.before.segments.extent(), active, filling)?;
        Ok(())
    }

    fn delete(&mut self, segments: &[Segment]) {
        for segment in segments {
            let range = keys::segment_range(self.before.entry.id, *segment);
            // Adjacent segments share table files, which are dropped only if one range covers them.
            match self.deleted.last_mut() {
                Some(last) if last.end.as_ref() == Some(&range.start) => last.end = range.end,
                _ => self.deleted.push(range),
            }
        }
        for range in &self.deleted {
            self.batch.delete_range(range.clone());
        }
    }

    /// Writes the batch with its local data, and publishes the new map. Local writes must be blocked meanwhile.
    pub(crate) fn write(
        &mut self,
        store: &impl OrderedStore,
        catalog: &SharedCatalog,
        name: &DatabaseName,
        durability: Durability,
    ) -> Result<BatchNumber, StorageError> {
        lazy_views::follow_repack(
            &store.snapshot(),
            self.before,
            &self.after,
            &self.staged,
            &mut self.batch,
        )?;
        let changed = (self.before.segments != self.after.segments).then(|| {
            let current = catalog.read();
            let mut changed = current.clone();
            changed.insert(name.clone(), self.after.clone());
            current.retire_replaced(&changed);
            changed
        });
        let number = store
            .write(&self.batch, durability)
            .map_err(StorageError::Commit)?;
        if let Some(changed) = changed {
            *catalog.write() = changed;
        }
        self.reclaim(store);
        Ok(number)
    }

    /// Call it after the batch was written.
    pub(crate) fn reclaim(&self, store: &impl OrderedStore) {
        if let Some(tables) = store.tables() {
            self.deleted
                .iter()
                .for_each(|range| tables.mark_deleted(range.clone()));
        }
    }
}
