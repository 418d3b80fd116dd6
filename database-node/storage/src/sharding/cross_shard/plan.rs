//! Splits an operation into the parts of a transaction.

use std::collections::BTreeMap;
use std::ops::Range;

use pliantdb_core::{
    ChangeAction, CollectionName, DatabaseName, DocumentAction, DocumentChange, DocumentId, GroupId,
    IndexedDocument, Operation, Precondition, Request, RequestId, Revision, Subslot, ViewEntry, ViewId,
    WriteAction,
};
use serde::{Deserialize, Serialize};

use super::{Action, Part, UniqueKeys};
use crate::layout::catalog::{DatabaseEntry, DatabaseMetadata, DatabaseState};
use crate::layout::keys;
use crate::layout::partitioner::Partitioner;
use crate::layout::shard::Shard;
use crate::machine::transactions::coordination::{
    building_unique_view, changes, changes_schema, unique_views,
};

pub type DocumentKey = (CollectionName, DocumentId);

/// What a plan must know about a document in a collection with unique views.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKeys {
    pub revision: Option<Revision>,
    pub keys: UniqueKeys,
}

/// The subslot of a request's first document or key. `None` if it has none, or if that document has no id yet.
#[must_use]
pub fn first_slot(database: &impl Partitioner, request: &Request) -> Option<Subslot> {
    let (collection, id) = match request {
        Request::Get { collection, ids } => (collection, ids.first()?),
        Request::Transact(changes) => (
            &changes.first()?.collection,
            match &changes.first()?.action {
                ChangeAction::Insert { id, .. } => id.as_ref()?,
                ChangeAction::Put { id, .. }
                | ChangeAction::Delete { id, .. }
                | ChangeAction::Check { id, .. } => id,
            },
        ),
        Request::GetKey { namespace, key } | Request::ChangeKey { namespace, key, .. } => {
            return Some(keys::slot_of_key(database.entry(), namespace, key));
        }
        _ => return None,
    };
    Some(database.slot_of(collection, id))
}

/// Like [`first_slot`], for a prepared write.
#[must_use]
pub fn operation_slot(database: &impl Partitioner, operation: &Operation) -> Option<Subslot> {
    match operation {
        Operation::ChangeKey { namespace, key, .. }
        | Operation::Once {
            write: WriteAction::ChangeKey { namespace, key, .. },
            ..
        } => Some(keys::slot_of_key(database.entry(), namespace, key)),
        _ => changes(operation)
            .first()
            .map(|change| database.slot_of(&change.collection, &change.id)),
    }
}

/// The subslot that records which document has a key of a unique view that lacks the `shardBy` field.
#[must_use]
pub fn owner_slot(database: DatabaseEntry, view: ViewId, key: &[u8]) -> Subslot {
    keys::slot_of_unique_key(database, view, key)
}

/// The documents whose [`StoredKeys`] the plan needs. A stale read is safe, because applying a part checks it.
#[must_use]
pub fn unique_lookups(operation: &Operation, metadata: &DatabaseMetadata) -> Vec<DocumentKey> {
    if let Operation::BuildView { view, documents, .. } = operation
        && let Some(view) = building_unique_view(metadata, *view)
    {
        return documents
            .iter()
            .map(|document| (view.definition.collection.clone(), document.id.clone()))
            .collect();
    }
    let may_release = |change: &&DocumentChange| {
        change.precondition != Precondition::Absent
            && change.action != DocumentAction::Check
            && unique_views(metadata, &change.collection).next().is_some()
    };
    changes(operation)
        .iter()
        .filter(may_release)
        .map(|change| (change.collection.clone(), change.id.clone()))
        .collect()
}

/// A transaction, by shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// See [`super::TransactionId::home`].
    pub home_slot: Subslot,
    pub request: Option<RequestId>,
    /// What the commit itself applies.
    pub home: Part,
    /// What must be prepared first. A schema change is prepared at home too.
    pub participants: BTreeMap<GroupId, Part>,
}

