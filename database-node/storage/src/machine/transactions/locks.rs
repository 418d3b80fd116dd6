//! The locks of a shard's prepared transactions. They are derived from the stored intents, so all replicas agree on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_core::{
    CollectionName, DocumentAction, DocumentChange, DocumentId, Emitted, Operation, Precondition, Subslot,
    Timestamp,
};
use pliantdb_query::{ScanCheck, is_guard_collection};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::coordination::changes;
use super::footprint::Footprint;
use super::intent::Intent;
use super::{Action, Part, TransactionId};
use crate::layout::catalog::StoredDatabase;
use crate::layout::keys;
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::machine::replay_rules;
use crate::machine::seeded_bugs::{SeededBug, has};
use crate::store::key_prefixes::Space;
use crate::store::{Snapshot, StoreError};

/// What a change does to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    /// Requires that the document exists, as a reference to it does.
    Exists,
    /// Rewrites the guard of a referenced document. The latest revision wins, so the order does not matter.
    Touch,
    /// Changes or checks a document that exists before and afterwards.
    Update,
    Write,
    Delete,
}

impl Mode {
    fn of(change: &DocumentChange) -> Self {
        match (&change.action, change.precondition) {
            (DocumentAction::Delete, _) => Self::Delete,
            (DocumentAction::Check, Precondition::Exists) => Self::Exists,
            (DocumentAction::Put { .. }, Precondition::None) if is_guard_collection(&change.collection) => {
                Self::Touch
            }
            (_, Precondition::Exists | Precondition::Revision(_)) => Self::Update,
            _ => Self::Write,
        }
    }

    /// Whether the holder of this lock lets another change proceed.
    fn admits(self, wanted: Self) -> bool {
        match (self, wanted) {
            (Self::Exists, Self::Delete) => has(SeededBug::DeleteSharesLocks),
            (Self::Exists, _) | (Self::Update, Self::Exists) | (Self::Touch, Self::Touch) => true,
            _ => false,
        }
    }
}

/// Hashes of key ranges. Scans share theirs, and so do writes, but a scan and a write of one range exclude each other.
#[derive(Debug, Default)]
struct RangeLocks {
    scanned: BTreeSet<u64>,
    written: Vec<u64>,
}

impl RangeLocks {
    fn of<'c>(changes: impl Iterator<Item = &'c DocumentChange>) -> Self {
        let mut locks = Self::default();
        for change in changes {
            match &change.action {
                DocumentAction::Check => {}
                DocumentAction::Put { body, .. } if ScanCheck::is_collection(&change.collection) => {
                    let check = ScanCheck::decode(body).into_iter();
                    locks.scanned.extend(check.flat_map(ScanCheck::into_locks));
                }
                _ => {
                    let entries = emitted(change).iter().flat_map(|emitted| &emitted.entries);
                    let keys = entries.map(|entry| entry.key.as_slice());
                    locks
                        .written
                        .extend(ScanCheck::locks_of_change(&change.collection, &change.id, keys));
                }
            }
        }
        locks
    }

    /// A range that these scan and the others write.
    fn overwritten_by(&self, others: &Self) -> Option<u64> {
        if self.scanned.is_empty() {
            return None;
        }
        others
            .written
            .iter()
            .copied()
            .find(|range| self.scanned.contains(range))
    }
}

#[derive(Debug)]
struct Lock {
    prepared_at: Timestamp,
    is_exclusive: bool,
    has_first_change: bool,
    segment: Segment,
    /// The subslots of its actions.
    subslots: BTreeSet<Subslot>,
    /// Hashes of the keys. A collision only causes a needless retry, on every replica alike.
    keys: BTreeSet<(u64, Mode)>,
    ranges: RangeLocks,
    /// The store keys of the documents and owners that it changes, and of its new view entries. A query that uses an old
    /// entry also reads its document.
    written: BTreeSet<Vec<u8>>,
}

impl Lock {
    fn modes(&self, key: u64) -> impl Iterator<Item = Mode> + '_ {
        self.keys
            .range((key, Mode::Exists)..=(key, Mode::Delete))
            .map(|(_, mode)| *mode)
    }
}

/// The locks that an entry needs.
#[derive(Debug)]
pub struct LockSet {
    owner: Option<TransactionId>,
    keys: Vec<(u64, Mode)>,
    ranges: RangeLocks,
}

impl LockSet {
    #[must_use]
    pub(crate) fn of_part(transaction: TransactionId, part: &Part) -> Self {
        Self {
            owner: Some(transaction),
            keys: part_keys(part).collect(),
            ranges: RangeLocks::of(part.changes()),
        }
    }

    #[must_use]
    pub fn of_operation(operation: &Operation) -> Self {
        Self {
            owner: None,
            keys: changes(operation).iter().flat_map(change_keys).collect(),
            ranges: RangeLocks::of(changes(operation).iter()),
        }
    }
}

