//! The applier's part in a repair: it reports the store's damage, verifies replicas and discards them.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::GroupId;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::{
    Assessment, Footprint, GroupState, assess_damage, record_unreadable, verify,
};
use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use super::{Applier, Started, TaskResult, failed};

#[derive(Default)]
pub(super) struct DamageTracker {
    /// The groups with data in the store, whether or not their replicas are open.
    held: BTreeSet<GroupId>,
    /// The former footprints of the replicas that wait to be rebuilt.
    discarded: BTreeMap<GroupId, Footprint>,
    /// The store's damage version at the last assessment; `None` if the replicas have changed since.
    assessed: Option<u64>,
    has_reported: bool,
}

impl DamageTracker {
    pub(super) fn add(&mut self, group: GroupId) {
        self.held.insert(group);
        self.discarded.remove(&group);
        self.invalidate();
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.held.remove(&group);
        self.discarded.remove(&group);
        self.invalidate();
    }

    pub(super) fn invalidate(&mut self) {
        self.assessed = None;
    }
}

impl<S: OrderedStore> Applier<S> {
    /// Reports changes to the store's damage, and removes the damage that concerns no replica any more. The driver must call
    /// it several times a second, because other threads find damage too.
    pub fn poll_damage(&mut self) -> Option<TaskResult> {
        let version = self.store.repair()?.damage_version();
        if self.damage.assessed.replace(version) == Some(version) {
            return None;
        }
        let had_reported = self.damage.has_reported;
        match self.assess() {
            Ok(assessment) => {
                (had_reported || assessment.is_some()).then_some(TaskResult::Assessed(assessment))
            }
            Err(error) => Some(TaskResult::Failed { group: None, error }),
        }
    }

    pub(super) fn assess(&mut self) -> Result<Option<Assessment>, StorageError> {
        let DamageTracker { held, discarded, .. } = &self.damage;
        // Another thread may be staging a receiver's chunk.
        let may_clear = self.receivers.is_empty();
        let assessment = assess_damage(self.store.as_ref(), held, discarded, may_clear)?;
        self.damage.has_reported = assessment.is_some();
        Ok(assessment)
    }

    /// Makes sure that the next assessment includes the damage that an error shows.
    pub(super) fn record_damage(store: &S, group: GroupId, error: &StorageError) {
        if let StorageError::Store(StoreError::Corrupt(reason)) = error {
            record_unreadable(store, group, reason);
        }
    }

    pub(super) fn verify(&self, group: GroupId, from: Vec<u8>, bytes: usize) -> Started<S> {
        let is_open = self.states.contains_key(&group);
        self.bulk(None, move |store| {
            let verified = is_open.then(|| verify(store, group, &from, bytes).ok()).flatten();
            Some(TaskResult::Verified { group, verified })
        })
    }

    /// It needs no sync: if a crash brings the replica back, its log still continues from it.
    pub(super) fn abandon(&mut self, group: GroupId) -> TaskResult {
        self.close(group);
        self.installing.remove(&group);
        self.receivers.remove(&group);
        let footprint = Footprint::read(&self.store.snapshot(), group).unwrap_or_default();
        match GroupState::destroy(&self.store, group) {
            Ok(_) => {}
            Err(error @ StorageError::Commit(_)) => return failed(group, error),
            // The group's records are unreadable, so the whole store must be cleared.
            Err(error) => {
                if let Some(repair) = self.store.repair() {
                    repair.record_unreadable(&[], &error.to_string());
                }
            }
        }
        self.damage.remove(group);
        self.damage.discarded.insert(group, footprint);
        TaskResult::Abandoned { group }
    }
}
