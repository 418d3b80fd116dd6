//! The state machine of PliantDB on RocksDB, and the embedded database.
//!
//! ```
//! use pliantdb_storage::{Collection, Connection, Database};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, Collection)]
//! #[collection(name = "users")]
//! struct User {
//!     name: String,
//! }
//!
//! # fn main() -> Result<(), pliantdb_storage::Error> {
//! # let directory = tempfile::tempdir().unwrap();
//! # let path = directory.path();
//! let database = Database::open::<User>(path)?;
//! let ada = database.collection::<User>().insert(User { name: "Ada".to_owned() })?;
//! assert_eq!(database.collection::<User>().get(&ada.id)?.unwrap().contents.name, "Ada");
//! # Ok(())
//! # }
//! ```
//!
//! The items of `pliantdb-core` are re-exported here.
//!
//! Each module imports only those below it:
//!
//! - [`check`]: the integrity check of a data directory
//! - `opening`: opens a data directory as an embedded storage or as a cluster node
//! - `recovery`: disaster recovery: [`backup`]s, the continuous archive, restores and [`dump`]s
//! - `embedded`: the blocking interface ([`Storage`], [`Database`]) and the async one ([`AsyncStorage`], [`AsyncDatabase`])
//! - `sharding`: the replicas of shards, splits and merges, and reads and transactions across shards
//! - `engine`: request handling on any store: writes and group commit, views, maintenance and publish/subscribe
//! - `machine`: the state machine, the only code that changes replicated state
//! - `reads`: reads of documents, keys and the change feed, ordered across all segments
//! - `directory`: the data directory: its lock, format, key file and free space
//! - `layout`: the stable encoding of keys, values and backup blocks, and the catalog
//! - `error`: [`StorageError`]
//! - `store`: the ordered key-value store trait, on RocksDB and in memory
//! - [`encryption`]: master keys and ciphers
//! - `resources`: budgets for memory, file descriptors and processor time

#![warn(missing_docs)]
// Warn about slicing and indexing that can panic, except in tests.
#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

// The derive macros refer to this crate by name when it is the user's only PliantDB dependency.
extern crate self as pliantdb_storage;

pub mod check;
mod directory;
mod embedded;
pub mod encryption;
#[allow(missing_docs)]
mod engine;
mod error;
#[cfg(test)]
mod fuzz;
#[allow(missing_docs)]
mod layout;
#[allow(missing_docs)]
pub mod machine;
mod opening;
mod reads;
#[doc(hidden)]
pub mod recovery;
mod resources;
mod sharding;
pub mod store;

pub use embedded::{asynchronous, database, snapshot, storage};
pub use recovery::{backup, dump};
pub use resources::{memory, open_files};
#[doc(hidden)]
pub use sharding::cross_shard as shard;
pub use sharding::replica as group;

pub use directory::disk_space::DiskSpace;
pub use embedded::apis::Apis;
pub use embedded::asynchronous::{AsyncDatabase, AsyncStorage, AsyncSubscription};
pub use embedded::database::{Database, Subscription};
pub use embedded::repack::RepackReport;
#[doc(hidden)]
pub use embedded::shard_replica::ShardReplica;
pub use embedded::snapshot::{AsyncDatabaseSnapshot, DatabaseSnapshot};
pub use embedded::storage::{CHANGE_RETENTION, Options, Stats, Storage};
pub use engine::broker::Broker;
pub use engine::proposer::{Done, Proposer};
pub use engine::writer::{Commit, QUEUE_CAPACITY};
#[doc(hidden)]
pub use engine::writes::into_response;
pub use engine::writes::{MAX_CHANGES, MAX_WRITE_BYTES, generate_document_id};
pub use error::StorageError;
pub use layout::accounts::SharedAccounts;
pub use layout::catalog::{
    Catalog, DatabaseEntry, DatabaseId, DatabaseMetadata, DatabaseState, ViewRecord, ViewState,
};
pub use opening::{node, open_restored, rotate_master_key};
pub use pliantdb_core::{
    APPLY_VERSION, Api, ApiName, Body, Change, ChangeAction, ChangeKind, ChangeOutcome, ChangedDocument,
    ChangesPage, Clock, Collection, CollectionName, CollectionSchema, Collections, Command,
    CommittedTransaction, Connection, DEDUPLICATION_WINDOW, DatabaseName, Document, DocumentAction,
    DocumentChange, DocumentId, Documents, Emit, Emitted, EndpointPage, Error, Expiry, FeedCursor, FeedStart,
    Freshness, Group, GroupId, GroupOf, Id, IndexedDocument, InvalidBody, InvalidDocumentId,
    InvalidFeedCursor, InvalidKey, InvalidKeyName, InvalidName, InvalidRequestId, InvalidRevision,
    InvalidSchema, InvalidSlotCount, InvalidTopic, Key, KeyAction, KeyCondition, KeyList, KeyListing,
    KeyName, KeyOutcome, KeyPage, KeySelection, KeyStatus, KeyValue, List, Listing, MAX_NESTING, Map,
    Message, Named, NamespaceName, Number, Operation, Order, Outcome, Page, Precondition, Query, RawRow,
    Reduce, ReduceFn, Rejection, Request, RequestId, Response, Revision, Row, RowCursor, RowOf,
    RowWithDocument, Rows, Schema, SchemaName, Schematic, Slot, SlotCount, Step, StorageConnection,
    StorageOutput, Stored, Subscriber, TakeSnapshot, Timestamp, Topic, TopicPattern, Transaction,
    TypedDocument, View, ViewDefinition, ViewEntry, ViewId, ViewName, ViewPolicy, ViewQuery, ViewSchema,
    ViewStatus, Views, WriteAction,
};
/// Declared schemas: see [`Database::apply_schema`].
pub use pliantdb_query as query;
#[doc(hidden)]
pub use reads::feed_history::FeedHistory;
pub use reads::reading::Found;
pub use store::encrypted::StateStore;

/// Runs the guide's code as doctests.
#[cfg(doctest)]
mod documentation {
    macro_rules! tested {
        ($($name:ident: $path:literal),*) => {$(
            #[doc = include_str!(concat!("../../../", $path))]
            mod $name {}
        )*};
    }
    tested!(
        first_document: "docs/develop/rust/01-first-document.md",
        collections: "docs/develop/rust/02-collections.md",
        views: "docs/develop/rust/03-views.md",
        transactions: "docs/develop/rust/04-transactions.md",
        key_value: "docs/develop/rust/05-key-value.md",
        messages: "docs/develop/rust/06-messages.md",
        changes: "docs/develop/rust/07-changes.md",
        apis: "docs/develop/rust/08-apis.md",
        storages: "docs/develop/rust/09-storages.md",
        evolution: "docs/develop/rust/10-evolution.md"
    );
}
