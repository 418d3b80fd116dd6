//! Reads the records of the next bulk steps on another thread, so that writes do not wait for them.
//!
//! This is only a cache. A step whose records are not ready, or have changed since, reads the store and gets the same result.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use super::step::{Copies, is_full, step_until};
use super::{Progress, STEP_BYTES, changed_keys};
use crate::layout::catalog::StoredDatabase;
use crate::layout::keys;
use crate::store::{Batch, Change, OrderedStore, StoreError};

/// A read seeks in every level 0 file, so it serves several steps.
const STEPS_PER_CHUNK: u32 = 8;
/// From 4 MiB on, the allocator returns freed memory to the kernel at once.
const MAX_CHUNK_BYTES: u32 = 3 << 20;
const MAX_CHUNKS: usize = 2;
const MAX_CHANGED_KEYS: usize = 8192;

/// The copies, if they are usable, and the relative key at which they end.
type Read = (Option<Batch>, Vec<u8>);

/// The copies of a range of relative keys. While `reader` runs, the range is the most that it may read.
struct Chunk {
    range: Range<Vec<u8>>,
    copies: Option<Batch>,
    /// The keys that have changed since the read began.
    changed: BTreeSet<Vec<u8>>,
    reader: Option<JoinHandle<Read>>,
}

impl Drop for Chunk {
    /// The reader keeps the store open.
    fn drop(&mut self) {
        drop(self.reader.take().map(JoinHandle::join));
    }
}

/// It must be replaced whenever a record can belong to another output.
#[derive(Default)]
pub(super) struct ReadAhead {
    chunks: Vec<Chunk>,
    /// The keys that the last step has left, and its size.
    wanted: Option<(Range<Vec<u8>>, u32)>,
}

impl ReadAhead {
    /// Must see each batch that can change the inputs, before it is written.
    pub(super) fn observe(&mut self, state: &StoredDatabase, batch: &Batch) {
        self.chunks.retain_mut(|chunk| {
            let Some(keys) = changed_keys(&state.segments, batch, &chunk.range) else {
                return false;
            };
            chunk.changed.extend(keys.into_iter().map(<[u8]>::to_vec));
            chunk.changed.len() <= MAX_CHANGED_KEYS
        });
    }

    /// Has the effect of [`step_until`]. Each record before `end` must go to at most one output and keep its relative
    /// key, so that the copies are sorted by it.
    pub(super) fn step(
        &mut self,
        store: &impl OrderedStore,
        state: &StoredDatabase,
        progress: &mut Progress,
        bytes: u32,
        end: &[u8],
    ) -> Result<Copies, StoreError> {
        for chunk in &mut self.chunks {
            if let Some(reader) = chunk.reader.take_if(|reader| reader.is_finished()) {
                (chunk.copies, chunk.range.end) = reader.join().unwrap_or_default();
            }
        }
        self.keep_from(&progress.next);
        let copies = match self.cached_step(&progress.next, bytes, end) {
            Some((copies, next)) => {
                progress.next = next.to_vec();
                progress.copied_bytes += copies.batch.size() as u64;
                progress.copied_records += copies.batch.len() as u64;
                copies
            }
            None => step_until(store, state, progress, bytes, end)?,
        };
        self.keep_from(&progress.next);
        // Large records would take too much memory.
        self.wanted = (copies.batch.size() < MAX_CHUNK_BYTES as usize)
            .then(|| (progress.next.clone()..end.to_vec(), bytes));
        Ok(copies)
    }

    /// Keeps the chunks that follow the cursor without a gap.
    fn keep_from(&mut self, cursor: &[u8]) {
        let mut next = cursor.to_vec();
        self.chunks.retain(|chunk| {
            let is_next = chunk.range.contains(&next);
            if is_next {
                next.clone_from(&chunk.range.end);
            }
            is_next
        });
    }

    /// A step's copies and the key at which it stops. A change of that key can also alter the step.
    fn cached_step(&self, start: &[u8], bytes: u32, end: &[u8]) -> Option<(Copies, &[u8])> {
        let (mut copies, mut last) = (Copies::default(), start);
        copies
            .batch
            .reserve(0, bytes.min(MAX_CHUNK_BYTES) as usize / 8 * 9);
        let ready = self.chunks.iter().map_while(|chunk| chunk.copies.as_ref());
        for change in ready.flat_map(|copies| copies.changes_after(|key| keys::relative(key) < start)) {
            let (Change::Put(key, value), relative) = (change, keys::relative(change.key())) else {
                return None;
            };
            if relative != last && is_full(&copies.batch, bytes) {
                let read = start.to_vec()..=relative.to_vec();
                let is_current = self
                    .chunks
                    .iter()
                    .all(|chunk| chunk.changed.range(read.clone()).next().is_none());
                return (is_current && relative < end).then_some((copies, relative));
            }
            copies.tallies.add_record(key, value);
            copies.batch.put(key, value);
            last = relative;
        }
        None
    }

    /// Starts the next read, if one is due. The store must have all observed batches.
    pub(super) fn refill(&mut self, store: &Arc<impl OrderedStore>, state: &StoredDatabase) {
        let Some((mut range, bytes)) = self.wanted.take() else {
            return;
        };
        if let Some(last) = self.chunks.last() {
            range.start.clone_from(&last.range.end);
        }
        if range.is_empty()
            || self.chunks.len() == MAX_CHUNKS
            || self.chunks.iter().any(|chunk| chunk.reader.is_some())
        {
            return;
        }
        let bytes = bytes.saturating_mul(STEPS_PER_CHUNK).min(MAX_CHUNK_BYTES);
        let (store, state, keys) = (Arc::clone(store), state.clone(), range.clone());
        let read = move || read(store.as_ref(), &state, keys, bytes);
        let mut chunk = Chunk {
            range,
            copies: None,
            changed: BTreeSet::new(),
            reader: None,
        };
        // A small read is not worth a thread, and a simulation stays deterministic.
        if bytes < STEP_BYTES {
            (chunk.copies, chunk.range.end) = read();
        } else if let Ok(reader) = thread::Builder::new()
            .name("repack-reader".to_owned())
            .spawn(read)
        {
            chunk.reader = Some(reader);
        } else {
            return;
        }
        self.chunks.push(chunk);
    }
}

/// Leaves any failure to the step that reaches it.
fn read(store: &impl OrderedStore, state: &StoredDatabase, keys: Range<Vec<u8>>, bytes: u32) -> Read {
    let mut cursor = Progress {
        next: keys.start,
        tail: Some(keys.end.clone()..keys.end.clone()),
        ..Progress::default()
    };
    let copies = step_until(store, state, &mut cursor, bytes, &keys.end).map(|copies| copies.batch);
    let is_usable = |copies: &Batch| cursor.failure.is_none() && copies.size() < 2 * MAX_CHUNK_BYTES as usize;
    (copies.ok().filter(is_usable), cursor.next)
}
