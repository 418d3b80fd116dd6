//! Computes partials: all of a segment's, or the runs that have stale entries.

use std::collections::BTreeSet;

use pliantdb_core::{Error, Order, Timestamp};

use super::{LEVELS, MAX_STALE, MarkedFrom, Reducer, SegmentPartials, level_of};
use crate::engine::views::update::BATCH_BYTES;
use crate::engine::views::{ResolvedView, ViewRuntime, Views, store_result};
use crate::layout::catalog::{StoredDatabase, ViewState};
use crate::layout::records::{self, Partial};
use crate::layout::segment::Segment;
use crate::machine::Pending;
use crate::machine::repack::Progress;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, OrderedStore, Snapshot, SnapshotReader, StoreError};

/// With more stale entries than this in a segment, their runs are recomputed.
const REFRESH_THRESHOLD: usize = 64;
/// With more than this in an original segment, a full rebuild is faster. Other segments hold more entries.
const REBUILD_THRESHOLD: usize = 4096;

impl<S: OrderedStore> Views<'_, S> {
    /// Rebuilds the partials of all segments from scratch.
    pub(in crate::engine::views) fn rebuild_partials(&self, view: &ResolvedView) -> Result<(), Error> {
        if view.record.definition.reduces {
            let runtime = self.runtimes.get(view.state.entry.id, view.id);
            // Otherwise a concurrent refresh could overwrite them with older values.
            let _guard = runtime.partials.lock();
            let reducer = Reducer::new(view)?;
            self.across_repacks(view, |view| {
                let mut segments = view.location().active(&view.state.segments);
                segments.try_for_each(|segment| self.rebuild_segment_partials(view, &reducer, segment, None))
            })?;
        }
        Ok(())
    }

    /// The earliest timestamps at which a view may have stale markers.
    pub(in crate::engine::views) fn marked_from(&self, view: &ResolvedView) -> MarkedFrom {
        let runtime = self.runtimes.get(view.state.entry.id, view.id);
        runtime.partials.lock().clone()
    }

    /// Recomputes the runs with stale entries, in segments that have many. `view` must be the current version.
    pub(in crate::engine::views) fn refresh_partials(
        &self,
        view: &ResolvedView,
        runtime: &ViewRuntime,
    ) -> Result<(), Error> {
        if !view.record.definition.reduces {
            return Ok(());
        }
        let complete = self.marked_up_to(view, runtime);
        self.across_repacks(view, |view| {
            let mut marked_from = runtime.partials.lock();
            for segment in view.location().active(&view.state.segments) {
                // Other views also get markers while an intent holds `complete` back.
                let is_unchanged =
                    view.is_lazy() && complete.is_some() && marked_from.get(&segment).copied() > complete;
                if !is_unchanged {
                    self.refresh_segment(view, segment, &mut marked_from, complete)?;
                }
            }
            Ok(())
        })
    }

    /// All markers up to this timestamp exist. New ones come from later commits or later lazy view updates.
    fn marked_up_to(&self, view: &ResolvedView, runtime: &ViewRuntime) -> Option<Timestamp> {
        if view.is_lazy() {
            *runtime.up_to.lock()
        } else {
            Some(self.engine.progress.applied())
        }
    }

    /// Maintains the partials of a running repack's outputs, so that reduces stay fast after its commit.
    pub(crate) fn refresh_outputs(&self, state: &StoredDatabase) {
        let Some(first) = state.segments.filling().first() else {
            return;
        };
        for view in self
            .known_views(state)
            .iter()
            .filter(|view| view.record.definition.reduces)
            // The build of a lazy view writes no markers.
            .filter(|view| !view.is_lazy() || view.record.state != ViewState::Building)
        {
            if let Err(error) = self.refresh_outputs_of(view, *first) {
                tracing::debug!(view = %view.record.definition.name, %error, "Computing partial reduce results for a repack failed; retrying later");
            }
        }
    }

    fn refresh_outputs_of(&self, view: &ResolvedView, first: Segment) -> Result<(), Error> {
        let runtime = self.runtimes.get(view.state.entry.id, view.id);
        let complete = self.marked_up_to(view, &runtime);
        let (mut marked_from, snapshot) = (runtime.output_partials.lock(), self.engine.store.snapshot());
        let progress = store_result(Progress::read(
            &SnapshotReader(&snapshot),
            view.state.entry.id,
            first,
        ))?;
        // Steps write no markers, so the outputs get partials only after their last entry is copied.
        let next_space = if view.is_lazy() {
            Space::Changes
        } else {
            Space::Emitted
        };
        for output in view.location().filling(&view.state.segments) {
            if progress.covers(&[next_space as u8]) {
                self.refresh_segment(view, output, &mut marked_from, complete)?;
            } else {
                self.remove_markers(
                    view,
                    &store_result(SegmentPartials::open(&snapshot, view, output, None))?,
                )?;
            }
        }
        Ok(())
    }

    fn refresh_segment(
        &self,
        view: &ResolvedView,
        segment: Segment,
        marked_from: &mut MarkedFrom,
        complete: Option<Timestamp>,
    ) -> Result<(), Error> {
        let (reducer, from, snapshot) = (
            Reducer::new(view)?,
            marked_from.get(&segment).copied(),
            self.engine.store.snapshot(),
        );
        let partials = store_result(SegmentPartials::open(&snapshot, view, segment, from))?;
        let rebuild_threshold = if view.is_lazy() || segment.is_packed() {
            MAX_STALE
        } else {
            REBUILD_THRESHOLD
        };
        // A run is computed from the runs below it, so refreshing only some would leave out the other entries.
        if partials.stale.len() > rebuild_threshold || store_result(partials.are_missing())? {
            drop(partials);
            self.rebuild_segment_partials(view, &reducer, segment, from)?;
        } else if partials.stale.len() > REFRESH_THRESHOLD {
            for level in 1..=LEVELS {
                self.refresh_level(view, &reducer, segment, level, &partials.stale, from)?;
            }
            self.remove_markers(view, &partials)?;
        } else if !partials.stale.is_empty() {
            return Ok(());
        }
        if let Some(complete) = complete {
            marked_from.insert(segment, Timestamp::from_bits(complete.bits() + 1));
        }
        Ok(())
    }

    /// Recomputes the runs of one level that have stale entries. The level below must already be refreshed.
    fn refresh_level(
        &self,
        view: &ResolvedView,
        reducer: &Reducer<'_>,
        segment: Segment,
        level: u8,
        stale: &BTreeSet<Vec<u8>>,
        marked_from: Option<Timestamp>,
    ) -> Result<(), Error> {
        let snapshot = self.engine.store.snapshot();
        let segment_partials = store_result(SegmentPartials::open(&snapshot, view, segment, marked_from))?;
        let mut starts = BTreeSet::new();
        for entry in stale {
            starts.insert(store_result(segment_partials.start_of_run(level, entry, true))?);
            if level_of(entry) >= level {
                // The entry starts or stops splitting the preceding run, and its own run may be gone.
                starts.insert(store_result(segment_partials.start_of_run(level, entry, false))?);
                starts.insert(entry.clone());
            }
        }
        let mut pending = Pending::new(self.engine.store.as_ref());
        for start in starts {
            let exists = start.is_empty() || store_result(segment_partials.can_start_run(level, &start))?;
            let run = if exists {
                segment_partials.compute_run(level, &start, reducer)?
            } else {
                None
            };
            let key = segment_partials.partial(level, &start);
            match run {
                Some(run) => pending.put_unread(key, store_result(records::encode_partial(&run))?),
                None => pending.delete_unread(key),
            }
        }
        self.write_pending(view, pending)
    }

    fn rebuild_segment_partials(
        &self,
        view: &ResolvedView,
        reducer: &Reducer<'_>,
        segment: Segment,
        marked_from: Option<Timestamp>,
    ) -> Result<(), Error> {
        let snapshot = self.engine.store.snapshot();
        let segment_partials = store_result(SegmentPartials::open(&snapshot, view, segment, marked_from))?;
        let mut pending = Pending::new(self.engine.store.as_ref());
        store_result(
            self.delete_range_if_present(&mut pending, KeyRange::prefixed(&segment_partials.partials)),
        )?;
        // The open run at each level: its start and its values.
        let mut open: Vec<(Vec<u8>, Vec<Vec<u8>>)> = vec![(Vec::new(), Vec::new()); usize::from(LEVELS)];
        let mut cursor = store_result(segment_partials.scan(&segment_partials.entries, &[], None))?;
        loop {
            let entry = cursor.entry().map(|(key, value)| {
                (
                    key.get(segment_partials.entries.len()..).unwrap_or_default(),
                    value,
                )
            });
            let ended = entry.map_or(LEVELS, |(entry, _)| level_of(entry));
            for level in 1..=ended {
                let Some((start, values)) = open.get_mut(usize::from(level) - 1) else {
                    break;
                };
                let start = std::mem::replace(start, entry.map_or(Vec::new(), |(entry, _)| entry.to_vec()));
                let values = std::mem::take(values);
                if values.is_empty() {
                    continue;
                }
                let value = reducer.reduce(values)?;
                if let Some((_, above)) = open.get_mut(usize::from(level)) {
                    above.push(value.clone());
                }
                let end = entry.map(|(entry, _)| entry.to_vec());
                let run = store_result(records::encode_partial(&Partial { end, value }))?;
                pending.put_unread(segment_partials.partial(level, &start), run);
            }
            let Some((_, value)) = entry else { break };
            if let Some((_, values)) = open.first_mut() {
                values.push(value.to_vec());
            }
            store_result(cursor.advance())?;
        }
        drop(cursor);
        self.write_pending(view, pending)?;
        self.remove_markers(view, &segment_partials)
    }

    /// Removes the markers that are in the snapshot of `seen`.
    fn remove_markers(
        &self,
        view: &ResolvedView,
        seen: &SegmentPartials<'_, impl Snapshot>,
    ) -> Result<(), Error> {
        let mut pending = Pending::new(self.engine.store.as_ref());
        let mut markers = store_result(seen.snapshot.scan(seen.markers.clone(), Order::Ascending))?;
        while let Some((marker, _)) = markers.entry() {
            pending.delete_unread(marker);
            if pending.size() > BATCH_BYTES {
                self.write_pending(
                    view,
                    std::mem::replace(&mut pending, Pending::new(self.engine.store.as_ref())),
                )?;
            }
            store_result(markers.advance())?;
        }
        self.write_pending(view, pending)
    }
}

impl<S: Snapshot> SegmentPartials<'_, S> {
    /// Whether the segment has entries, but no run at the top level.
    fn are_missing(&self) -> Result<bool, StoreError> {
        let is_empty = |base: &[u8]| self.scan(base, &[], None).map(|cursor| cursor.entry().is_none());
        let first = self.partial(LEVELS, &[]);
        Ok(self.snapshot.get(&first, |_| ())?.is_none() && is_empty(&first)? && !is_empty(&self.entries)?)
    }

    /// Whether the level below has a record at `start`, so that a run at `level` can start there.
    fn can_start_run(&self, level: u8, start: &[u8]) -> Result<bool, StoreError> {
        let key = [self.input_prefix(level).as_slice(), start].concat();
        Ok(self.snapshot.get(&key, |_| ())?.is_some())
    }
}
