//! What the bank's clients wrote and observed.

use std::collections::BTreeMap;

use pliantdb_core::{CommittedTransaction, Document, DocumentId, Revision, Timestamp};

use crate::world::Time;

/// The stored state of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub revision: Revision,
    /// An account's balance, a user's unique key, or the number of the write that last changed a note.
    pub value: i64,
}

impl From<&Document> for Record {
    fn from(document: &Document) -> Self {
        let [value] = serde_json::from_str(document.body.as_str()).unwrap_or([i64::MIN]);
        Self {
            revision: document.revision,
            value,
        }
    }
}

pub(super) fn unique_key(value: i64) -> Vec<u8> {
    pliantdb_core::Key::encoded(&value)
}

/// How a write ended for its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteResult {
    Unknown,
    /// It must have no effect.
    Failed,
    Committed {
        at: Timestamp,
        acknowledged: Time,
    },
}

/// A transaction. Its last change creates a receipt, which identifies it in the change feed.
#[derive(Debug, Clone)]
pub struct Write {
    /// The new value of each document; `None` deletes it.
    pub changes: Vec<(DocumentId, Option<i64>)>,
    /// A document that must exist when it commits.
    pub parent: Option<DocumentId>,
    pub result: WriteResult,
}

/// A snapshot of all accounts, notes and users.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub began: Time,
    pub at: Timestamp,
    pub documents: BTreeMap<DocumentId, Record>,
}

/// A linearizable read of one document that is never deleted.
#[derive(Debug, Clone)]
pub struct PointRead {
    pub began: Time,
    pub id: DocumentId,
    pub record: Option<Record>,
    /// The timestamp of the read across shards that it was part of.
    pub at: Option<Timestamp>,
}

/// The database after the faults have ended.
#[derive(Debug, Clone)]
pub struct Audit {
    pub feed: Vec<CommittedTransaction>,
    /// All documents, including the receipts.
    pub documents: BTreeMap<DocumentId, Record>,
    /// For each unique key, whether a new user could claim it.
    pub free_keys: BTreeMap<i64, bool>,
}

/// The history of the bank.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    /// By the id of the receipt.
    pub writes: BTreeMap<DocumentId, Write>,
    pub snapshots: Vec<Snapshot>,
    pub point_reads: Vec<PointRead>,
    /// The transactions that the feed follower has received.
    pub followed: Vec<CommittedTransaction>,
    /// The follower's cursor.
    pub followed_until: Timestamp,
    /// The number of intents that recovery resolved.
    pub recovered: u64,
    pub audit: Option<Audit>,
}
