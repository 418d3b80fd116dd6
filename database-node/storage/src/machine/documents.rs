//! Document transactions.

use pliantdb_core::{
    ChangeKind, ChangeOutcome, DocumentAction, DocumentChange, DocumentId, Precondition, Rejection, Revision,
    Timestamp, ViewEntry, ViewPolicy,
};
use pliantdb_query::ScanCheck;

use super::{Applier, Pending, views};
use crate::error::StorageError;
use crate::layout::catalog::{StoredDatabase, ViewRecord, ViewState};
use crate::layout::{keys, records};
use crate::store::OrderedStore;

const MIN_BULK_INSERTS: usize = 64;

impl<S: OrderedStore> Applier<'_, S> {
    pub(super) fn transact(
        &mut self,
        database: &StoredDatabase,
        changes: &[DocumentChange],
        time: Timestamp,
    ) -> Result<Vec<ChangeOutcome>, StorageError> {
        for change in changes {
            self.check_scans(database, change)?;
        }
        // Growing by doubling would copy and rehash a bulk write several times.
        let bytes = changes.iter().map(stored_size).sum();
        self.pending.reserve(changes.len(), changes.len(), bytes);
        self.look_up_inserts(database, changes.iter());
        let extent = self.scope.extent(database.entry);
        let change = |(number, change): (u32, &DocumentChange)| {
            self.change(database, change, time, number, |pending, view, old, entries| {
                views::update_owners(pending, (database, extent), view, &change.id, old, entries)
            })
        };
        (0..).zip(changes).map(change).collect()
    }

    /// Checks the ids of a bulk insert together.
    pub(super) fn look_up_inserts<'c>(
        &mut self,
        database: &StoredDatabase,
        changes: impl Iterator<Item = &'c DocumentChange> + Clone,
    ) {
        let inserts = changes.filter(|change| {
            matches!(change.precondition, Precondition::None | Precondition::Absent)
                && matches!(change.action, DocumentAction::Put { .. })
        });
        if inserts.clone().count() >= MIN_BULK_INSERTS {
            self.pending.expect_absent(
                inserts
                    .map(|change| keys::document(database, &change.collection, &change.id))
                    .collect(),
            );
        }
    }

    /// `on_unique` receives the old keys and the new entries of each unique view.
    pub(super) fn change(
        &mut self,
        database: &StoredDatabase,
        change: &DocumentChange,
        time: Timestamp,
        number: u32,
        mut on_unique: impl FnMut(
            &mut Pending<'_, S>,
            &ViewRecord,
            &[Vec<u8>],
            &[ViewEntry],
        ) -> Result<(), StorageError>,
    ) -> Result<ChangeOutcome, StorageError> {
        let DocumentChange {
            collection,
            id,
            precondition,
            action,
        } = change;
        if ScanCheck::is_collection(collection) {
            return Ok(ChangeOutcome::Checked);
        }
        let entry = database.entry;
        let key = keys::document(database, collection, id);
        let extent = self.scope.extent(entry);
        extent.check(&key)?;
        let read = |value: &[u8]| records::split_document(value).map(|(revision, _)| (revision, value.len()));
        let (current, length) = match action {
            DocumentAction::Create { .. } => (None, None),
            _ => self.pending.get(&key, read)?.unzip(),
        };
        check(id, *precondition, current)?;
        let kind = match (action, current) {
            (DocumentAction::Check, _) => return Ok(ChangeOutcome::Checked),
            (DocumentAction::Delete, None) => {
                let (collection, id) = (collection.clone(), id.clone());
                return Err(Rejection::UnknownDocument { collection, id }.into());
            }
            (DocumentAction::Delete, Some(_)) => ChangeKind::Deleted,
            (DocumentAction::Put { .. } | DocumentAction::Create { .. }, None) => ChangeKind::Inserted,
            (DocumentAction::Put { .. } | DocumentAction::Create { .. }, Some(_)) => ChangeKind::Updated,
        };
        if super::replay_rules::enforces_failed_indexes(self.version) {
            check_not_failed(database, action)?;
        }
        for view in database.metadata.eager_views(collection) {
            let entries = match action {
                DocumentAction::Put { emitted, .. } | DocumentAction::Create { emitted, .. } => {
                    match emitted.iter().find(|emitted| emitted.view == view.id) {
                        Some(emitted) => emitted.entries.as_slice(),
                        None => {
                            let (collection, view) = (collection.clone(), view.definition.name.clone());
                            return Err(Rejection::SchemaMoved { collection, view }.into());
                        }
                    }
                }
                _ => &[],
            };
            // If a key belongs to a document that is not indexed yet, the build fails at that document.
            if view.definition.policy == ViewPolicy::Unique
                && view.state == ViewState::Building
                && !entries.is_empty()
                && !super::replay_rules::claims_keys_during_builds(self.version)
                && !self.is_resolving
            {
                let (collection, view) = (collection.clone(), view.definition.name.clone());
                return Err(Rejection::ViewBuilding { collection, view }.into());
            }
            let old = views::replace(
                &mut self.pending,
                (database, extent),
                view,
                id,
                current.is_some(),
                entries,
                Some(time),
            )?;
            if view.definition.policy == ViewPolicy::Unique {
                on_unique(&mut self.pending, view, &old, entries)?;
            }
        }
        if !pliantdb_query::is_system_collection(collection) {
            let segment = database.segment_of(collection, id);
            self.pending
                .put_unread_with(keys::change(entry.id, segment, time, number), |to| {
                    records::encode_change(kind, collection, id, to);
                });
        }
        let revision = Revision::at(time);
        Ok(match action {
            DocumentAction::Put { body, .. } | DocumentAction::Create { body, .. } => {
                // Transactions share the lock of a guard, so they can be resolved out of order.
                if !pliantdb_query::is_guard_collection(collection) || current <= Some(revision) {
                    self.pending
                        .put_with(key, |to| records::encode_document(revision, body, to));
                    self.pending.count_document(length);
                }
                ChangeOutcome::Written {
                    id: id.clone(),
                    revision,
                    created: current.is_none(),
                }
            }
            _ => {
                self.pending.delete(key);
                self.pending.count_document(length);
                ChangeOutcome::Deleted
            }
        })
    }
}

