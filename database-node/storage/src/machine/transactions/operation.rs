//! The log entries of transactions across shards, from apply version 3. The order of variants and fields is the encoding.

use std::ops::Range;

use pliantdb_core::{
    ChangeOutcome, CollectionName, Command, DatabaseName, DocumentChange, DocumentId, IndexedDocument,
    Operation, Outcome, Rejection, RequestId, Subslot, Timestamp, ViewId,
};
use serde::{Deserialize, Serialize};

use crate::layout::catalog::DatabaseState;
use crate::layout::keys;
use crate::layout::partitioner::Partitioner;
use crate::machine::CommandResult;
use crate::machine::recovery::RecoveryOperation;
use crate::machine::repack::RepackOperation;

/// Identifies one attempt at a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionId {
    /// The subslot that stores the decision and the request record.
    pub home: Subslot,
    /// Unique, and dated by the home's clock. The transaction cannot commit once it has left the deduplication window.
    pub id: RequestId,
}

/// The keys that a document has in each unique view.
pub type UniqueKeys = Vec<(ViewId, Vec<Vec<u8>>)>;

/// What a transaction does in one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub database: DatabaseName,
    /// In order, each with the number of the transaction's change that it belongs to.
    pub actions: Vec<(u32, Action)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Changes a document and its view entries, but not the owners of unique keys.
    Change {
        change: DocumentChange,
        /// The keys from which the claims and releases were planned. Any other stored keys are a conflict.
        previous: UniqueKeys,
    },
    /// Adds a document to a unique view that is being built.
    Index {
        collection: CollectionName,
        view: ViewId,
        document: IndexedDocument,
    },
    /// Makes a document the owner of a unique key.
    Claim {
        view: ViewId,
        key: Vec<u8>,
        id: DocumentId,
    },
    /// Frees a unique key.
    Release { view: ViewId, key: Vec<u8> },
    /// Changes the schema or a view's state. It locks the whole shard, so that all shards agree on their views.
    Schema {
        operation: Operation,
        /// The shard's slots as planned. If they have changed, the transaction may have missed a shard.
        slots: Range<Subslot>,
    },
}

impl Action {
    /// The subslot whose data it changes. Actions in different subslots are independent.
    pub(crate) fn slot(&self, database: &DatabaseState) -> Subslot {
        match self {
            Self::Change {
                change: DocumentChange { collection, id, .. },
                ..
            }
            | Self::Index {
                collection,
                document: IndexedDocument { id, .. },
                ..
            } => database.slot_of(collection, id),
            Self::Claim { view, key, .. } | Self::Release { view, key } => {
                keys::slot_of_owner(database, *view, key)
            }
            Self::Schema { slots, .. } => slots.start,
        }
    }
}

impl Part {
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.actions
            .iter()
            .any(|(_, action)| matches!(action, Action::Schema { .. }))
    }

    pub(crate) fn changes(&self) -> impl Iterator<Item = &DocumentChange> + Clone {
        self.actions.iter().filter_map(|(_, action)| match action {
            Action::Change { change, .. } => Some(change),
            _ => None,
        })
    }

    fn frees(&self) -> bool {
        self.actions.iter().all(|(_, action)| match action {
            Action::Change { change, .. } => change.frees(),
            Action::Release { .. } => true,
            Action::Index { .. } | Action::Claim { .. } | Action::Schema { .. } => false,
        })
    }
}

/// The yes votes of one or more shards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The commit must be later than this.
    pub at: Timestamp,
    /// The outcomes of the changes, by number. The commit sets their revisions.
    pub outcomes: Vec<(u32, ChangeOutcome)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    Committed(Timestamp),
    Aborted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardOperation {
    /// Checks a part, stores it as an intent and locks its keys. It can be repeated.
    Prepare { transaction: TransactionId, part: Part },
    /// At home: applies the home's part, and records the decision and the request's outcome. It must not be repeated.
    Commit {
        transaction: TransactionId,
        part: Part,
        request: Option<RequestId>,
        /// `None` if a shard rejected its part. Then nothing is written, but the result shows whether the request was applied
        /// before, or fails at an earlier change.
        prepared: Option<Prepared>,
    },
    /// At home: aborts the transaction unless it has committed, and returns the decision.
    Abort { transaction: TransactionId },
    /// Applies or discards an intent, if it still exists.
    Resolve {
        transaction: TransactionId,
        decision: Decision,
    },
    /// Changes nothing, but its timestamp is later than `to`. No new transaction can then commit at or before that. Unless `to`
    /// is zero, the leader may respond with a promise to the same effect, and append nothing.
    Advance { to: Timestamp },
    /// Removes the decisions of transactions that began before this time, in milliseconds since the Unix epoch.
    Forget { before: u64 },
    /// From apply version 10.
    Recovery(RecoveryOperation),
    /// From apply version 11.
    Repack(RepackOperation),
}

