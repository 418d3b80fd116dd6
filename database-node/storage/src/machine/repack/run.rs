//! Bulk steps, which copy a large key family through table files instead of the memtable.
//!
//! Such a step advances the cursor, but only extends the [`Run`]. The step that ends the run gives the outputs the records that
//! the inputs have in its range at that time. To do so quickly, each replica writes tables as the run grows, and notes the keys
//! that change afterwards. That is only a cache: a replica without it reads the range again, with the same result.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use pliantdb_core::Timestamp;
use pliantdb_core::sync::Mutex;

use super::output_tables::OutputTables;
use super::owner::destinations;
use super::progress::Run;
use super::read_ahead::ReadAhead;
use super::step::{Copies, step, step_until};
use super::{Progress, STEP_BYTES, changed_keys, inputs};
use crate::layout::catalog::StoredDatabase;
use crate::layout::counts::{Tallies, Tally};
use crate::layout::keys;
use crate::layout::records::corrupt;
use crate::store::key_prefixes::Space;
use crate::store::{Batch, BatchNumber, Cursor, KeyRange, OrderedStore, Snapshot, StoreError};

/// Each record of these spaces goes to one output, and keeps its relative key.
const SPACES: Range<u8> = Space::Documents as u8..Space::Partials as u8;
/// With more outputs, the tables would be too small.
const MAX_OUTPUTS: usize = 16;
/// A slow run ends after this long, so that few of its keys change.
const RUN_MS: u64 = 15_000;
/// An older run starts over, because its range may have grown too large for one entry.
const MAX_AGE_MS: u64 = 120_000;
/// The tables are synced during this many last steps of a run, so that writes do not wait for that. The copies of those steps pass
/// through the memtable, so they must be a small fraction of the run.
const SEALED_STEPS: u32 = 4;
const MAX_SEALED_DIVISOR: u32 = 16;
/// Beyond these limits on memory, the range is read again.
const MAX_CHANGED_KEYS: usize = 8192;
const MAX_CORRECTION_BYTES: usize = 8 << 20;

/// A replica's copies of the current run.
#[derive(Default)]
struct Staged {
    range: Range<Vec<u8>>,
    tables: OutputTables,
    tallies: Tallies,
    /// The relative keys that have changed since they were read.
    changed: BTreeSet<Vec<u8>>,
    /// Written after the tables.
    corrections: Batch,
}

impl Staged {
    fn append(
        &mut self,
        store: &impl OrderedStore,
        puts: &Batch,
        tallies: Tallies,
    ) -> Result<(), StoreError> {
        self.tallies.merge(tallies);
        let Some(files) = store.tables().filter(|_| !self.tables.is_sealed()) else {
            self.corrections.append(puts);
            return Ok(());
        };
        self.tables.append(store, files, puts)
    }

    /// Takes back the copies that a batch is about to outdate. `None` if that is not possible.
    fn retract(&mut self, store: &impl OrderedStore, state: &StoredDatabase, batch: &Batch) -> Option<()> {
        for key in changed_keys(&state.segments, batch, &self.range)? {
            if self.changed.insert(key.to_vec())
                && let Some((copy, value)) = current_copy(store, state, key).ok()?
            {
                self.tallies
                    .add(&copy, Tally::of_change(&copy, Some(value.len()), None));
                self.corrections.delete(copy);
            }
        }
        (self.changed.len() <= MAX_CHANGED_KEYS).then_some(())
    }

    /// Copies the changed records again. `None` if that is not possible.
    fn correct(&mut self, store: &impl OrderedStore, state: &StoredDatabase) -> Option<()> {
        let limit = self.corrections.size() + MAX_CORRECTION_BYTES;
        for key in &self.changed {
            if let Some((copy, value)) = current_copy(store, state, key).ok()? {
                self.tallies.add_record(&copy, &value);
                self.corrections.put(copy, value);
            }
            if self.corrections.size() > limit {
                return None;
            }
        }
        Some(())
    }
}

type Record = (Vec<u8>, Vec<u8>);