/// The lock of each intent, by its transaction and first subslot.
#[derive(Debug, Clone, Default)]
pub struct Locks(BTreeMap<(TransactionId, Subslot), Arc<Lock>>);

impl Locks {
    pub(crate) fn load(snapshot: &impl Snapshot, state: &StoredDatabase) -> Result<Self, StoreError> {
        let mut locks = Self::default();
        for segment in state.segments.iter() {
            for (slot, intent) in Intent::read_all(snapshot, state.entry.id, segment)? {
                locks.insert(state, slot, &intent);
            }
        }
        Ok(locks)
    }

    pub(crate) fn insert(
        &mut self,
        database: &StoredDatabase,
        slot: Subslot,
        Intent {
            transaction,
            prepared_at,
            part,
        }: &Intent,
    ) {
        let lock = Lock {
            prepared_at: *prepared_at,
            is_exclusive: part.is_exclusive(),
            has_first_change: matches!(part.actions.first(), Some((0, Action::Change { .. }))),
            segment: database.segments.segment_of(slot),
            subslots: part
                .actions
                .iter()
                .map(|(_, action)| action.slot(database))
                .collect(),
            keys: part_keys(part).collect(),
            ranges: RangeLocks::of(part.changes()),
            written: written_keys(database, part),
        };
        self.0.insert((*transaction, slot), Arc::new(lock));
    }

    pub(crate) fn remove(&mut self, transaction: TransactionId, slot: Subslot) {
        self.0.remove(&(transaction, slot));
    }

    fn of(&self, transaction: TransactionId) -> impl Iterator<Item = (Subslot, &Lock)> {
        self.0
            .range((transaction, Subslot::ZERO)..)
            .take_while(move |((other, _), _)| *other == transaction)
            .map(|((_, slot), lock)| (*slot, lock.as_ref()))
    }

    /// The first subslot of each of a transaction's intents.
    pub(crate) fn intents(&self, transaction: TransactionId) -> impl Iterator<Item = Subslot> + '_ {
        self.of(transaction).map(|(slot, _)| slot)
    }

    /// The segment of each of a transaction's intents.
    pub(crate) fn segments(&self, transaction: TransactionId) -> impl Iterator<Item = Segment> + '_ {
        self.of(transaction).map(|(_, lock)| lock.segment)
    }

    /// Whether a transaction has prepared its first document in this shard.
    pub(crate) fn has_first_change(&self, transaction: TransactionId) -> bool {
        self.of(transaction).any(|(_, lock)| lock.has_first_change)
    }

    /// Whether a transaction has already prepared its actions in this subslot.
    pub(crate) fn covers(&self, transaction: TransactionId, slot: Subslot) -> bool {
        self.of(transaction).any(|(first, lock)| {
            if lock.segment.is_packed() {
                lock.subslots.contains(&slot)
            } else {
                first == slot.floor()
            }
        })
    }

    #[must_use]
    pub fn contains(&self, transaction: TransactionId) -> bool {
        self.of(transaction).next().is_some()
    }

    /// The transaction of each intent, and when it was prepared.
    pub fn transactions(&self) -> impl Iterator<Item = (TransactionId, Timestamp)> + '_ {
        self.0
            .iter()
            .map(|((transaction, _), lock)| (*transaction, lock.prepared_at))
    }

    /// The transactions that may change the schema or one of these documents. Any of them may already have committed.
    #[must_use]
    pub fn holders(&self, documents: Option<(&CollectionName, &[DocumentId])>) -> Vec<TransactionId> {
        let is_held = |lock: &Lock| {
            lock.is_exclusive
                || documents.is_some_and(|(collection, ids)| {
                    ids.iter().any(|id| {
                        lock.modes(document_key(collection, id))
                            .any(|mode| mode != Mode::Exists)
                    })
                })
        };
        let held = self.0.iter().filter(|(_, lock)| is_held(lock));
        held.map(|((transaction, _), _)| *transaction).collect()
    }

    /// The transactions that would change what a read has examined, and when they were prepared.
    pub(crate) fn writing<'l>(
        &'l self,
        footprint: &'l Footprint,
        segments: &'l SegmentMap,
    ) -> impl Iterator<Item = (TransactionId, Timestamp)> + 'l {
        let overlaps = |lock: &Lock| {
            // The keys of a lock from before a repack say nothing about a read after it.
            segments.get(lock.segment.range().start) != Some(lock.segment)
                || footprint
                    .ranges()
                    .any(|range| lock.written.range::<[u8], _>(range).next().is_some())
        };
        let held = self
            .0
            .iter()
            .filter(move |(_, lock)| lock.is_exclusive || overlaps(lock));
        held.map(|((transaction, _), lock)| (*transaction, lock.prepared_at))
    }

    /// Whether another transaction keeps this one from applying or locking a part.
    pub(crate) fn blocks_part(&self, transaction: TransactionId, part: &Part, version: u16) -> bool {
        !part.actions.is_empty() && self.blocks(&LockSet::of_part(transaction, part), version)
    }

    pub(crate) fn blocks_operation(&self, operation: &Operation, version: u16) -> bool {
        let changes_documents = matches!(
            operation,
            Operation::Transact { .. }
                | Operation::Once {
                    write: pliantdb_core::WriteAction::Transact(_),
                    ..
                }
        );
        changes_documents && !self.0.is_empty() && self.blocks(&LockSet::of_operation(operation), version)
    }

    fn blocks(&self, wanted: &LockSet, version: u16) -> bool {
        self.others(wanted).any(|lock| lock.is_exclusive) || self.contended_at(wanted, version).is_some()
    }

    /// The hash of the first key whose lock another transaction holds in a conflicting mode. The lock of a schema change does
    /// not count: its holder waits for all other transactions, so they must not wait for it.
    #[must_use]
    pub fn contended(&self, wanted: &LockSet) -> Option<u64> {
        self.contended_at(wanted, pliantdb_core::APPLY_VERSION)
    }

    fn contended_at(&self, wanted: &LockSet, version: u16) -> Option<u64> {
        let conflicts = |(key, mode): &&(u64, Mode)| {
            let mut held = self.others(wanted).flat_map(|lock| lock.modes(*key));
            held.any(|held| !replay_rules::shares_locks(version) || !held.admits(*mode))
        };
        let range = |lock: &Arc<Lock>| {
            let (held, wanted) = (&lock.ranges, &wanted.ranges);
            held.overwritten_by(wanted).or(wanted.overwritten_by(held))
        };
        let key = wanted.keys.iter().find(conflicts).map(|(key, _)| *key);
        key.or_else(|| self.others(wanted).find_map(range))
    }

    fn others(&self, wanted: &LockSet) -> impl Iterator<Item = &Arc<Lock>> {
        let others = self
            .0
            .iter()
            .filter(|((transaction, _), _)| Some(*transaction) != wanted.owner);
        others.map(|(_, lock)| lock)
    }
}

