//! Reports the state and the build progress of a view.

use std::sync::atomic::Ordering;

use pliantdb_core::{CollectionName, DatabaseName, Error, ViewName, ViewStatus};

use super::{ViewRuntime, Views, store_result};
use crate::layout::catalog::{StoredDatabase, ViewRecord, ViewState};
use crate::layout::{checkpoints, counts, keys};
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
            ViewState::Building => {
                let (documents, total) = store_result(self.build_progress(&state, record, &runtime))?;
                let slots = state.segments.extent().slot_count();
                ViewStatus::Building {
                    documents,
                    // A segment interleaves its slots, so this is the processed share of the documents.
                    slots_done: if runtime.is_built.load(Ordering::Acquire) {
                        slots
                    } else {
                        (documents.min(total) * u64::from(slots) / total.max(1)) as u16
                    },
                    slots,
                    serves_previous: record.previous.is_some(),
                }
            }
        })
    }

    /// The numbers of processed documents and of all documents. Only the leader knows more than the last checkpoints.
    fn build_progress(
        &self,
        state: &StoredDatabase,
        view: &ViewRecord,
        runtime: &ViewRuntime,
    ) -> Result<(u64, u64), StoreError> {
        let (snapshot, database) = (self.engine.store.snapshot(), state.entry.id);
        let (mut done, mut total) = (0, 0);
        for segment in state.at(&snapshot)?.segments.iter() {
            let collection = keys::collection(database, segment, &view.definition.collection, 0);
            total += counts::read(&snapshot, &collection)?.map_or(0, |tally| tally.documents.unsigned_abs());
            done += checkpoints::read(&snapshot, database, segment, view.id)?
                .map_or(0, |stored| stored.documents);
        }
        Ok((done.max(runtime.documents.load(Ordering::Relaxed)), total))
    }
}
