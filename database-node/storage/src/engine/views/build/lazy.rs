//! Builds a lazy view, whose entries are node-local.

use std::mem;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pliantdb_core::{DatabaseName, Error, Timestamp};

use super::{SegmentBuild, Turn};
use crate::engine::views::update::BATCH_BYTES;
use crate::engine::views::{ResolvedView, ViewRuntime, Views, store_result};
use crate::layout::location::{self, EntryLocation};
use crate::machine::{Pending, views};
use crate::store::OrderedStore;

/// What a build keeps between its turns.
pub(in crate::engine::views) struct LazyBuild {
    /// That of the segment map. A repack starts the build again.
    generation: u64,
    /// The timestamp of the first snapshot. It becomes the view's position, so an update maps all later changes again.
    since: Timestamp,
    segments: Vec<SegmentBuild>,
}

impl<S: OrderedStore> Views<'_, S> {
    /// Returns whether all documents are mapped.
    pub(super) fn continue_lazy_build(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
        turn: &Turn<'_>,
    ) -> Result<bool, Error> {
        let mut up_to = runtime.up_to.lock();
        // An earlier process has built it, or a query after another leader had finished.
        if store_result(self.lazy_position(view))?.is_some() {
            return Ok(true);
        }
        *up_to = self.across_repacks(view, |view| self.map_documents(name, view, runtime, turn))?;
        Ok(up_to.is_some())
    }

    /// Maps all documents at once, and returns the view's position. The caller holds the view's `up_to` lock.
    pub(in crate::engine::views) fn build_lazy_view(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
    ) -> Result<Timestamp, Error> {
        *runtime.lazy_build.lock() = None;
        let is_open = || !self.engine.progress.is_closed();
        let position = self.map_documents(name, view, runtime, &Turn::new(Duration::MAX, &is_open))?;
        position.ok_or(Error::Busy)
    }

    /// Returns the view's position, unless the turn ends first.
    fn map_documents(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
        turn: &Turn<'_>,
    ) -> Result<Option<Timestamp>, Error> {
        // The entries get no stale markers, so no partials may be computed from them before all are written.
        let guards = (runtime.partials.lock(), runtime.output_partials.lock());
        let map = &view.state.segments;
        // After an error, some entries may be ahead of the recorded progress. The build then starts again.
        let resumed = runtime.lazy_build.lock().take();
        let mut build = match resumed.filter(|build| build.generation == map.generation()) {
            Some(build) => build,
            None => self.start_lazy_build(name, view, runtime)?,
        };
        let new_batch = || Pending::new(self.engine.store.as_ref());
        let ((snapshot, _), mut pending) = (self.resolved_snapshot(view)?, new_batch());
        for progress in &mut build.segments {
            if progress.is_finished() || turn.is_over() {
                continue;
            }
            let mut documents = self.fail_if_corrupt(view, progress.remaining(&snapshot, view))?;
            while !turn.is_over() {
                let next = self.fail_if_corrupt(view, documents.next())?;
                progress.advance(next.as_ref().map(|document| &document.id));
                let Some(document) = next else { break };
                let (state, entries) = ((&view.state, map.extent()), view.entries_of(&document)?);
                views::replace(
                    &mut pending,
                    state,
                    &view.record,
                    &document.id,
                    false,
                    &entries,
                    None,
                )?;
                runtime.documents.fetch_add(1, Ordering::Relaxed);
                turn.count_document()?;
                if pending.size() > BATCH_BYTES {
                    self.write_pending(view, mem::replace(&mut pending, new_batch()))?;
                }
            }
        }
        drop(snapshot);
        if !build.segments.iter().all(SegmentBuild::is_finished) {
            self.write_pending(view, pending)?;
            *runtime.lazy_build.lock() = Some(build);
            return Ok(None);
        }
        view.put_position(&mut pending, build.since)?;
        self.write_pending(view, pending)?;
        drop(guards);
        self.rebuild_partials(view)?;
        Ok(Some(build.since))
    }

    /// Deletes the view's entries and its position.
    fn start_lazy_build(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
    ) -> Result<LazyBuild, Error> {
        tracing::info!(database = %name, view = %view.record.definition.name, "Building a view");
        runtime.reset_progress();
        let (map, mut pending) = (&view.state.segments, Pending::new(self.engine.store.as_ref()));
        location::position_keys(map, view.id).for_each(|key| pending.delete_unread(key));
        for range in EntryLocation::Local.ranges(map, view.id) {
            if map.filling().is_empty() {
                store_result(self.delete_range_if_present(&mut pending, range))?;
            } else {
                // A step can copy entries into the range before this batch is written.
                pending.delete_range(range);
            }
        }
        self.write_pending(view, pending)?;
        let (snapshot, since) = self.resolved_snapshot(view)?;
        let segments = map
            .iter()
            .map(|segment| SegmentBuild::new(&snapshot, view, segment));
        Ok(LazyBuild {
            generation: map.generation(),
            since,
            segments: self.fail_if_corrupt(view, segments.collect())?,
        })
    }
}