fn document_key(collection: &CollectionName, id: &DocumentId) -> u64 {
    xxh3_64_with_seed(id.as_str().as_bytes(), xxh3_64(collection.as_str().as_bytes()))
}

fn owner_key(view: pliantdb_core::ViewId, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, view.get().into())
}

fn emitted(change: &DocumentChange) -> &[Emitted] {
    match &change.action {
        DocumentAction::Put { emitted, .. } | DocumentAction::Create { emitted, .. } => emitted,
        DocumentAction::Delete | DocumentAction::Check => &[],
    }
}

/// The document, and any unique key that an ordinary command could claim for it.
fn change_keys(change: &DocumentChange) -> impl Iterator<Item = (u64, Mode)> {
    let owners = emitted(change).iter().flat_map(|emitted| {
        emitted
            .entries
            .iter()
            .map(|entry| (owner_key(emitted.view, &entry.key), Mode::Write))
    });
    owners.chain([(document_key(&change.collection, &change.id), Mode::of(change))])
}

fn part_keys(part: &Part) -> impl Iterator<Item = (u64, Mode)> {
    part.actions.iter().filter_map(|(_, action)| match action {
        Action::Change { change, .. } => {
            Some((document_key(&change.collection, &change.id), Mode::of(change)))
        }
        Action::Index {
            collection, document, ..
        } => Some((document_key(collection, &document.id), Mode::Update)),
        Action::Claim { view, key, .. } | Action::Release { view, key } => {
            Some((owner_key(*view, key), Mode::Write))
        }
        Action::Schema { .. } => None,
    })
}

fn written_keys(database: &StoredDatabase, part: &Part) -> BTreeSet<Vec<u8>> {
    let mut written = BTreeSet::new();
    for (_, action) in &part.actions {
        match action {
            Action::Change { change, .. } if change.action != DocumentAction::Check => {
                written.insert(keys::document(database, &change.collection, &change.id));
                for Emitted { view, entries } in emitted(change) {
                    let base = keys::view(
                        database.entry.id,
                        database.segment_of(&change.collection, &change.id),
                        Space::Entries,
                        *view,
                        0,
                    );
                    written.extend(
                        entries
                            .iter()
                            .map(|entry| [base.as_slice(), &keys::entry(&entry.key, &change.id, 0)].concat()),
                    );
                }
            }
            Action::Claim { view, key, .. } | Action::Release { view, key } => {
                written.insert(keys::owner(database, *view, key));
            }
            // No query uses a view that is being built.
            Action::Change { .. } | Action::Index { .. } | Action::Schema { .. } => {}
        }
    }
    written
}