/// An estimate of the bytes in a document's record, its change log entry and its recorded outcome, with their keys.
fn stored_size(change: &DocumentChange) -> usize {
    const OVERHEAD: usize = 80;
    let body = match &change.action {
        DocumentAction::Put { body, .. } | DocumentAction::Create { body, .. } => body.as_str().len(),
        _ => 0,
    };
    body + 2 * change.collection.as_str().len() + 3 * change.id.as_str().len() + OVERHEAD
}

/// Rejects a write that was prepared before a unique index failed. Preparing it again checks its keys without the index.
fn check_not_failed(database: &StoredDatabase, action: &DocumentAction) -> Result<(), Rejection> {
    let (DocumentAction::Put { emitted, .. } | DocumentAction::Create { emitted, .. }) = action else {
        return Ok(());
    };
    let has_keys = |view: &&ViewRecord| {
        emitted
            .iter()
            .any(|emitted| emitted.view == view.id && !emitted.entries.is_empty())
    };
    database
        .metadata
        .failed_unique_indexes()
        .find(has_keys)
        .map_or(Ok(()), |view| {
            Err(Rejection::SchemaMoved {
                collection: view.definition.collection.clone(),
                view: view.definition.name.clone(),
            })
        })
}

fn check(id: &DocumentId, wanted: Precondition, current: Option<Revision>) -> Result<(), Rejection> {
    if wanted.holds(current) {
        Ok(())
    } else {
        Err(Rejection::PreconditionFailed {
            id: id.clone(),
            wanted,
            current,
        })
    }
}
