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
//! The items of `pliantdb-core` that programs use are re-exported here.
//!
//! Each module imports only those below it:
//!
//! - `internal`: what the other crates of the workspace need; unstable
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
#[doc(hidden)]
pub mod internal;
#[allow(missing_docs)]
mod layout;
#[allow(missing_docs)]
mod machine;
mod opening;
mod reads;
#[allow(missing_docs)]
mod recovery;
mod resources;
#[allow(missing_docs)]
mod sharding;
#[allow(missing_docs)]
mod store;

pub use recovery::{backup, dump};

pub use embedded::apis::Apis;
pub use embedded::asynchronous::{AsyncDatabase, AsyncStorage, AsyncSubscription};
pub use embedded::database::{Database, Subscription};
pub use embedded::repack::RepackReport;
pub use embedded::snapshot::{AsyncDatabaseSnapshot, DatabaseSnapshot};
pub use embedded::storage::{CHANGE_RETENTION, Options, Stats, Storage};
pub use engine::writer::Commit;
pub use engine::writes::{MAX_CHANGES, MAX_WRITE_BYTES};
pub use error::StorageError;
pub use opening::rotate_master_key;
pub use pliantdb_core::{
    Api, ApiName, Body, Change, ChangeAction, ChangeKind, ChangeOutcome, ChangedDocument, ChangesPage,
    Collection, CollectionName, CollectionSchema, Collections, CommittedTransaction, Connection,
    DEDUPLICATION_WINDOW, DatabaseName, Document, DocumentId, Documents, Emit, EndpointPage, Error, Expiry,
    FeedCursor, FeedStart, Freshness, Group, GroupOf, Id, InvalidBody, InvalidDocumentId, InvalidFeedCursor,
    InvalidKey, InvalidKeyName, InvalidName, InvalidRequestId, InvalidRevision, InvalidSchema,
    InvalidSlotCount, InvalidTopic, Key, KeyAction, KeyCondition, KeyList, KeyListing, KeyName, KeyOutcome,
    KeyPage, KeySelection, KeyStatus, KeyValue, List, Listing, MAX_NESTING, Map, Message, Named,
    NamespaceName, Number, Order, Page, Precondition, Query, RawRow, Reduce, ReduceFn, Refusal, Rejection,
    Request, RequestId, Response, Revision, Row, RowCursor, RowOf, RowWithDocument, Rows, Schema, SchemaName,
    Schematic, Slot, SlotCount, Step, StorageConnection, StorageOutput, Stored, Subscriber, TakeSnapshot,
    Timestamp, Topic, TopicPattern, Transaction, TypedDocument, View, ViewDefinition, ViewId, ViewName,
    ViewPolicy, ViewQuery, ViewSchema, ViewStatus, Views,
};
/// Declared schemas: see [`Database::apply_schema`].
pub use pliantdb_query as query;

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
