//! The PliantDB server.
//!
//! Call [`main`] to build a binary that works like `pliant-node` and adds your schemas and APIs. To embed the server in
//! a larger process, use [`config::Settings`] → [`Server::builder`] → [`Server::run`].
//!
//! Each module imports only those below it:
//!
//! - `cli`: the entry point of `pliant-node`, and `serve`; most other commands are in the crate `pliantdb-cli`
//! - `server`: startup, shutdown, the admin listener and the task worker
//! - `protocol`: HTTP, QUIC and WebSocket
//! - `dispatch`: authorizes and executes every request, with idempotency keys and the response cache
//! - `access`: authentication, accounts and the audit log
//! - `backend`: standalone, clustered or remote databases, and their task queue
//! - `cluster`: membership, routing, and requests across shards
//! - `execution`: executes work on a local database
//! - `backup_destination`: backup destinations
//! - `telemetry`: metrics, logs and traces
//! - `limits`: memory and file descriptors
//! - `security`: certificates, keys, tokens and login sessions
//! - `config`: settings from flags, environment variables and a file

#![warn(missing_docs)]

mod access;
mod backend;
mod backup_destination;
mod cli;
mod cluster;
pub mod config;
mod dispatch;
mod execution;
mod limits;
mod protocol;
mod security;
mod server;
mod telemetry;

pub use access::audit::AuditError;
pub use access::{AccessError, JwksError};
pub use backend::local::{Local, LocalDatabase, LocalSnapshot, LocalSubscription};
pub use cli::main;
pub use cluster::admin::{
    ClusterError, JOIN_TOKEN_VARIABLE, JoinTokenError, PlacementNode, PlacementRule, Suitability,
};
pub use config::role::{Role, StorageNodes};
pub use pliantdb_storage::{
    Api, ApiName, Apis, AsyncDatabase, AsyncDatabaseSnapshot, AsyncStorage, AsyncSubscription, Body,
    CHANGE_RETENTION, Change, ChangeAction, ChangeKind, ChangeOutcome, ChangedDocument, ChangesPage,
    Collection, CollectionName, CollectionSchema, Collections, Commit, CommittedTransaction, Connection,
    DEDUPLICATION_WINDOW, Database, DatabaseName, DatabaseSnapshot, Document, DocumentId, Documents, Emit,
    EndpointPage, Error, Expiry, FeedCursor, FeedStart, Freshness, Group, GroupOf, Id, InvalidBody,
    InvalidDocumentId, InvalidFeedCursor, InvalidKey, InvalidKeyName, InvalidName, InvalidRequestId,
    InvalidRevision, InvalidSchema, InvalidSlotCount, InvalidTopic, Key, KeyAction, KeyCondition, KeyList,
    KeyListing, KeyName, KeyOutcome, KeyPage, KeySelection, KeyStatus, KeyValue, List, Listing, MAX_CHANGES,
    MAX_NESTING, MAX_WRITE_BYTES, Map, Message, Named, NamespaceName, Number, Options, Order, Page,
    Precondition, Query, RawRow, Reduce, ReduceFn, Refusal, Rejection, RepackReport, Request, RequestId,
    Response, Revision, Row, RowCursor, RowOf, RowWithDocument, Rows, Schema, SchemaName, Schematic, Slot,
    SlotCount, Stats, Step, Storage, StorageConnection, StorageError, StorageOutput, Stored, Subscriber,
    Subscription, TakeSnapshot, Timestamp, Topic, TopicPattern, Transaction, TypedDocument, View,
    ViewDefinition, ViewId, ViewName, ViewPolicy, ViewQuery, ViewSchema, ViewStatus, Views, encryption,
    query,
};
pub use security::certificate;
pub use security::certificate::CertificateError;
pub use security::token::TokenError;
pub use server::{Addresses, Builder, Embedded, Server, StartError};
pub use telemetry::logging;

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The built-in API through which stateless processes reach a storage node.
const STORAGE_API: &str = "pliantdb.storage";

/// Runs the examples of the README and of the docs pages that need a server as doctests.
#[cfg(doctest)]
mod documentation {
    #[doc = include_str!("../../../docs/getting-started.md")]
    mod readme {}
    #[doc = include_str!("../../../docs/develop/rust/11-server.md")]
    mod server {}
    #[doc = include_str!("../../../docs/production/rebalancing.md")]
    mod rebalancing {}
}
