//! Commands: self-contained state changes that can be logged, replicated and applied on any node.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::access::AccountsChange;
use crate::{
    Body, CollectionName, DatabaseName, DocumentId, KeyAction, KeyName, NamespaceName, RequestId, Revision,
    SchemaName, SlotCount, Subslot, Timestamp, ViewDefinition, ViewId,
};

/// The version of the rules by which this build applies commands.
///
/// Every command carries a version. A state machine applies commands of this and all earlier versions, each by its own
/// rules. It halts at a later version rather than diverge from its peers.
///
/// Decoding a command validates its names and IDs by [`crate::name`], [`crate::document_id`] and [`crate::slot`],
/// because storage keys are built from them. Those rules are therefore part of the version: tightening them requires a
/// new version, and older commands must still decode by the older rules. Bodies are not validated again.
///
/// Version 2 gives these commands the same results as version 1, but a request record omits the value that the request
/// set. It also adds rebalancing and placement to a cluster's meta group. Version 3 adds databases with several shards.
/// Version 4 adds declared schemas, and version 5 the task queue. Their rules depend only on reserved names, which no node
/// proposes before that version. Version 6 lets transactions share the locks of references, and lets the leader of a shard
/// promise timestamps to readers. Version 7 adds `shardBy` and `maxShards`. Version 8 ingests snapshots, and suspends a move
/// when its permit closes. Version 9 extends declared schemas, as by relations in expressions and indexes on expressions.
/// Version 10 adds backups and restores by shard, and the archive of writes. Version 11 adds packed segments, repacks, and
/// shard boundaries within a slot, and a request record names its subslot. Version 12 makes write endpoints serializable,
/// checkpoints view builds, and accepts writes while a unique view is built. Version 13 adds read replicas and the planner's peaks.
/// Version 14 adds the usage history.
pub const APPLY_VERSION: u16 = 14;

/// The lowest apply version at which a cluster serves clients. Below it, nodes only replicate and apply their logs, until
/// all of them are upgraded.
pub const MIN_APPLY_VERSION: u16 = 11;

/// A put into this collection stores nothing. It requires that the ranges which a call has scanned are unchanged.
pub const SCAN_CHECKS: &str = "pliantdb.queue.scans";

/// One state change. Applying it is deterministic: it reads no clock and generates nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The rules to apply it by: at most the [`APPLY_VERSION`] of its author and of every node that applies it. This
    /// field must stay first in the encoding, so that any version can read it.
    pub version: u16,
    /// The commit timestamp, greater than that of every earlier command. It becomes the revision of written documents.
    pub timestamp: Timestamp,
    /// The change.
    pub operation: Operation,
}

impl Command {
    /// Creates a command with this build's [`APPLY_VERSION`], for a standalone database. A cluster's leader instead
    /// uses the version that all nodes support.
    #[must_use]
    pub fn new(timestamp: Timestamp, operation: Operation) -> Self {
        Self {
            version: APPLY_VERSION,
            timestamp,
            operation,
        }
    }
}

