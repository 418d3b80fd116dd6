//! Decides whether a write waits for the build of a unique view.
//!
//! During the build, a write is checked only against the documents that are indexed already. If it duplicates the key of another
//! one, it commits, and the build fails when it reaches that document. Refusing the write is better, so it waits if the build is short.

use std::time::{Duration, Instant};

use pliantdb_core::{DocumentAction, DocumentChange, Error, Operation, Rejection, ViewPolicy};

use crate::engine::views::{Views, store_result};
use crate::layout::catalog::{StoredDatabase, ViewRecord, ViewState};
use crate::layout::counts::{self, Tally};
use crate::layout::keys;
use crate::machine::transactions::coordination::changes;
use crate::store::{OrderedStore, StoreError};

/// A build is short if this shard's part of the collection is no larger than this.
pub(super) const SHORT_BUILD: Tally = Tally {
    documents: 2000,
    bytes: 4 << 20,
};
/// Writes continue after this time even so, because the build may be waiting for a larger shard.
const MAX_WAIT: Duration = Duration::from_secs(5);

impl<S: OrderedStore> Views<'_, S> {
    /// Fails with [`Rejection::ViewBuilding`] if the write must wait.
    pub(crate) fn check_short_builds(&self, state: &StoredDatabase, write: &Operation) -> Result<(), Error> {
        for view in &state.metadata.views {
            if view.state != ViewState::Building
                || view.definition.policy != ViewPolicy::Unique
                || !changes(write).iter().any(|change| has_keys(change, view))
            {
                continue;
            }
            let runtime = self.runtimes.get(state.entry.id, view.id);
            let deadline = if let Some(deadline) = runtime.writes_wait_until.get() {
                *deadline
            } else {
                let is_short = store_result(self.is_short_build(state, view))?;
                let wait = if is_short { MAX_WAIT } else { Duration::ZERO };
                *runtime.writes_wait_until.get_or_init(|| Instant::now() + wait)
            };
            // A replacement must not suspend the constraint of its predecessor.
            if view.previous.is_some() || Instant::now() < deadline {
                let (collection, view) = (view.definition.collection.clone(), view.definition.name.clone());
                return Err(Rejection::ViewBuilding { collection, view }.into());
            }
        }
        Ok(())
    }

    fn is_short_build(&self, state: &StoredDatabase, view: &ViewRecord) -> Result<bool, StoreError> {
        let (snapshot, mut total) = (self.engine.store.snapshot(), Tally::default());
        for segment in state.at(&snapshot)?.segments.iter() {
            let collection = keys::collection(state.entry.id, segment, &view.definition.collection, 0);
            total += counts::read(&snapshot, &collection)?.unwrap_or_default();
        }
        Ok(total.documents <= SHORT_BUILD.documents && total.bytes <= SHORT_BUILD.bytes)
    }
}

fn has_keys(change: &DocumentChange, view: &ViewRecord) -> bool {
    let (DocumentAction::Put { emitted, .. } | DocumentAction::Create { emitted, .. }) = &change.action
    else {
        return false;
    };
    emitted
        .iter()
        .any(|emitted| emitted.view == view.id && !emitted.entries.is_empty())
}
