//! Updates lazy views from the change log.

use std::collections::BTreeSet;

use pliantdb_core::{DatabaseName, Document, DocumentId, Error, Order, Timestamp, ViewEntry};

use super::{ResolvedView, ViewRuntime, Views, store_result};
use crate::layout::catalog::{StoredDatabase, ViewState};
use crate::layout::partitioner::Partitioner;
use crate::layout::{keys, location, records};
use crate::machine::{Pending, views};
use crate::reads::feed::Changes;
use crate::store::{Cursor, KeyRange, OrderedStore, PointReader, Snapshot, StoreError};

/// Number of documents processed between two resumable positions of an update.
const DOCUMENTS_PER_STEP: usize = 10_000;
/// Bytes written per batch.
pub(super) const BATCH_BYTES: usize = 1 << 20;

impl<S: OrderedStore> Views<'_, S> {
    /// Updates all lazy views of a database to include everything committed so far. Failures are only logged.
    pub(crate) fn update_lazy_views(&self, name: &DatabaseName, state: &StoredDatabase) {
        let views = self.known_views(state).into_iter();
        for view in views.filter(|view| view.is_ready() && view.is_lazy()) {
            let updated = self
                .update_lazy_view(name, &view)
                .and_then(|()| self.across_repacks(&view, |view| self.store_lazy_position(view)));
            if let Err(error) = updated {
                tracing::warn!(database = %name, view = %view.record.definition.name, %error, "failed to update a view");
            }
        }
    }

    /// Stores a lazy view's position, even if no change affected the view.
    fn store_lazy_position(&self, view: &ResolvedView) -> Result<(), Error> {
        let runtime = self.runtimes.get(view.state.entry.id, view.id);
        let up_to = runtime.up_to.lock();
        let mut pending = Pending::new(self.engine.store.as_ref());
        if let Some(up_to) = *up_to {
            view.put_position(&mut pending, up_to)?;
        }
        self.write_pending(view, pending)
    }

    /// Refreshes the partials of eager views, so that stale markers do not pile up when no reduce runs.
    pub(crate) fn refresh_eager_views(&self, state: &StoredDatabase) {
        let views = self.known_views(state).into_iter();
        for view in views.filter(|view| view.is_ready() && !view.is_lazy()) {
            let runtime = self.runtimes.get(view.state.entry.id, view.id);
            if let Err(error) = self.refresh_partials(&view, &runtime) {
                tracing::warn!(view = %view.record.definition.name, %error, "failed to refresh partial reduce results");
            }
        }
        self.refresh_outputs(state);
    }

    /// Updates a lazy view to include everything committed so far.
    pub(super) fn update_lazy_view(&self, name: &DatabaseName, view: &ResolvedView) -> Result<(), Error> {
        let runtime = self.runtimes.get(view.state.entry.id, view.id);
        if self.across_repacks(view, |view| self.catch_up(name, view, &runtime))? {
            self.refresh_partials(view, &runtime)?;
        }
        Ok(())
    }

    /// Returns whether the view was behind.
    fn catch_up(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
    ) -> Result<bool, Error> {
        let mut up_to = runtime.up_to.lock();
        if up_to.is_none() {
            *up_to = Some(match store_result(self.lazy_position(view))? {
                Some(up_to) => up_to,
                // It is new, or its build was interrupted.
                None => self.build_lazy_view(name, view, runtime)?,
            });
        }
        let target = self.engine.progress.applied();
        if up_to.is_some_and(|up_to| up_to >= target) {
            return Ok(false);
        }
        while let Some(since) = *up_to
            && since < target
        {
            match self.read_changes(view, since)? {
                Some(now) if now > since => *up_to = Some(now),
                // The position did not advance, so the replica was removed.
                Some(_) => return Err(Error::Closed),
                // The view was not queried for so long that the changes it needs were trimmed.
                None => *up_to = Some(self.build_lazy_view(name, view, runtime)?),
            }
        }
        Ok(true)
    }

    /// Reads a lazy view's stored position.
    pub(super) fn lazy_position(&self, view: &ResolvedView) -> Result<Option<Timestamp>, StoreError> {
        let snapshot = self.engine.store.snapshot();
        location::position(&snapshot, &view.state.at(&snapshot)?.segments, view.id)
    }

    /// Maps the documents changed after `since` and returns the new position. Returns `None` if the changes were
    /// trimmed.
    fn read_changes(&self, view: &ResolvedView, since: Timestamp) -> Result<Option<Timestamp>, Error> {
        let (snapshot, now) = self.resolved_snapshot(view)?;
        let metadata = store_result(self.engine.scope.metadata_at(&snapshot, view.state.entry))?;
        if since.bits().saturating_add(1) < metadata.changes_from.bits() {
            return Ok(None);
        }
        let mut changes = store_result(Changes::after(&snapshot, &view.state.segments, since))?;
        let mut changed = BTreeSet::new();
        let mut reached = now;
        while let Some(transaction) = store_result(changes.next())? {
            let of_collection = transaction
                .changes
                .into_iter()
                .filter(|change| change.collection == view.record.definition.collection);
            changed.extend(of_collection.map(|change| change.id));
            if changed.len() >= DOCUMENTS_PER_STEP {
                reached = transaction.timestamp.min(now);
                break;
            }
        }
        let mut pending = Pending::new(self.engine.store.as_ref());
        for id in changed {
            view.update(&snapshot, &mut pending, &id, now)?;
            if pending.size() > BATCH_BYTES {
                self.write_pending(
                    view,
                    std::mem::replace(&mut pending, Pending::new(self.engine.store.as_ref())),
                )?;
            }
        }
        // With no entries to write, skip storing the position. The next update can safely start from the old one.
        if pending.length() > 0 || reached != now {
            view.put_position(&mut pending, reached)?;
            self.write_pending(view, pending)?;
        }
        Ok(Some(reached))
    }

    /// Deletes a range only if it is not empty, because every cursor must check each RocksDB range tombstone.
    pub(super) fn delete_range_if_present(
        &self,
        pending: &mut Pending<'_, S>,
        range: KeyRange,
    ) -> Result<(), StoreError> {
        let snapshot = self.engine.store.snapshot();
        if snapshot.scan(range.clone(), Order::Ascending)?.entry().is_some() {
            pending.delete_range(range);
        }
        Ok(())
    }

    /// Fails with [`Error::Busy`] if the segments of `view` are outdated.
    pub(super) fn write_pending(&self, view: &ResolvedView, pending: Pending<'_, S>) -> Result<(), Error> {
        Ok(self
            .engine
            .write_local(pending.into_batch(), view.state.segments.generation())?)
    }
}