/// What a command does. Add new variants at the end, because they are encoded by position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Creates an empty database. Rejected if the name is taken.
    CreateDatabase {
        /// The database's name.
        name: DatabaseName,
        /// The number of slots, which cannot be changed later.
        slots: SlotCount,
    },
    /// Deletes a database with everything in it.
    DeleteDatabase {
        /// The database's name.
        name: DatabaseName,
    },
    /// Sets a database's schema and replaces its set of views. A new or changed view starts empty under a new
    /// [`ViewId`], and must be built.
    DefineSchema {
        /// The database.
        database: DatabaseName,
        /// The schema's name.
        schema: SchemaName,
        /// All views of the schema.
        views: Vec<ViewDefinition>,
    },
    /// Changes documents atomically.
    Transact {
        /// The database.
        database: DatabaseName,
        /// The changes. Each sees the effect of the earlier ones.
        changes: Vec<DocumentChange>,
    },
    /// Adds documents to a view that is being built. Documents that have changed since they were read are skipped,
    /// because the write that changed them also indexed them.
    BuildView {
        /// The database.
        database: DatabaseName,
        /// The view.
        view: ViewId,
        /// The documents with their entries.
        documents: Vec<IndexedDocument>,
        /// Whether this is the last batch. The view then becomes ready and replaces its previous version.
        is_last: bool,
    },
    /// Marks a view's build as failed. The view then has no entries.
    FailView {
        /// The database.
        database: DatabaseName,
        /// The view.
        view: ViewId,
        /// Why the build failed.
        reason: String,
    },
    /// Reads and changes one key of the key-value store.
    ChangeKey {
        /// The database.
        database: DatabaseName,
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
        /// The change to the key.
        action: KeyAction,
    },
    /// Removes those of the keys that have expired by the command's timestamp.
    ExpireKeys {
        /// The database.
        database: DatabaseName,
        /// The keys.
        keys: Vec<(NamespaceName, KeyName)>,
    },
    /// Removes older transactions from the change feed. Cursors before that time expire.
    TrimChanges {
        /// The database.
        database: DatabaseName,
        /// The time of the first change to keep.
        before: Timestamp,
    },
    /// An idempotent write. The outcome is recorded, so a retry with the same ID returns it without writing again. A
    /// rejection is not recorded.
    Once {
        /// The database.
        database: DatabaseName,
        /// The request ID. Its time must be within [`crate::DEDUPLICATION_WINDOW`] of the command's timestamp.
        id: RequestId,
        /// The write.
        write: WriteAction,
    },
    /// Removes the recorded outcomes of requests before a time, if they have left the deduplication window.
    ForgetRequests {
        /// The database.
        database: DatabaseName,
        /// The time of the oldest request to keep, in milliseconds since the Unix epoch.
        before: u64,
    },
    /// Changes users, roles or API keys.
    ChangeAccounts(AccountsChange),
    /// Records how far a view's build has come, so that any replica can resume it. From apply version 12.
    CheckpointView {
        /// The database.
        database: DatabaseName,
        /// The view.
        view: ViewId,
        /// One for each segment in which the build has advanced.
        checkpoints: Vec<BuildCheckpoint>,
    },
}

impl Operation {
    /// Creates a write operation. With a request ID, it is idempotent.
    #[must_use]
    pub fn write(database: DatabaseName, write: WriteAction, request: Option<RequestId>) -> Self {
        match (request, write) {
            (Some(id), write) => Self::Once { database, id, write },
            (None, WriteAction::Transact(changes)) => Self::Transact { database, changes },
            (
                None,
                WriteAction::ChangeKey {
                    namespace,
                    key,
                    action,
                },
            ) => Self::ChangeKey {
                database,
                namespace,
                key,
                action,
            },
        }
    }

    /// The inverse of [`Operation::write`]. Returns `None` for maintenance, and for operations that change no documents
    /// or keys.
    #[must_use]
    pub fn into_write(self) -> Option<(DatabaseName, WriteAction)> {
        match self {
            Self::Once { database, write, .. } => Some((database, write)),
            Self::Transact { database, changes } => Some((database, WriteAction::Transact(changes))),
            Self::ChangeKey {
                database,
                namespace,
                key,
                action,
            } => {
                let write = WriteAction::ChangeKey {
                    namespace,
                    key,
                    action,
                };
                Some((database, write))
            }
            _ => None,
        }
    }

    /// The database that the operation changes, or `None` for a change of accounts.
    #[must_use]
    pub fn database(&self) -> Option<&DatabaseName> {
        let database = match self {
            Self::CreateDatabase { name, .. } | Self::DeleteDatabase { name } => name,
            Self::DefineSchema { database, .. }
            | Self::Transact { database, .. }
            | Self::BuildView { database, .. }
            | Self::FailView { database, .. }
            | Self::CheckpointView { database, .. }
            | Self::ChangeKey { database, .. }
            | Self::ExpireKeys { database, .. }
            | Self::TrimChanges { database, .. }
            | Self::Once { database, .. }
            | Self::ForgetRequests { database, .. } => database,
            Self::ChangeAccounts(_) => return None,
        };
        Some(database)
    }

