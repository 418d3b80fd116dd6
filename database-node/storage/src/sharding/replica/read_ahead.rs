//! Lists the records that applying entries will read, so that other threads can load them into the cache first.

use pliantdb_core::{DocumentAction, DocumentChange, Operation, WriteAction};

use super::GroupState;
use crate::layout::keys;
use crate::machine::transactions::operation::{Action, Entry};
use crate::machine::views::emitted_key;
use crate::store::OrderedStore;

/// A larger document probably replaces a large one, which the cache does not keep.
pub const MAX_READ_AHEAD_BYTES: usize = 32 << 10;

fn changes(operation: &Operation) -> &[DocumentChange] {
    match operation {
        Operation::Transact { changes, .. }
        | Operation::Once {
            write: WriteAction::Transact(changes),
            ..
        } => changes,
        _ => &[],
    }
}

fn is_small_put(change: &DocumentChange) -> bool {
    matches!(&change.action, DocumentAction::Put { body, .. } if body.as_str().len() <= MAX_READ_AHEAD_BYTES)
}

impl<S: OrderedStore> GroupState<S> {
    /// The store keys of the small documents that an entry overwrites. They are only a hint: entries that are not applied yet can change them.
    pub fn replaced_keys<'a>(&'a self, entry: &'a Entry) -> impl Iterator<Item = Vec<u8>> + 'a {
        let database = &self.stored;
        let operation = entry.log.command.as_ref().map(|command| &command.operation);
        let changes = operation.map(changes).unwrap_or_default();
        let part = entry
            .shard_command
            .as_ref()
            .and_then(|command| command.operation.part());
        let part_changes = part
            .into_iter()
            .flat_map(|part| &part.actions)
            .filter_map(|(_, action)| match action {
                Action::Change { change, .. } => Some(change),
                _ => None,
            });
        let documents = changes
            .iter()
            .chain(part_changes)
            .filter(|change| is_small_put(change));
        documents.flat_map(move |change| {
            let views = database.metadata.eager_views(&change.collection);
            std::iter::once(keys::document(database, &change.collection, &change.id))
                .chain(views.map(move |view| emitted_key(database, view, &change.id)))
        })
    }
}
