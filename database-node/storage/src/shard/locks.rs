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

/// The stored record of a prepared part, for one slot. It follows that slot through splits and merges.
#[derive(Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) transaction: TransactionId,
    pub(crate) prepared_at: Timestamp,
    pub(crate) part: Part,
}

#[derive(Debug)]
struct Lock {
    prepared_at: Timestamp,
    is_exclusive: bool,
    /// Hashes of the keys. A collision only causes a needless retry, on every replica alike.
    keys: BTreeSet<u64>,
}

#[derive(Debug, Clone, Default)]
pub struct Locks(BTreeMap<(TransactionId, u16), Arc<Lock>>);

impl Locks {
    pub(crate) fn load(snapshot: &impl Snapshot, extent: Extent) -> Result<Self, StoreError> {
        let mut locks = Self::default();
        for slot in extent.slots() {
            let prefix = keys::space(extent.database.id, slot, Space::Intents, 0);
            let mut cursor = snapshot.scan(KeyRange::prefixed(&prefix), Order::Ascending)?;
            while let Some((_, value)) = cursor.entry() {
                locks.insert(slot.get(), &records::decode("intent", value)?);
                cursor.advance()?;
            }
        }
        Ok(locks)
    }

    pub(crate) fn insert(
        &mut self,
        slot: u16,
        Intent {
            transaction,
            prepared_at,
            part,
        }: &Intent,
    ) {
        let lock = Lock {
            prepared_at: *prepared_at,
            is_exclusive: part.is_exclusive(),
            keys: part_keys(part).collect(),
        };
        self.0.insert((*transaction, slot), Arc::new(lock));
    }

    pub(crate) fn remove(&mut self, transaction: TransactionId, slot: u16) {
        self.0.remove(&(transaction, slot));
    }

    /// The slots in which a transaction has an intent.
    pub(crate) fn slots(&self, transaction: TransactionId) -> impl Iterator<Item = u16> + '_ {
        self.0
            .range((transaction, 0)..=(transaction, u16::MAX))
            .map(|((_, slot), _)| *slot)
    }

    #[must_use]
    pub fn contains(&self, transaction: TransactionId) -> bool {
        self.slots(transaction).next().is_some()
    }

    /// The transaction of each intent, and when it was prepared.
    pub fn transactions(&self) -> impl Iterator<Item = (TransactionId, Timestamp)> + '_ {
        self.0
            .iter()
            .map(|((transaction, _), lock)| (*transaction, lock.prepared_at))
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
        held.map(|((transaction, _), _)| *transaction).collect()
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
                .filter(|((transaction, _), _)| Some(*transaction) != own)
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
        Action::Schema { .. } => None,
    })
}
