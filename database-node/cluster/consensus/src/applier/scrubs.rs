//! The applier's part in a scrub.

use std::sync::Arc;

use pliantdb_core::GroupId;
use pliantdb_core::sync::Mutex;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::{ScrubSlice, record_unreadable};
use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use super::{Applier, Started, TaskResult};

/// A step of a replica's check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScrubTask {
    /// Takes a snapshot at the applied position.
    Begin,
    /// Reads about this many more bytes.
    Read(usize),
    End,
    /// Records the replica as damaged, for this reason.
    Condemn(String),
}

impl<S: OrderedStore> Applier<S> {
    pub(super) fn scrub(&mut self, group: GroupId, check: u64, task: ScrubTask) -> Started<S> {
        let result = move |slice| Some(TaskResult::Scrubbed { group, check, slice });
        Started::Finished(match task {
            ScrubTask::Begin => result(match self.states.get(&group) {
                Some(state) => {
                    self.scrubs
                        .insert((group, check), Arc::new(Mutex::new(state.scrub())));
                    Ok(ScrubSlice::default())
                }
                None => Err(StorageError::Closed),
            }),
            ScrubTask::Read(bytes) => {
                let scrub = self.scrubs.get(&(group, check)).cloned();
                return self.bulk(None, move |store| {
                    let scrub = scrub.ok_or(StorageError::Closed);
                    let slice = scrub.and_then(|scrub| scrub.lock().advance(store, bytes));
                    result(slice.map_err(|error| {
                        Self::record_damage(store, group, &error);
                        // A store that cannot be opened again is damaged, although its replicas are still readable.
                        let damage = store.repair().and_then(|repair| repair.damage());
                        let total = damage.filter(|damage| damage.is_total);
                        total.map_or(error, |damage| StoreError::Corrupt(damage.reason).into())
                    }))
                });
            }
            ScrubTask::End => {
                self.scrubs.remove(&(group, check));
                None
            }
            ScrubTask::Condemn(reason) => {
                record_unreadable(self.store.as_ref(), group, &reason);
                None
            }
        })
    }
}