    /// The approximate number of bytes that it adds to a batch, for limiting batch sizes.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::CreateDatabase { name, .. } | Self::DeleteDatabase { name } => name.as_str().len(),
            Self::DefineSchema { views, .. } => views.len() * 64,
            Self::Transact { changes, .. } => size_of_changes(changes),
            Self::BuildView { documents, .. } => documents
                .iter()
                .map(|document| document.id.as_str().len() + size_of_entries(&document.entries))
                .sum(),
            Self::ChangeKey { key, action, .. } => size_of_key_change(key, action),
            Self::ExpireKeys { keys, .. } => keys.len() * 32,
            Self::FailView { reason, .. } => reason.len(),
            Self::CheckpointView { checkpoints, .. } => checkpoints.len() * 64,
            Self::TrimChanges { .. } | Self::ForgetRequests { .. } => 8,
            Self::Once { write, .. } => write.size() + write.outcome_size(),
            Self::ChangeAccounts(change) => change.size(),
        }
    }

    /// Whether it only removes data, and so may use the disk's reserved free space.
    #[must_use]
    pub fn frees(&self) -> bool {
        match self {
            Self::DeleteDatabase { .. }
            | Self::ExpireKeys { .. }
            | Self::TrimChanges { .. }
            | Self::ForgetRequests { .. } => true,
            Self::Transact { changes, .. }
            | Self::Once {
                write: WriteAction::Transact(changes),
                ..
            } => changes.iter().all(DocumentChange::frees),
            Self::ChangeKey { action, .. }
            | Self::Once {
                write: WriteAction::ChangeKey { action, .. },
                ..
            } => matches!(action, KeyAction::Delete { .. }),
            Self::ChangeAccounts(change) => change.frees(),
            _ => false,
        }
    }
}

/// A client write, which a request ID can make idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteAction {
    /// See [`Operation::Transact`].
    Transact(Vec<DocumentChange>),
    /// See [`Operation::ChangeKey`].
    ChangeKey {
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
        /// The change to the key.
        action: KeyAction,
    },
}

impl WriteAction {
    /// The approximate number of bytes that it adds to a batch.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Transact(changes) => size_of_changes(changes),
            Self::ChangeKey { key, action, .. } => size_of_key_change(key, action),
        }
    }

    /// The approximate size of its recorded outcome.
    fn outcome_size(&self) -> usize {
        64 + match self {
            Self::Transact(changes) => changes.iter().map(|change| change.id.as_str().len() + 16).sum(),
            // The key's value is part of the outcome.
            Self::ChangeKey { action, .. } => action.size(),
        }
    }
}

fn size_of_changes(changes: &[DocumentChange]) -> usize {
    changes.iter().map(DocumentChange::size).sum()
}

fn size_of_key_change(key: &KeyName, action: &KeyAction) -> usize {
    key.as_str().len() + action.size()
}

/// One change of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentChange {
    /// The collection. It is created implicitly by its first document.
    pub collection: CollectionName,
    /// The document's ID.
    pub id: DocumentId,
    /// The condition that must hold before the change.
    pub precondition: Precondition,
    /// The change.
    pub action: DocumentAction,
}

impl DocumentChange {
    /// Whether it stores nothing.
    #[must_use]
    pub fn frees(&self) -> bool {
        matches!(self.action, DocumentAction::Delete | DocumentAction::Check)
            || self.collection.as_str() == SCAN_CHECKS
    }

    /// The approximate number of bytes that it adds to a batch.
    fn size(&self) -> usize {
        let address = self.collection.as_str().len() + self.id.as_str().len();
        // The change feed stores the address a second time.
        2 * address
            + match &self.action {
                DocumentAction::Put { body, emitted } | DocumentAction::Create { body, emitted } => {
                    let entries = emitted.iter().map(|emitted| size_of_entries(&emitted.entries));
                    body.as_str().len() + entries.sum::<usize>()
                }
                DocumentAction::Delete | DocumentAction::Check => 0,
            }
    }
}

