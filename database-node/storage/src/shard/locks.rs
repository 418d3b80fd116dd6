//! The locks of a shard's prepared transactions. They are derived from the stored intents, so all replicas agree on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_core::{
    CollectionName, DocumentAction, DocumentChange, DocumentId, Operation, Order, Timestamp, WriteAction,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Action, Part, TransactionId};
use crate::extent::Extent;
use crate::keys::{self, Space};
use crate::records;
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// The stored record of a prepared part.
#[derive(Serialize, Deserialize)]
pub(crate) struct Intent<P = Part> {
    pub(crate) transaction: TransactionId,
    pub(crate) prepared_at: Timestamp,
    pub(crate) part: P,
}

#[derive(Debug)]
struct Lock {
    prepared_at: Timestamp,
    is_exclusive: bool,
    /// Hashes of the keys. A collision only causes a needless retry, on every replica alike.
    keys: BTreeSet<u64>,
}

#[derive(Debug, Clone, Default)]
pub struct Locks(BTreeMap<TransactionId, Arc<Lock>>);

impl Locks {
    pub(crate) fn load(snapshot: &impl Snapshot, extent: Extent) -> Result<Self, StoreError> {
        let prefix = keys::space(extent.database.id, extent.first_slot(), Space::Intents, 0);
        let mut cursor = snapshot.scan(KeyRange::prefixed(&prefix), Order::Ascending)?;
        let mut locks = Self::default();
        while let Some((_, value)) = cursor.entry() {
            let intent: Intent = records::decode("intent", value)?;
            locks.insert(intent.transaction, intent.prepared_at, &intent.part);
            cursor.advance()?;
        }
        Ok(locks)
    }

    pub(crate) fn insert(&mut self, transaction: TransactionId, prepared_at: Timestamp, part: &Part) {
        let lock = Lock {
            prepared_at,
            is_exclusive: part.is_exclusive(),
            keys: part_keys(part).collect(),
        };
        self.0.insert(transaction, Arc::new(lock));
    }

    pub(crate) fn remove(&mut self, transaction: TransactionId) {
        self.0.remove(&transaction);
    }

    #[must_use]
    pub fn contains(&self, transaction: TransactionId) -> bool {
        self.0.contains_key(&transaction)
    }

    /// The prepared transactions, and when each was prepared.
    pub fn transactions(&self) -> impl Iterator<Item = (TransactionId, Timestamp)> + '_ {
        self.0
            .iter()
            .map(|(transaction, lock)| (*transaction, lock.prepared_at))
    }

    /// The transactions that lock the schema or one of these documents. Any of them may already have committed.
    #[must_use]
    pub fn holders(&self, documents: Option<(&CollectionName, &[DocumentId])>) -> Vec<TransactionId> {
        let is_held = |lock: &Lock| {
            lock.is_exclusive
                || documents.is_some_and(|(collection, ids)| {
                    ids.iter()
                        .any(|id| lock.keys.contains(&document_key(collection, id)))
                })
        };
        let held = self.0.iter().filter(|(_, lock)| is_held(lock));
        held.map(|(transaction, _)| *transaction).collect()
    }

    /// Whether another transaction keeps this one from applying or locking a part.
    pub(crate) fn blocks_part(&self, transaction: TransactionId, part: &Part) -> bool {
        !part.actions.is_empty() && self.blocks(Some(transaction), part_keys(part))
    }

    pub(crate) fn blocks_operation(&self, operation: &Operation) -> bool {
        let (Operation::Transact { changes, .. }
        | Operation::Once {
            write: WriteAction::Transact(changes),
            ..
        }) = operation
        else {
            return false;
        };
        self.blocks(None, changes.iter().flat_map(change_keys))
    }

    fn blocks(&self, own: Option<TransactionId>, mut keys: impl Iterator<Item = u64>) -> bool {
        let others = || {
            self.0
                .iter()
                .filter(|(transaction, _)| Some(**transaction) != own)
                .map(|(_, lock)| lock)
        };
        others().next().is_some()
            && (others().any(|lock| lock.is_exclusive)
                || keys.any(|key| others().any(|lock| lock.keys.contains(&key))))
    }
}

fn document_key(collection: &CollectionName, id: &DocumentId) -> u64 {
    xxh3_64_with_seed(id.as_str().as_bytes(), xxh3_64(collection.as_str().as_bytes()))
}

fn owner_key(view: pliantdb_core::ViewId, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, view.get().into())
}

/// The document, and any unique key that an ordinary command could claim for it.
fn change_keys(change: &DocumentChange) -> impl Iterator<Item = u64> {
    let emitted = match &change.action {
        DocumentAction::Put { emitted, .. } | DocumentAction::Create { emitted, .. } => emitted.as_slice(),
        DocumentAction::Delete | DocumentAction::Check => &[],
    };
    let owners = emitted.iter().flat_map(|emitted| {
        emitted
            .entries
            .iter()
            .map(|entry| owner_key(emitted.view, &entry.key))
    });
    owners.chain([document_key(&change.collection, &change.id)])
}

fn part_keys(part: &Part) -> impl Iterator<Item = u64> {
    part.actions.iter().filter_map(|(_, action)| match action {
        Action::Change { change, .. } => Some(document_key(&change.collection, &change.id)),
        Action::Index {
            collection, document, ..
        } => Some(document_key(collection, &document.id)),
        Action::Claim { view, key, .. } | Action::Release { view, key } => Some(owner_key(*view, key)),
        Action::Schema(_) => None,
    })
}