/// What a step would now write for a relative key. It fails wherever the step would.
fn current_copy(
    store: &impl OrderedStore,
    state: &StoredDatabase,
    relative: &[u8],
) -> Result<Option<Record>, StoreError> {
    let key_in = |segment| [&keys::segment_prefix(state.entry.id, segment), relative].concat();
    let mut copy = None;
    for input in inputs(&state.segments) {
        let key = key_in(input);
        let Some(value) = store.get(&key, <[u8]>::to_vec)? else {
            continue;
        };
        match destinations(state, input, &key, &value) {
            Ok([]) => {}
            Ok([output]) if copy.is_none() => copy = Some((key_in(*output), value)),
            _ => return Err(corrupt("segment", "a record has no single output")),
        }
    }
    Ok(copy)
}

/// Applies the bulk steps of one replica.
pub(crate) struct RunWriter {
    staged: Option<Staged>,
    /// The lock keeps the replica unwind safe.
    ahead: Mutex<ReadAhead>,
    /// A crash keeps an ingested table, so this batch, which follows the creation of the outputs, must be durable first.
    prerequisite: BatchNumber,
    last_step: Timestamp,
}

impl fmt::Debug for RunWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RunWriter").finish_non_exhaustive()
    }
}

impl RunWriter {
    pub(crate) fn new(prerequisite: BatchNumber) -> Self {
        Self {
            staged: None,
            ahead: Mutex::default(),
            prerequisite,
            last_step: Timestamp::ZERO,
        }
    }

    /// Needed whenever the database's schema or views change, because that can assign a record to another output.
    pub(crate) fn discard(&mut self, store: &impl OrderedStore) {
        self.ahead = Mutex::default();
        self.discard_tables(store);
    }

    /// Whether the next step would start its run over, so that the caches are useless.
    pub(crate) fn is_suspended(&self, time: Timestamp) -> bool {
        time.millis().saturating_sub(self.last_step.millis()) > MAX_AGE_MS
    }

    /// Call it after a step's batch was written.
    pub(crate) fn read_ahead(&self, store: &Arc<impl OrderedStore>, state: &StoredDatabase) {
        self.ahead.lock().refill(store, state);
    }

    fn discard_tables(&mut self, store: &impl OrderedStore) {
        if let Some((staged, files)) = self.staged.take().zip(store.tables()) {
            staged.tables.remove(files);
        }
    }

    /// Must see each of the replica's other batches before it is written.
    pub(crate) fn observe(&mut self, store: &impl OrderedStore, state: &StoredDatabase, batch: &Batch) {
        self.ahead.lock().observe(state, batch);
        if let Some(staged) = &mut self.staged
            && staged.retract(store, state, batch).is_none()
        {
            self.discard_tables(store);
        }
    }

    /// Like [`step`], but also returns the copies that are not in the batch.
    pub(super) fn step(
        &mut self,
        store: &impl OrderedStore,
        state: &StoredDatabase,
        progress: &mut Progress,
        (bytes, run_bytes): (u32, u32),
        time: Timestamp,
    ) -> Result<(Batch, Batch), StoreError> {
        self.last_step = time;
        if progress
            .run
            .as_ref()
            .is_some_and(|run| time.millis().saturating_sub(run.started_ms) > MAX_AGE_MS)
        {
            progress.abandon_run();
        }
        let is_suitable = state.segments.filling().len() <= MAX_OUTPUTS
            && progress.next.first().is_some_and(|space| SPACES.contains(space));
        let Some(tail) = progress.tail.clone().filter(|_| is_suitable) else {
            return Ok((step(store, state, progress, bytes)?, Batch::default()));
        };
        let before = progress.clone();
        let Copies {
            batch: copies,
            tallies,
            is_last,
        } = self
            .ahead
            .lock()
            .step(store, state, progress, bytes, &tail.start)?;
        if progress.failure.is_some() {
            return Ok(Default::default());
        }
        if progress.run.is_none() {
            self.discard_tables(store);
            if is_last {
                *progress = before;
                return Ok((step(store, state, progress, bytes)?, Batch::default()));
            }
            self.staged = Some(Staged {
                range: before.next.clone()..before.next.clone(),
                ..Staged::default()
            });
        }
        let mut run = progress.run.take().unwrap_or_else(|| Run {
            start: before.next.clone(),
            bytes: 0,
            started_ms: time.millis(),
            records: 0,
        });
        run.bytes += copies.size() as u64;
        run.records += copies.len() as u64;
        if let Some(staged) = &mut self.staged
            && staged.range == (run.start.clone()..before.next)
            && staged.append(store, &copies, tallies).is_ok()
        {
            staged.range.end.clone_from(&progress.next);
            let last_bytes = bytes.saturating_mul(SEALED_STEPS);
            if last_bytes <= run_bytes / MAX_SEALED_DIVISOR && run.bytes >= u64::from(run_bytes - last_bytes)
            {
                staged.tables.seal();
            }
        } else {
            self.discard_tables(store);
        }
        if !is_last
            && run.bytes < u64::from(run_bytes)
            && time.millis().saturating_sub(run.started_ms) < RUN_MS
        {
            progress.run = Some(run);
            return Ok((Batch::default(), copies));
        }
        let ended = self.end_run(store, state, progress, run.start);
        self.discard_tables(store);
        if is_last {
            (progress.next, progress.tail) = (tail.end, None);
        }
        Ok((ended?, copies))
    }