/// What a change does to its document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DocumentAction {
    /// Writes the whole document. The precondition makes it an insert, an overwrite or an update.
    Put {
        /// The new contents.
        body: Body,
        /// The document's entries in each view that is updated with every write.
        emitted: Vec<Emitted>,
    },
    /// Deletes the document. Rejected if it does not exist.
    Delete,
    /// Checks only the precondition.
    Check,
    /// Inserts a document under a generated ID without checking for an existing one. Such an ID consists of a timestamp
    /// and 74 random bits.
    Create {
        /// The contents.
        body: Body,
        /// As in [`DocumentAction::Put`].
        emitted: Vec<Emitted>,
    },
}

/// The entries that a document emits to one view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emitted {
    /// The view.
    pub view: ViewId,
    /// The entries, in the order in which they were emitted.
    pub entries: Vec<ViewEntry>,
}

/// One entry of a view: an encoded [`crate::Key`] and a JSON value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewEntry {
    /// The key.
    pub key: Vec<u8>,
    /// The value, as JSON.
    pub value: Vec<u8>,
}

fn size_of_entries(entries: &[ViewEntry]) -> usize {
    // Each entry also stores the document's ID, and its key is stored twice.
    entries
        .iter()
        .map(|entry| 2 * entry.key.len() + entry.value.len() + 64)
        .sum()
}

/// A document's entries for a view that is being built.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedDocument {
    /// The document's ID.
    pub id: DocumentId,
    /// The revision that the entries were computed from.
    pub revision: Revision,
    /// The entries.
    pub entries: Vec<ViewEntry>,
}

/// The progress of a view's build in one segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildCheckpoint {
    /// The segment's subslots.
    pub slots: Range<Subslot>,
    /// The view has the entries of all documents up to here.
    pub position: BuildPosition,
    /// The number of documents that the build has processed.
    pub documents: u64,
}

/// A position among a collection's documents, in ID order.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BuildPosition {
    /// Before the first document.
    #[default]
    Start,
    /// Directly after this ID.
    After(DocumentId),
    /// After the last document.
    End,
}

/// A condition on a document's current state. If it does not hold, the write is rejected and changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    /// No condition.
    None,
    /// The document does not exist (insert).
    Absent,
    /// The document exists, at any revision.
    Exists,
    /// The document exists at exactly this revision (update, conditional delete).
    Revision(Revision),
}

