//! Reports the state and the build progress of a view.

use std::sync::atomic::Ordering;

use pliantdb_core::{CollectionName, DatabaseName, Error, ViewName, ViewStatus};

use super::{ViewRuntime, Views, store_result};
use crate::layout::catalog::{StoredDatabase, ViewState};
use crate::layout::{counts, keys};
use crate::store::{OrderedStore, StoreError};

impl<S: OrderedStore> Views<'_, S> {
    pub(crate) fn view_status(
        &self,
        name: &DatabaseName,
        collection: &CollectionName,
        view: &ViewName,
    ) -> Result<ViewStatus, Error> {
        let state = self.engine.state(name)?;
        let record = state
            .metadata
            .view(collection, view)
            .ok_or_else(|| Error::UnknownView {
                collection: collection.clone(),
                view: view.clone(),
            })?;
        let runtime = self.runtimes.get(state.entry.id, record.id);
        Ok(match &record.state {
            ViewState::Ready => ViewStatus::Ready,
            ViewState::Failed(reason) => ViewStatus::Failed(reason.clone()),
            ViewState::Building => ViewStatus::Building {
                documents: runtime.documents.load(Ordering::Relaxed),
                slots_done: store_result(self.slots_done(&state, collection, &runtime))?,
                slots: self.engine.scope.extent(state.entry).slot_count(),
                serves_previous: record.previous.is_some(),
            },
        })
    }

    /// Expresses a build's progress in slots. A segment interleaves them, so this is the processed share of the documents.
    fn slots_done(
        &self,
        state: &StoredDatabase,
        collection: &CollectionName,
        runtime: &ViewRuntime,
    ) -> Result<u16, StoreError> {
        let slots = state.segments.extent().slot_count();
        if runtime.is_built.load(Ordering::Acquire) {
            return Ok(slots);
        }
        let (snapshot, mut total) = (self.engine.store.snapshot(), 0);
        for segment in state.at(&snapshot)?.segments.iter() {
            let tally = counts::read(
                &snapshot,
                &keys::collection(state.entry.id, segment, collection, 0),
            )?;
            total += tally.map_or(0, |tally| tally.documents.unsigned_abs());
        }
        let done = runtime.documents.load(Ordering::Relaxed).min(total);
        Ok((done * u64::from(slots) / total.max(1)) as u16)
    }
}