impl ShardOperation {
    /// The entry's timestamp must be later than this.
    #[must_use]
    pub fn after(&self) -> Timestamp {
        match self {
            Self::Commit {
                prepared: Some(Prepared { at, .. }),
                ..
            }
            | Self::Resolve {
                decision: Decision::Committed(at),
                ..
            }
            | Self::Recovery(RecoveryOperation::FinishRestore { at, .. })
            | Self::Advance { to: at } => *at,
            _ => Timestamp::ZERO,
        }
    }

    /// The part of a transaction that it carries. A full disk must not stop an entry that has none and [frees](Self::frees).
    #[must_use]
    pub fn part(&self) -> Option<&Part> {
        match self {
            Self::Prepare { part, .. } | Self::Commit { part, .. } => Some(part),
            _ => None,
        }
    }

    /// The locks that it needs, if it carries a part.
    #[must_use]
    pub fn locks(&self) -> Option<crate::machine::transactions::locks::LockSet> {
        match self {
            Self::Prepare { transaction, part }
            | Self::Commit {
                transaction, part, ..
            } => Some(crate::machine::transactions::locks::LockSet::of_part(
                *transaction,
                part,
            )),
            _ => None,
        }
    }

    /// Whether it only removes data, like [`Operation::frees`].
    #[must_use]
    pub fn frees(&self) -> bool {
        match self {
            Self::Recovery(RecoveryOperation::StartArchive { .. } | RecoveryOperation::Load { .. }) => false,
            Self::Repack(operation) => operation.frees(),
            _ => self.part().is_none_or(Part::frees),
        }
    }

    /// The changes to this shard's documents, as an ordinary transaction. It describes a lost entry.
    #[must_use]
    pub fn into_write(self) -> Option<Operation> {
        let (Self::Prepare { part, .. }
        | Self::Commit {
            part,
            prepared: Some(_),
            ..
        }) = self
        else {
            return None;
        };
        let changes = part.actions.into_iter().filter_map(|(_, action)| match action {
            Action::Change { change, .. } => Some(change),
            _ => None,
        });
        Some(Operation::Transact {
            database: part.database,
            changes: changes.collect(),
        })
    }
}

/// Like [`pliantdb_core::Command`], for a [`ShardOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardCommand {
    /// First in the encoding, so that any version can read it.
    pub version: u16,
    pub timestamp: Timestamp,
    pub operation: ShardOperation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardOutcome {
    /// The entry was applied at this timestamp, and has no further result.
    Done(Timestamp),
    Prepared(Prepared),
    /// A schema change has its lock, but earlier transactions are not resolved yet. Repeat the prepare.
    Draining,
    Committed {
        at: Timestamp,
        outcome: Outcome,
    },
    /// An earlier transaction applied this request, with this outcome.
    Duplicate(Outcome),
    /// The change with this number cannot be applied.
    Rejected {
        number: u32,
        rejection: Rejection,
    },
    /// A key is locked, the plan is out of date, or the transaction was aborted. A new attempt may succeed.
    Conflict,
    Decided(Decision),
    /// A restore lacks a block, and must be resumed.
    Gone(String),
    /// Repeating the [`RecoveryOperation`] or [`RepackOperation`] would not help.
    Refused(String),
}

/// A log entry that may have a [`ShardCommand`] instead of an ordinary command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub log: LogEntry,
    pub shard_command: Option<Box<ShardCommand>>,
}

impl From<LogEntry> for Entry {
    fn from(log: LogEntry) -> Self {
        Self {
            log,
            shard_command: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryResult {
    Command(CommandResult),
    /// The command was skipped, because a transaction has locked one of its keys, or a restore is loading the shard.
    Locked,
    Shard(ShardOutcome),
}

/// An entry of a group's log, to be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The log index, starting at 1.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The command, or `None` for an entry that changes no data, such as a leader's initial no-op.
    pub command: Option<Command>,
    /// The new `config` of the group's position, if this entry changes it.
    pub config: Option<Vec<u8>>,
}