    /// Ingests the records from `start` up to the cursor, and returns the batch that completes them.
    fn end_run(
        &mut self,
        store: &impl OrderedStore,
        state: &StoredDatabase,
        progress: &mut Progress,
        start: Vec<u8>,
    ) -> Result<Batch, StoreError> {
        let mut is_complete = self
            .staged
            .as_mut()
            .and_then(|staged| staged.correct(store, state))
            .is_some();
        if !is_complete {
            self.discard_tables(store);
        }
        let staged = self.staged.get_or_insert_default();
        let mut cursor = Progress {
            next: start,
            ..progress.clone()
        };
        while !is_complete {
            let copies = step_until(store, state, &mut cursor, STEP_BYTES, &progress.next)?;
            if cursor.failure.is_some() {
                progress.failure = cursor.failure;
                return Ok(Batch::default());
            }
            staged.append(store, &copies.batch, copies.tallies)?;
            is_complete = copies.is_last;
        }
        let mut batch = std::mem::take(&mut staged.corrections);
        staged.tallies.write_changes(store, store, &mut batch)?;
        if let Some(files) = store.tables() {
            if store.durable() < self.prerequisite {
                store.sync()?;
            }
            staged.tables.ingest(files)?;
        }
        Ok(batch)
    }
}

/// The deletions of the tables that have outlasted their log entries' batches in a crash.
pub(crate) fn stray_tables(store: &impl OrderedStore, state: &StoredDatabase) -> Result<Batch, StoreError> {
    let (mut batch, outputs) = (Batch::default(), state.segments.filling());
    let Some(first) = outputs.first() else {
        return Ok(batch);
    };
    let mut progress = Progress::read(store, state.entry.id, *first)?;
    if progress.is_copied {
        return Ok(batch);
    }
    progress.abandon_run();
    let (start, end) = (progress.next.max(vec![SPACES.start]), vec![SPACES.end]);
    let tail = progress.tail.unwrap_or_else(|| end.clone()..end.clone());
    let snapshot = store.snapshot();
    for uncovered in [start..tail.start.min(end.clone()), tail.end..end] {
        for output in outputs.iter().filter(|_| !uncovered.is_empty()) {
            let key = |relative: &[u8]| [&keys::segment_prefix(state.entry.id, *output), relative].concat();
            let range = KeyRange {
                start: key(&uncovered.start),
                end: Some(key(&uncovered.end)),
            };
            clear(&snapshot, range, &mut batch);
        }
    }
    Ok(batch)
}

/// Deletes a range unless it is empty. RocksDB ingests no table below a range deletion, so a needless one costs compactions.
pub(super) fn clear(snapshot: &impl Snapshot, range: KeyRange, batch: &mut Batch) {
    if !snapshot
        .scan_bulk(range.clone())
        .is_ok_and(|cursor| cursor.entry().is_none())
    {
        batch.delete_range(range);
    }
}
