//! Views as of a snapshot. A lazy view's pending updates are computed in memory, as an overlay on the snapshot.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    CollectionName, Error, Freshness, Query, Request, Response, Schematic, Timestamp, ViewId, ViewName,
    ViewStatus,
};

use super::partials::{MarkedFrom, Reducer};
use super::{ResolvedView, query, store_result};
use crate::layout::catalog::{StoredDatabase, ViewRecord, ViewState};
use crate::layout::location;
use crate::machine::Pending;
use crate::reads::feed::Changes;
use crate::store::{Overlaid, Overlay, Snapshot, SnapshotReader};

/// Maximum number of documents mapped in memory.
const MAX_DOCUMENTS: usize = 100_000;
/// Maximum size in bytes of the resulting entries.
const MAX_BYTES: usize = 64 << 20;

/// The views of a database as of a snapshot.
pub(crate) struct ViewsAt {
    state: StoredDatabase,
    schematic: Arc<Schematic>,
    /// The timestamp of the last command in the snapshot.
    applied: Timestamp,
    /// The pending updates of lazy views, computed on first use.
    overlays: Mutex<HashMap<ViewId, Arc<Overlay>>>,
}

impl ViewsAt {
    pub(crate) fn new(state: StoredDatabase, schematic: Arc<Schematic>, applied: Timestamp) -> Self {
        Self {
            state,
            schematic,
            applied,
            overlays: Mutex::default(),
        }
    }

    /// Serves a view read. Returns `None` for any other request. `on_row` receives the cursor of each row.
    pub(crate) fn handle_read(
        &self,
        snapshot: &impl Snapshot,
        request: &Request,
        on_row: impl FnMut(&[u8]),
    ) -> Result<Option<Response>, Error> {
        let query = match request {
            Request::Query { query, .. } | Request::Reduce(query) | Request::ReduceGrouped(query) => query,
            Request::ViewStatus { collection, view } => {
                return self.status(collection, view).map(Response::ViewStatus).map(Some);
            }
            _ => return Ok(None),
        };
        let view = self.view(query)?;
        if !matches!(request, Request::Query { .. }) {
            query::check_reducible(&view, query)?;
        }
        let overlay = if view.is_lazy() && query.freshness != Freshness::Stale {
            self.overlay(snapshot, &view)?
        } else {
            Arc::default()
        };
        let snapshot = Overlaid {
            base: snapshot,
            overlay: &overlay,
        };
        let marked_from = MarkedFrom::default();
        Ok(Some(match request {
            Request::Reduce(_) => {
                Response::Groups(vec![query::reduce_at(&snapshot, &view, &marked_from, query)?])
            }
            Request::ReduceGrouped(_) => {
                Response::Groups(query::reduce_grouped_at(&snapshot, &view, &marked_from, query)?)
            }
            _ => {
                let with_documents = matches!(
                    request,
                    Request::Query {
                        with_documents: true,
                        ..
                    }
                );
                Response::Rows(query::rows(
                    &snapshot,
                    &view,
                    query,
                    with_documents,
                    query::MAX_RESPONSE_BYTES,
                    on_row,
                )?)
            }
        }))
    }

    /// Reduces values that were already reduced.
    pub(crate) fn reduce(&self, query: &Query, values: Vec<Vec<u8>>) -> Result<Vec<u8>, Error> {
        Reducer::new(&self.view(query)?)?.reduce(values)
    }

    fn record(&self, collection: &CollectionName, view: &ViewName) -> Result<&ViewRecord, Error> {
        let record = self.state.metadata.view(collection, view);
        record.ok_or_else(|| Error::UnknownView {
            collection: collection.clone(),
            view: view.clone(),
        })
    }

    fn view(&self, query: &Query) -> Result<ResolvedView, Error> {
        let record = self.record(&query.collection, &query.view)?;
        let mut view = ResolvedView::current(&self.state, record, &self.schematic);
        match (&record.state, record.previous) {
            (ViewState::Ready, _) => {}
            (ViewState::Failed(reason), _) => return Err(view.failed(reason)),
            (ViewState::Building, previous) if query.freshness == Freshness::Stale => {
                view.id = previous.unwrap_or(record.id);
            }
            (ViewState::Building, _) => {
                return Err(view.failed(
                    "it was being built when the snapshot was taken; take another snapshot once it is built, \
                     or accept stale results (Freshness::Stale)",
                ));
            }
        }
        Ok(view)
    }

    /// Computes the updates that a lazy view had not yet applied when the snapshot was taken.
    fn overlay(&self, snapshot: &impl Snapshot, view: &ResolvedView) -> Result<Arc<Overlay>, Error> {
        // Hold the lock, so that the overlay is computed only once.
        let mut overlays = self.overlays.lock();
        if let Some(overlay) = overlays.get(&view.id) {
            return Ok(Arc::clone(overlay));
        }
        // Without a position, the local segments have no valid entries yet.
        let since = store_result(location::position(snapshot, &view.state.segments, view.id))?
            .unwrap_or(Timestamp::ZERO);
        if since.bits().saturating_add(1) < self.state.metadata.changes_from.bits() {
            return Err(view.failed(
                "the changes that it had not processed when the snapshot was taken are no longer kept; query \
                 the view, then take another snapshot",
            ));
        }
        let too_many = || {
            view.failed(format_args!(
                "when the snapshot was taken, it was more than {MAX_DOCUMENTS} documents or {MAX_BYTES} bytes of \
                 entries behind; query the view, then take another snapshot"
            ))
        };
        let mut changes = store_result(Changes::after(snapshot, &view.state.segments, since))?;
        let mut changed = BTreeSet::new();
        while let Some(transaction) = store_result(changes.next())? {
            let of_collection = transaction
                .changes
                .into_iter()
                .filter(|change| change.collection == view.record.definition.collection);
            changed.extend(of_collection.map(|change| change.id));
            if changed.len() > MAX_DOCUMENTS {
                return Err(too_many());
            }
        }
        let reader = SnapshotReader(snapshot);
        let mut pending = Pending::new(&reader);
        for id in changed {
            view.update(snapshot, &mut pending, &id, self.applied)?;
            if pending.size() > MAX_BYTES {
                return Err(too_many());
            }
        }
        let overlay = Arc::new(Overlay::from_batch(&pending.into_batch()));
        overlays.insert(view.id, Arc::clone(&overlay));
        Ok(overlay)
    }

    fn status(&self, collection: &CollectionName, view: &ViewName) -> Result<ViewStatus, Error> {
        let record = self.record(collection, view)?;
        Ok(match &record.state {
            ViewState::Ready => ViewStatus::Ready,
            ViewState::Failed(reason) => ViewStatus::Failed(reason.clone()),
            ViewState::Building => ViewStatus::Building {
                documents: 0,
                slots_done: 0,
                slots: self.state.segments.extent().slot_count(),
                serves_previous: record.previous.is_some(),
            },
        })
    }
}