impl Plan {
    /// Plans an operation whose home is `shard`. `shards` has the slots of each of the database's groups.
    #[must_use]
    pub fn new(
        operation: &Operation,
        shard: &Shard,
        state: &DatabaseState,
        stored: BTreeMap<DocumentKey, StoredKeys>,
        shards: &[(Range<Subslot>, GroupId)],
    ) -> Self {
        let group_at = |slot| {
            shards
                .iter()
                .find(|(slots, _)| slots.contains(&slot))
                .map_or(GroupId::META, |(_, group)| *group)
        };
        let mut planner = Planner {
            metadata: &state.metadata,
            stored,
            actions: Vec::new(),
        };
        match operation {
            _ if changes_schema(operation) => {
                let action = |slots: &Range<Subslot>| Action::Schema {
                    operation: operation.clone(),
                    slots: slots.clone(),
                };
                planner
                    .actions
                    .extend(shards.iter().map(|(slots, _)| (0, action(slots))));
            }
            Operation::BuildView { view, documents, .. } => planner.index(*view, documents),
            _ => (0..)
                .zip(changes(operation))
                .for_each(|(number, change)| planner.change(number, change)),
        }
        let empty = |database: &DatabaseName| Part {
            database: database.clone(),
            actions: Vec::new(),
        };
        let mut participants = BTreeMap::new();
        for (number, action) in planner.actions {
            let part = participants
                .entry(group_at(action.slot(state)))
                .or_insert_with(|| empty(&shard.database));
            part.actions.push((number, action));
        }
        let home = (!changes_schema(operation)).then(|| participants.remove(&group_at(shard.range().start)));
        Self {
            home_slot: operation_slot(state, operation).unwrap_or(shard.range().start),
            request: if let Operation::Once { id, .. } = operation {
                Some(*id)
            } else {
                None
            },
            home: home.flatten().unwrap_or_else(|| empty(&shard.database)),
            participants,
        }
    }
}

struct Planner<'m> {
    metadata: &'m DatabaseMetadata,
    /// Updated as changes are planned, because each sees the effect of the earlier ones.
    stored: BTreeMap<DocumentKey, StoredKeys>,
    actions: Vec<(u32, Action)>,
}

impl Planner<'_> {
    fn change(&mut self, number: u32, change: &DocumentChange) {
        let (position, mut previous) = (self.actions.len(), Vec::new());
        for view in unique_views(self.metadata, &change.collection) {
            let entries = match &change.action {
                DocumentAction::Check => continue,
                DocumentAction::Delete => &[][..],
                DocumentAction::Put { emitted, .. } | DocumentAction::Create { emitted, .. } => emitted
                    .iter()
                    .find(|emitted| emitted.view == view.id)
                    .map_or(&[][..], |emitted| &emitted.entries),
            };
            let document = (change.collection.clone(), change.id.clone());
            previous.push((view.id, self.replace_keys(number, document, view.id, entries)));
        }
        // Before its claims, so that a failed precondition is reported first.
        let action = Action::Change {
            change: change.clone(),
            previous,
        };
        self.actions.insert(position, (number, action));
    }

    fn index(&mut self, view: ViewId, documents: &[IndexedDocument]) {
        let Some(record) = building_unique_view(self.metadata, view) else {
            return;
        };
        for (number, document) in (0..).zip(documents) {
            let key = (record.definition.collection.clone(), document.id.clone());
            // The write that changed a document also indexed it.
            if self.stored.get(&key).and_then(|stored| stored.revision) == Some(document.revision) {
                let action = Action::Index {
                    collection: key.0.clone(),
                    view,
                    document: document.clone(),
                };
                self.actions.push((number, action));
                self.replace_keys(number, key, view, &document.entries);
            }
        }
    }

    /// Plans the releases and claims that give a document new keys, and returns its old ones.
    fn replace_keys(
        &mut self,
        number: u32,
        document: DocumentKey,
        view: ViewId,
        entries: &[ViewEntry],
    ) -> Vec<Vec<u8>> {
        let id = document.1.clone();
        let new: Vec<Vec<u8>> = entries.iter().map(|entry| entry.key.clone()).collect();
        let stored = &mut self.stored.entry(document).or_default().keys;
        let known = stored.iter().position(|(other, _)| *other == view);
        let old = known
            .map(|position| stored.swap_remove(position).1)
            .unwrap_or_default();
        for key in old.iter().filter(|key| !new.contains(key)) {
            self.actions.push((
                number,
                Action::Release {
                    view,
                    key: key.clone(),
                },
            ));
        }
        for key in new.iter().filter(|key| !old.contains(key)) {
            let claim = Action::Claim {
                view,
                key: key.clone(),
                id: id.clone(),
            };
            self.actions.push((number, claim));
        }
        stored.push((view, new));
        old
    }
}
