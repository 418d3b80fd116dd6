//! Copies the next records of a repack's inputs to its outputs.

use std::ops::Range;

use hashbrown::HashSet;
use pliantdb_core::Order;

use super::owner::destinations;
use super::{Owner, Progress, RECORD_COST_BYTES, inputs, owner};
use crate::layout::catalog::StoredDatabase;
use crate::layout::counts::Tallies;
use crate::layout::keys;
use crate::layout::records::corrupt;
use crate::layout::segment::Segment;
use crate::machine::schema_records;
use crate::reads::merge::MergedScan;
use crate::store::key_prefixes::Space;
use crate::store::{Batch, Cursor, KeyRange, OrderedStore, Snapshot, StoreError};

/// Bounds the memory of a step, whatever its entry asks for.
const MAX_BYTES: u32 = 8 << 20;
/// Replicas differ in these spaces, which can also be large.
const LOCAL_SPACES: Range<u8> = Space::Partials as u8..Space::Stale as u8 + 1;

/// Returns the copies and their counters, and advances `progress` or sets its failure.
pub(super) fn step(
    store: &impl OrderedStore,
    state: &StoredDatabase,
    progress: &mut Progress,
    bytes: u32,
) -> Result<Batch, StoreError> {
    progress.abandon_run();
    let snapshot = Uncached(store.snapshot());
    let mut step = Step::new(&snapshot, state, bytes);
    while !progress.is_copied {
        let local = vec![LOCAL_SPACES.start]..vec![LOCAL_SPACES.end];
        let skipped = progress
            .tail
            .clone()
            .or((progress.next < local.end).then_some(local));
        if !step.copy_until(progress, skipped.as_ref().map(|skipped| skipped.start.as_slice()))? {
            break;
        }
        match skipped {
            Some(skipped) => (progress.next, progress.tail) = (skipped.end, None),
            None => progress.is_copied = true,
        }
    }
    step.tallies.write_changes(store, store, &mut step.batch)?;
    Ok(step.batch)
}

fn limit(bytes: u32) -> usize {
    bytes.clamp(1, MAX_BYTES) as usize
}

/// Whether a bulk step with these copies takes no further key.
pub(super) fn is_full(copies: &Batch, bytes: u32) -> bool {
    copies.size() + RECORD_COST_BYTES as usize * copies.len() >= limit(bytes)
}

#[derive(Default)]
pub(super) struct Copies {
    pub(super) batch: Batch,
    pub(super) tallies: Tallies,
    /// Whether the cursor has reached the end.
    pub(super) is_last: bool,
}

/// Like [`step`], but the cursor stops at `end`, which must not be beyond the start of its tail.
pub(super) fn step_until(
    store: &impl OrderedStore,
    state: &StoredDatabase,
    progress: &mut Progress,
    bytes: u32,
    end: &[u8],
) -> Result<Copies, StoreError> {
    let snapshot = Uncached(store.snapshot());
    let mut step = Step::new(&snapshot, state, bytes);
    step.is_full = is_full;
    step.batch.reserve(0, limit(bytes) / 8 * 9);
    let is_last = step.copy_until(progress, Some(end))?;
    if is_last {
        end.clone_into(&mut progress.next);
    }
    Ok(Copies {
        batch: step.batch,
        tallies: step.tallies,
        is_last,
    })
}

struct Step<'a, S> {
    snapshot: &'a S,
    state: &'a StoredDatabase,
    inputs: Vec<Segment>,
    bytes: u32,
    is_full: fn(&Batch, u32) -> bool,
    batch: Batch,
    tallies: Tallies,
}

impl<'a, S: Snapshot> Step<'a, S> {
    fn new(snapshot: &'a S, state: &'a StoredDatabase, bytes: u32) -> Self {
        Self {
            snapshot,
            state,
            inputs: inputs(&state.segments),
            bytes,
            is_full: |copies, bytes| copies.size() >= limit(bytes),
            batch: Batch::default(),
            tallies: Tallies::default(),
        }
    }

    fn prefix(&self, segment: Segment) -> [u8; 6] {
        keys::segment_prefix(self.state.entry.id, segment)
    }

