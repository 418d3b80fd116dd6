//! Rewrites the segments of a shard, or of a standalone database, so that they have given boundaries.
//!
//! ```text
//!                    ┌─ Step ─┐
//!                    ▼        │
//! idle ── Begin ──► copying ──┴── last Step ──► copied ── Commit ──► idle, with the outputs active
//!  ▲                   │                          │
//!  └───────────────────┴── Abort, or a failure ───┘
//! ```
//!
//! The inputs serve all requests until the commit. The outputs always hold exactly those records of the inputs that the
//! [`Progress`] covers: a step extends that set, and the mirror repeats every later change within it. Each operation is
//! deterministic, and is a store batch of its own.
//!
//! - `operation`: the log entries, and the status for their driver
//! - `transition`: the effect of each operation
//! - `progress`, `step`: the cursor, and the copy that advances it
//! - `run`, `output_tables`: the same copy through table files
//! - `read_ahead`: keeps its reads off the apply thread
//! - `mirror`: repeats writes in the outputs
//! - `lazy_views`: carries their entries over
//! - `owner`: the outputs that a record belongs to

mod lazy_views;
mod mirror;
mod operation;
mod output_tables;
mod owner;
mod progress;
mod read_ahead;
mod run;
mod step;
mod transition;

pub(crate) use mirror::mirror;
pub use operation::{RECORD_COST_BYTES, RepackOperation, RepackProgress, STEP_BYTES, SegmentStatus};
pub(crate) use output_tables::remove_output_tables;
pub(crate) use owner::{Owner, owner};
pub(crate) use progress::Progress;
pub(crate) use run::{RunWriter, stray_tables};
pub(crate) use transition::Transition;

use std::ops::Range;

use pliantdb_core::Subslot;

use crate::layout::keys;
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::store::{Batch, Change};

/// The outputs that have any of these subslots.
fn outputs_in<'m>(segments: &'m SegmentMap, range: &Range<Subslot>) -> &'m [Segment] {
    let outputs = segments.filling();
    let first = outputs.partition_point(|output| output.range().end <= range.start);
    let end = outputs.partition_point(|output| output.range().start < range.end);
    outputs.get(first..end).unwrap_or_default()
}

fn is_input(segments: &SegmentMap, segment: Segment) -> bool {
    !outputs_in(segments, &segment.range()).is_empty()
}

/// The relative keys within `range` that a batch changes in the inputs. `None` if a range deletion overlaps it.
fn changed_keys<'b>(
    segments: &SegmentMap,
    batch: &'b Batch,
    range: &Range<Vec<u8>>,
) -> Option<Vec<&'b [u8]>> {
    let (start, end, mut changed) = (range.start.as_slice(), range.end.as_slice(), Vec::new());
    for change in batch.changes() {
        if !segments
            .containing(change.key())
            .is_some_and(|segment| is_input(segments, segment))
        {
            continue;
        }
        let key = keys::relative(change.key());
        if let Change::DeleteRange(_, until) = change {
            if key < end && until.is_none_or(|until| start < keys::relative(until)) {
                return None;
            }
        } else if (start..end).contains(&key) {
            changed.push(key);
        }
    }
    Some(changed)
}

/// The active segments that the running repack replaces.
fn inputs(segments: &SegmentMap) -> Vec<Segment> {
    segments
        .iter()
        .filter(|segment| is_input(segments, *segment))
        .collect()
}

/// The segments that are active after the commit, in order.
fn committed(segments: &SegmentMap) -> Vec<Segment> {
    let kept = segments.iter().filter(|segment| !is_input(segments, *segment));
    let mut all: Vec<_> = kept.chain(segments.filling().iter().copied()).collect();
    all.sort_unstable();
    all
}

fn boundaries(segments: &[Segment]) -> Vec<Subslot> {
    let starts = segments.iter().map(|segment| segment.range().start);
    starts
        .chain(segments.last().map(|last| last.range().end))
        .collect()
}
