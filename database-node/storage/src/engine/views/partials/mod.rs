//! Stored partial reduce results, so that reducing a million entries reads only a few hundred values.
//!
//! A view's entries in a segment are split into runs at entries whose hash ends in a number of zero bits: six for level 1,
//! which gives runs of 64 entries on average, twelve for level 2, and so on. The reduced value of every run at every
//! level is stored. The boundaries depend only on the entries, so adding or removing an entry changes one or two runs
//! per level. This is a skip list with hash-derived levels, as in Auvolat and Taïani, "Merkle Search Trees" (2019).
//!
//! Every change to an entry writes a stale marker in the same batch. A reader skips a run that contains a stale entry
//! and uses the runs below it, down to the entries themselves. Results are therefore always correct, and partials only
//! affect speed. Once there are many markers, the affected runs are recomputed and the markers that were seen are
//! removed. A segment that a snapshot or a repack has filled starts without partials, and gets all of them at once.

mod refresh;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use pliantdb_core::{Error, Order, Timestamp, ViewSchema};
use xxhash_rust::xxh3::xxh3_64;

use super::{ResolvedView, store_result};
use crate::layout::keys;
use crate::layout::records::{self, Partial};
use crate::layout::segment::Segment;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// Trailing zero bits that an entry's hash needs, per level, to start a run.
const BITS_PER_LEVEL: u32 = 6;
/// Runs of the top level have about 16 million entries.
const LEVELS: u8 = 4;
/// With more stale entries than this, readers ignore the partials. It bounds their memory.
const MAX_STALE: usize = 65_536;
/// Maximum number of values per call of the reduce function.
const REDUCE_BATCH: usize = 1024;

/// The highest level at which an entry starts a run, or 0 for none.
fn level_of(entry: &[u8]) -> u8 {
    u8::try_from(xxh3_64(entry).trailing_zeros() / BITS_PER_LEVEL).map_or(LEVELS, |level| level.min(LEVELS))
}

/// For each segment, the timestamp before which a view has no stale markers and will get none.
pub(super) type MarkedFrom = BTreeMap<Segment, Timestamp>;

/// A view's partials and entries in one segment, as of a snapshot.
pub(super) struct SegmentPartials<'s, S> {
    snapshot: &'s S,
    entries: Vec<u8>,
    partials: Vec<u8>,
    /// Entries that the partials do not include. Incomplete if there are more than [`MAX_STALE`].
    stale: BTreeSet<Vec<u8>>,
    /// The range of their stale markers.
    markers: KeyRange,
}

impl<'s, S: Snapshot> SegmentPartials<'s, S> {
    /// No marker is older than `marked_from`, which must have been read before the snapshot was taken.
    pub(super) fn open(
        snapshot: &'s S,
        view: &ResolvedView,
        segment: Segment,
        marked_from: Option<Timestamp>,
    ) -> Result<Self, StoreError> {
        let base = |space| keys::view(view.state.entry.id, segment, space, view.id, 0);
        let marked = base(Space::Stale);
        let mut stale = BTreeSet::new();
        let mut range = KeyRange::prefixed(&marked);
        range
            .start
            .extend_from_slice(&marked_from.unwrap_or(Timestamp::ZERO).bits().to_be_bytes());
        let mut cursor = snapshot.scan(range.clone(), Order::Ascending)?;
        while let Some((key, _)) = cursor.entry()
            && stale.len() <= MAX_STALE
        {
            stale.insert(key.get(marked.len() + 8..).unwrap_or_default().to_vec());
            cursor.advance()?;
        }
        Ok(Self {
            snapshot,
            entries: base(Space::Entries),
            partials: base(Space::Partials),
            stale,
            markers: range,
        })
    }

    /// Appends values whose reduction equals that of the entries in `start..end`.
    pub(super) fn values(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        to: &mut Vec<Vec<u8>>,
    ) -> Result<(), StoreError> {
        let mut position = start.to_vec();
        // Runs start at the very beginning, and at entries with a level above 0.
        let mut begins_run = start.is_empty();
        let is_within = |entry: &[u8]| end.is_none_or(|end| entry < end);
        loop {
            if begins_run && let Some(run) = self.run_at(&position, end)? {
                to.push(run.value);
                match run.end {
                    Some(next) if is_within(&next) => position = next,
                    _ => return Ok(()),
                }
                continue;
            }
            // Read single entries until one starts a run.
            let mut cursor = self.scan(&self.entries, &position, end)?;
            let mut is_first = true;
            loop {
                let Some((key, value)) = cursor.entry() else {
                    return Ok(());
                };
                let entry = key.get(self.entries.len()..).unwrap_or_default();
                // If the first entry is at `position`, its run has already been tried.
                if level_of(entry) > 0 && !(is_first && begins_run && entry == position) {
                    position = entry.to_vec();
                    begins_run = true;
                    break;
                }
                to.push(value.to_vec());
                is_first = false;
                cursor.advance()?;
            }
        }
    }