    /// Copies from the cursor on. Returns whether it has reached `end`, or the end of the inputs.
    fn copy_until(&mut self, progress: &mut Progress, end: Option<&[u8]>) -> Result<bool, StoreError> {
        let bases = self.inputs.iter().map(|input| self.prefix(*input).to_vec());
        let range_of = |base: &[u8]| KeyRange {
            start: [base, &progress.next].concat(),
            end: end
                .map(|end| [base, end].concat())
                .or_else(|| KeyRange::prefixed(base).end),
        };
        let mut scan = MergedScan::scan(self.snapshot, bases, range_of, Order::Ascending)?;
        // Several inputs can have the same key. `written` has the outputs that got the `last` one.
        let (mut key, mut last, mut written) = (Vec::new(), Vec::new(), HashSet::new());
        let mut copy = Vec::new();
        while let Some(base) = scan.base() {
            base.clone_into(&mut key);
            let (Some((relative, value)), Some(input)) =
                (scan.entry()?, self.state.segments.containing(&key))
            else {
                return Err(corrupt("segment", "a scanned record has disappeared"));
            };
            key.extend_from_slice(relative);
            let outputs = match destinations(self.state, input, &key, value) {
                Ok(outputs) => outputs,
                Err(reason) => {
                    progress.failure = Some(reason);
                    return Ok(false);
                }
            };
            if !outputs.is_empty() {
                if relative != last {
                    if (self.is_full)(&self.batch, self.bytes) {
                        return self.stop_at(progress, &key).map(|()| false);
                    }
                    relative.clone_into(&mut last);
                    written.clear();
                }
                progress.copied_bytes += (key.len() + value.len()) as u64;
                progress.copied_records += 1;
            }
            for output in outputs {
                if written.insert(*output) {
                    if let Some(pointer) = schema_records::pointer_of(&key) {
                        copy = schema_records::key(self.state.entry, *output, pointer);
                    } else {
                        self.prefix(*output).as_slice().clone_into(&mut copy);
                        copy.extend_from_slice(relative);
                    }
                    self.tallies.add_record(&copy, value);
                    self.batch.put(&copy, value);
                } else if !may_repeat(self.state, input, &key, value) {
                    let key = key.escape_ascii();
                    progress.failure = Some(format!("the record \"{key}\" exists in several segments"));
                    return Ok(false);
                }
            }
            scan.advance()?;
        }
        Ok(true)
    }

    /// Leaves the record with this full key to the next step.
    fn stop_at(&self, progress: &mut Progress, key: &[u8]) -> Result<(), StoreError> {
        progress.next = keys::relative(key).to_vec();
        if progress.tail.is_some() {
            return Ok(());
        }
        let (family, mut last) = (keys::relative(keys::family(key)), progress.next.clone());
        for input in &self.inputs {
            let range = KeyRange::prefixed(&[&self.prefix(*input), family].concat());
            if let Some((key, _)) = self.snapshot.scan(range, Order::Descending)?.entry() {
                last = last.max(keys::relative(key).to_vec());
            }
        }
        // Appending a zero byte gives the key's immediate successor.
        last.push(0);
        progress.tail = KeyRange::prefixed(family).end.map(|end| last..end);
        Ok(())
    }
}

/// Whether several inputs may have a record. Clients choose request ids, so different writes can have the same one.
fn may_repeat(state: &StoredDatabase, input: Segment, key: &[u8], value: &[u8]) -> bool {
    keys::is_in(key, &[Space::Requests]) || owner(state, &input.range(), key, value) == Some(Owner::All)
}

/// Keeps the copy from evicting the blocks that requests use.
struct Uncached<S>(S);

impl<S: Snapshot> Snapshot for Uncached<S> {
    type Cursor<'a>
        = S::Cursor<'a>
    where
        Self: 'a;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.0.get(key, read)
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<Self::Cursor<'_>, StoreError> {
        match order {
            Order::Ascending => self.0.scan_bulk(range),
            Order::Descending => self.0.scan(range, order),
        }
    }
}