impl ResolvedView {
    fn is_ready(&self) -> bool {
        self.record.state == ViewState::Ready
    }

    pub(super) fn put_position(
        &self,
        pending: &mut Pending<'_, impl PointReader>,
        up_to: Timestamp,
    ) -> Result<(), Error> {
        let position = store_result(records::encode_lazy_view(up_to))?;
        for key in location::position_keys(&self.state.segments, self.id) {
            pending.put_unread(key, &position);
        }
        Ok(())
    }

    /// Replaces a document's entries in a lazy view with those as of a snapshot.
    pub(super) fn update(
        &self,
        snapshot: &impl Snapshot,
        pending: &mut Pending<'_, impl PointReader>,
        id: &DocumentId,
        now: Timestamp,
    ) -> Result<(), Error> {
        let (map, current) = (
            &self.state.segments,
            self.state.slot_of(&self.record.definition.collection, id),
        );
        let segments = |subslot| Some((map.get(subslot)?, map.filling_of(subslot)));
        let mut replace = |segments, entries: &[ViewEntry]| {
            views::replace_in(
                pending,
                (map, segments),
                &self.record,
                id,
                true,
                entries,
                Some(now),
            )
        };
        // If `shardBy` has changed since the view's position, the old entries are under the other shard key.
        for shard_key in [id.as_str(), pliantdb_query::id_prefix(id.as_str())] {
            let subslot = self.state.entry.slots.subslot_of(shard_key.as_bytes());
            if subslot != current
                && let Some((input, output)) = segments(subslot)
            {
                let local = |segment| self.location().of(map, segment);
                if map.get(current).map(local) != Some(local(input)) {
                    replace((input, None), &[])?;
                }
                if let Some(output) = output.filter(|output| Some(*output) != map.filling_of(current)) {
                    replace((output, None), &[])?;
                }
            }
        }
        if let Some(segments) = segments(current) {
            replace(segments, &self.map(snapshot, id)?)?;
        }
        Ok(())
    }

    /// Returns a document's entries as of a snapshot, or none if it does not exist.
    fn map(&self, snapshot: &impl Snapshot, id: &DocumentId) -> Result<Vec<ViewEntry>, Error> {
        let key = keys::document(&self.state, &self.record.definition.collection, id);
        let found = store_result(
            snapshot
                .get(&key, records::decode_document)
                .and_then(Option::transpose),
        )?;
        match found {
            Some((revision, body)) => {
                let id = id.clone();
                self.entries_of(&Document { id, revision, body })
            }
            None => Ok(Vec::new()),
        }
    }

    /// Runs the map function on a document.
    pub(super) fn entries_of(&self, document: &Document) -> Result<Vec<ViewEntry>, Error> {
        if let Some(schema) = &self.declared {
            let view = &self.record.definition;
            let entries = || schema.entries(&view.collection, document.into(), [&view.name].into_iter());
            return match pliantdb_query::meter::limited(entries) {
                Ok(mut entries) => Ok(entries.pop().unwrap_or_default()),
                Err(error) => Err(self.failed(format_args!("document {:?}: {error}", document.id))),
            };
        }
        let schema = self.schema()?;
        let collection = self.schematic.collection(&self.record.definition.collection);
        let typed = match collection {
            Some(collection) => collection.read(document)?,
            None => return Err(self.failed("its collection is not in the schema")),
        };
        schema
            .map(&typed)
            .map_err(|reason| self.failed(format_args!("document {:?}: {reason}", document.id)))
    }
}

impl ViewRuntime {
    /// Resets the build progress.
    pub(super) fn reset_progress(&self) {
        self.documents.store(0, std::sync::atomic::Ordering::Relaxed);
    }
}