    /// The longest run that starts at `start`, ends no later than `end`, and has no stale entry.
    fn run_at(&self, start: &[u8], end: Option<&[u8]>) -> Result<Option<Partial>, StoreError> {
        if self.stale.len() > MAX_STALE {
            return Ok(None);
        }
        for level in (1..=LEVELS).rev() {
            let key = self.partial(level, start);
            let Some(run) = self.snapshot.get(&key, records::decode_partial)?.transpose()? else {
                continue;
            };
            let is_within = match (&run.end, end) {
                (_, None) => true,
                (None, Some(_)) => false,
                (Some(run_end), Some(end)) => run_end.as_slice() <= end,
            };
            let upper = run.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut stale = self.stale.range::<[u8], _>((Bound::Included(start), upper));
            if is_within && stale.next().is_none() {
                return Ok(Some(run));
            }
        }
        Ok(None)
    }

    fn partial(&self, level: u8, start: &[u8]) -> Vec<u8> {
        [self.partials.as_slice(), &[level], start].concat()
    }

    fn scan(&self, base: &[u8], start: &[u8], end: Option<&[u8]>) -> Result<S::Cursor<'s>, StoreError> {
        let mut range = KeyRange::prefixed(base);
        range.start.extend_from_slice(start);
        if let Some(end) = end {
            range.end = Some([base, end].concat());
        }
        self.snapshot.scan(range, Order::Ascending)
    }

    /// The key prefix of a level's inputs: the entries, or the runs of the level below.
    fn input_prefix(&self, level: u8) -> Vec<u8> {
        match level {
            1 => self.entries.clone(),
            _ => self.partial(level - 1, &[]),
        }
    }

    /// Finds the start of the run at `level` that contains or would contain `entry`. That can be `entry` only if
    /// `inclusive`.
    fn start_of_run(&self, level: u8, entry: &[u8], inclusive: bool) -> Result<Vec<u8>, StoreError> {
        let base = self.input_prefix(level);
        let mut range = KeyRange::prefixed(&base);
        // Appending a zero byte gives the entry's immediate successor.
        let end = if inclusive {
            [entry, &[0]].concat()
        } else {
            entry.to_vec()
        };
        range.end = Some([base.as_slice(), &end].concat());
        let mut cursor = self.snapshot.scan(range, Order::Descending)?;
        while let Some((key, _)) = cursor.entry() {
            let start = key.get(base.len()..).unwrap_or_default();
            if level_of(start) >= level {
                return Ok(start.to_vec());
            }
            cursor.advance()?;
        }
        Ok(Vec::new())
    }

    /// Recomputes a run from the level below. Returns `None` if the run is empty.
    fn compute_run(&self, level: u8, start: &[u8], reducer: &Reducer<'_>) -> Result<Option<Partial>, Error> {
        let base = self.input_prefix(level);
        let mut cursor = store_result(self.scan(&base, start, None))?;
        let (mut values, mut end) = (Vec::new(), None);
        while let Some((key, value)) = cursor.entry() {
            let entry = key.get(base.len()..).unwrap_or_default();
            if entry != start && level_of(entry) >= level {
                end = Some(entry.to_vec());
                break;
            }
            values.push(match level {
                1 => value.to_vec(),
                _ => store_result(records::decode_partial(value))?.value,
            });
            store_result(cursor.advance())?;
        }
        if values.is_empty() {
            Ok(None)
        } else {
            Ok(Some(Partial {
                end,
                value: reducer.reduce(values)?,
            }))
        }
    }
}

/// A view's reduce function.
pub(super) struct Reducer<'v> {
    view: &'v ResolvedView,
    schema: &'v ViewSchema,
}

impl<'v> Reducer<'v> {
    pub(super) fn new(view: &'v ResolvedView) -> Result<Self, Error> {
        let schema = view.schema()?;
        Ok(Self { view, schema })
    }

    /// Reduces any number of values to one.
    pub(super) fn reduce(&self, mut values: Vec<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let reduce = |values: &[Vec<u8>]| {
            let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
            let reduced = self
                .schema
                .reduce(&values)
                .unwrap_or_else(|| Err("it has no reduce".to_owned()));
            reduced.map_err(|reason| self.view.failed(reason))
        };
        while values.len() > REDUCE_BATCH {
            values = values
                .chunks(REDUCE_BATCH)
                .map(reduce)
                .collect::<Result<_, _>>()?;
        }
        reduce(&values)
    }
}
