//! Verifies the [`ScanCheck`]s of a transaction, before any of its changes.

use pliantdb_core::{DocumentAction, DocumentChange, Error, Rejection};
use pliantdb_query::ScanCheck;

use super::Applier;
use crate::error::StorageError;
use crate::layout::catalog::StoredDatabase;
use crate::machine::transactions::operation::{Action, Part, ShardOutcome};
use crate::reads::declared::SnapshotStore;
use crate::reads::declared::limit::Limit;
use crate::store::{OrderedStore, Overlaid, StoreError};

impl<S: OrderedStore> Applier<'_, S> {
    /// Rejects a change that is a check, unless its scans find the same documents again.
    pub(crate) fn check_scans(
        &self,
        database: &StoredDatabase,
        change: &DocumentChange,
    ) -> Result<(), StorageError> {
        let DocumentAction::Put { body, .. } = &change.action else {
            return Ok(());
        };
        if !ScanCheck::is_collection(&change.collection) {
            return Ok(());
        }
        let extent = self.scope.extent(database.entry);
        // After a split, some of the documents are out of reach.
        let is_covered = ScanCheck::slots(&change.id)
            .is_some_and(|slots| extent.range().start <= slots.start && slots.end <= extent.range().end);
        let current = match ScanCheck::decode(body).filter(|_| is_covered) {
            Some(check) => {
                let overlay = self.pending.queried();
                let (snapshot, limit) = (self.pending.store().snapshot(), Limit::none());
                let current = Overlaid {
                    base: &snapshot,
                    overlay: &overlay,
                };
                match check.revision(&SnapshotStore::new(&current, database, extent, &limit)) {
                    Ok(revision) => Some(revision),
                    Err(Error::Rejected(_)) => None,
                    Err(error) => return Err(StoreError::Engine(error.to_string()).into()),
                }
            }
            None => None,
        };
        if change.precondition.holds(current) {
            return Ok(());
        }
        let (id, wanted) = (change.id.clone(), change.precondition);
        Err(Rejection::PreconditionFailed { id, wanted, current }.into())
    }

    /// Returns the refusal of a part whose check fails. Once a part is prepared, its locks keep its checks valid.
    pub(super) fn check_scans_of(&self, part: &Part) -> Result<Option<ShardOutcome>, StorageError> {
        let Ok(database) = self.database(&part.database) else {
            return Ok(None);
        };
        for (number, action) in &part.actions {
            let Action::Change { change, .. } = action else {
                continue;
            };
            match self.check_scans(&database, change) {
                Err(StorageError::Rejected(rejection)) => {
                    let number = *number;
                    return Ok(Some(ShardOutcome::Rejected { number, rejection }));
                }
                result => result?,
            }
        }
        Ok(None)
    }
}