impl Precondition {
    /// Whether it holds for a document at the revision `current`, which is `None` if the document does not exist.
    #[must_use]
    pub fn holds(self, current: Option<Revision>) -> bool {
        match self {
            Self::None => true,
            Self::Absent => current.is_none(),
            Self::Exists => current.is_some(),
            Self::Revision(revision) => current == Some(revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyCondition, Number};

    #[test]
    fn round_trips_through_postcard() {
        let time = Timestamp::from_bits(7);
        let change = |action| DocumentChange {
            collection: "orders".parse().unwrap(),
            id: "a/1".parse().unwrap(),
            precondition: Precondition::Revision(Revision::at(time)),
            action,
        };
        let entries = vec![ViewEntry {
            key: vec![1],
            value: b"1".to_vec(),
        }];
        let put = DocumentAction::Put {
            body: Body::parse(b"{\"a\":1}".to_vec()).unwrap(),
            emitted: vec![Emitted {
                view: ViewId::FIRST,
                entries: entries.clone(),
            }],
        };
        let database = DatabaseName::default_database();
        for operation in [
            Operation::CreateDatabase {
                name: "other".parse().unwrap(),
                slots: SlotCount::default(),
            },
            Operation::DeleteDatabase {
                name: "other".parse().unwrap(),
            },
            Operation::Transact {
                database: database.clone(),
                changes: vec![
                    change(put),
                    change(DocumentAction::Delete),
                    change(DocumentAction::Check),
                ],
            },
            Operation::BuildView {
                database: database.clone(),
                view: ViewId::FIRST,
                documents: vec![IndexedDocument {
                    id: "a".parse().unwrap(),
                    revision: Revision::at(time),
                    entries,
                }],
                is_last: true,
            },
            Operation::TrimChanges {
                database: database.clone(),
                before: time,
            },
            Operation::Once {
                database: database.clone(),
                id: RequestId::new(7, 1),
                write: WriteAction::Transact(vec![change(DocumentAction::Delete)]),
            },
            Operation::ForgetRequests { database, before: 7 },
            Operation::ChangeAccounts(AccountsChange::SetRole {
                name: "clerk".parse().unwrap(),
                permissions: vec!["read on collection shop/orders".parse().unwrap()],
            }),
        ] {
            let command = Command::new(time, operation);
            let bytes = postcard::to_stdvec(&command).unwrap();
            assert_eq!(postcard::from_bytes::<Command>(&bytes).unwrap(), command);
            let (version, _) = postcard::take_from_bytes::<u16>(&bytes).unwrap();
            assert_eq!(version, APPLY_VERSION);
        }
    }

    /// Existing logs contain these bytes.
    #[test]
    fn operation_encoding_is_stable() {
        let database = DatabaseName::default_database();
        let write = || WriteAction::ChangeKey {
            namespace: "n".parse().unwrap(),
            key: "k".parse().unwrap(),
            action: KeyAction::Increment {
                by: Number::Integer(1),
            },
        };
        let id = RequestId::new(1, 2);
        let encoded = |operation: Operation| postcard::to_stdvec(&operation).unwrap();
        let without_id = encoded(Operation::write(database.clone(), write(), None));
        assert_eq!(without_id, b"\x06\x07default\x01n\x01k\x01\x00\x02");
        let once = encoded(Operation::write(database.clone(), write(), Some(id)));
        let parts = [
            &b"\x09\x07default\x10"[..],
            &id.to_bytes(),
            b"\x01\x01n\x01k\x01\x00\x02",
        ];
        assert_eq!(once, parts.concat());
        let forget = Operation::ForgetRequests { database, before: 5 };
        assert_eq!(encoded(forget), b"\x0a\x07default\x05");
    }

    #[test]
    fn request_id_adds_little_size_and_does_not_affect_frees() {
        let database = DatabaseName::default_database();
        let delete = || WriteAction::ChangeKey {
            namespace: "n".parse().unwrap(),
            key: "k".parse().unwrap(),
            action: KeyAction::Delete {
                condition: KeyCondition::Always,
            },
        };
        let change = |action| DocumentChange {
            collection: "c".parse().unwrap(),
            id: "1".parse().unwrap(),
            precondition: Precondition::None,
            action,
        };
        let put = || DocumentAction::Put {
            body: Body::parse(format!("\"{}\"", "a".repeat(1000)).into_bytes()).unwrap(),
            emitted: Vec::new(),
        };
        for (write, frees) in [
            (delete(), true),
            (WriteAction::Transact(vec![change(DocumentAction::Delete)]), true),
            (WriteAction::Transact(vec![change(put())]), false),
        ] {
            let plain = Operation::write(database.clone(), write.clone(), None);
            let once = Operation::write(database.clone(), write.clone(), Some(RequestId::new(1, 2)));
            assert_eq!((plain.frees(), once.frees()), (frees, frees));
            assert_eq!(plain.size(), write.size());
            assert!((plain.size() + 16..plain.size() + 200).contains(&once.size()));
        }
    }

    #[test]
    fn decoding_validates_names_but_not_bodies() {
        let bytes = postcard::to_stdvec(&"_not a name").unwrap();
        assert!(postcard::from_bytes::<DatabaseName>(&bytes).is_err());
        let bytes = postcard::to_stdvec(&"{json of another day").unwrap();
        assert_eq!(
            postcard::from_bytes::<Body>(&bytes).unwrap().as_str(),
            "{json of another day"
        );
        assert!(postcard::from_bytes::<Body>(&[1, 0xff]).is_err(), "not UTF-8");
        assert!(postcard::from_bytes::<SlotCount>(&[0]).is_err());
    }
}
