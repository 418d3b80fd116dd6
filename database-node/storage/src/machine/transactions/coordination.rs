//! Decides whether an operation needs a transaction across shards.

use std::ops::Range;

use pliantdb_core::{CollectionName, DocumentChange, Operation, Subslot, ViewId, ViewPolicy, WriteAction};

use crate::layout::catalog::{DatabaseMetadata, DatabaseState, ViewRecord, ViewState};
use crate::layout::partitioner::Partitioner;

pub(crate) fn changes(operation: &Operation) -> &[DocumentChange] {
    match operation {
        Operation::Transact { changes, .. }
        | Operation::Once {
            write: WriteAction::Transact(changes),
            ..
        } => changes,
        _ => &[],
    }
}

pub(crate) fn unique_views<'m>(
    metadata: &'m DatabaseMetadata,
    collection: &CollectionName,
) -> impl Iterator<Item = &'m ViewRecord> {
    metadata
        .eager_views(collection)
        .filter(|view| view.definition.policy == ViewPolicy::Unique)
}

pub(crate) fn building_unique_view(metadata: &DatabaseMetadata, id: ViewId) -> Option<&ViewRecord> {
    let mut views = metadata.views.iter();
    views.find(|view| {
        view.id == id && view.state == ViewState::Building && view.definition.policy == ViewPolicy::Unique
    })
}

/// Whether an operation locks every shard.
#[must_use]
pub fn changes_schema(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::DefineSchema { .. }
            | Operation::FailView { .. }
            | Operation::BuildView { is_last: true, .. }
    )
}

/// Whether an operation may involve other shards than the one with `slots`. Any other is proposed as it is.
#[must_use]
pub fn needs_coordination(operation: &Operation, database: &DatabaseState, slots: &Range<Subslot>) -> bool {
    let metadata = &database.metadata;
    let involves_others = |change: &DocumentChange| {
        !slots.contains(&database.slot_of(&change.collection, &change.id))
            || unique_views(metadata, &change.collection).next().is_some()
    };
    changes_schema(operation)
        || matches!(operation, Operation::BuildView { view, .. } if building_unique_view(metadata, *view).is_some())
        || changes(operation).iter().any(involves_others)
}
