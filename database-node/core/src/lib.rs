//! PliantDB's data model and client API: documents, collections, views, transactions, keys, messages and errors.
//!
//! Start with [`Connection`]. Embedded and remote databases implement it, so the same code works with both. This crate
//! is deterministic and builds for `wasm32`: it does no I/O, starts no threads, reads no clock and uses no randomness.
//!
//! Defining your data:
//! - module [`collection`]: [`Collection`], a document type, and [`Stored`], a document with its ID and revision
//! - module [`view`]: [`View`], [`Map`] and [`Reduce`], for secondary indexes and aggregates
//! - module [`schema`]: [`Schema`], a set of collections, and [`Schematic`], its type-erased form
//! - module [`api`]: [`Api`], a custom request type
//!
//! Using a database:
//! - module [`connection`]: [`Connection`], the entry point to everything below
//! - module [`documents`]: [`Documents`], reads and writes on one collection
//! - module [`transaction`]: [`Transaction`], atomic changes to several documents
//! - module [`view_query`]: [`ViewQuery`]
//! - module [`endpoint`]: [`EndpointPage`], the response of a declared endpoint
//! - module [`keys`]: [`KeyValue`], the key-value store, whose types are in [`key_value`]
//! - module [`topic`]: [`Topic`] and [`TopicPattern`], for publish/subscribe
//! - module [`inbox`]: [`Inbox`], a subscriber's message queue
//! - module [`feed`]: [`FeedCursor`], a position in the change feed
//! - module [`consistency`]: [`Consistency`] and [`Position`], for reads from replicas
//! - module [`error`]: [`Error`]
//! - module [`access`]: users, roles, API keys and [`access::Permission`]
//! - module [`request`]: [`Request`] and [`Response`], the untyped form of all operations
//! - module [`protocol`]: the wire protocol for QUIC and WebSocket
//! - module [`admin`]: the JSON types of the cluster admin API
//!
//! Stored values:
//! - module [`name`]: validated names of databases, collections, schemas, views, namespaces and APIs
//! - module [`document_id`]: [`DocumentId`]; module [`id`] maps Rust types to it
//! - module [`body`]: [`Body`], a validated JSON value, stored exactly as sent
//! - module [`timestamp`]: [`Timestamp`] and the hybrid logical [`Clock`]
//! - module [`revision`]: [`Revision`], the commit timestamp of a document's last write
//! - module [`document`]: [`Document`], an untyped document
//! - module [`slot`]: [`Slot`] and [`SlotCount`], the hash partitions of a database
//! - module [`key`]: [`Key`], the order-preserving encoding of view keys; module [`key_json`] has their JSON form
//!
//! The state machine:
//! - module [`command`]: [`Command`], the only way to change state
//! - module [`request_id`]: [`RequestId`], which makes retried writes idempotent
//! - module [`group_id`]: [`GroupId`], which identifies a consensus group
//! - module [`outcome`]: [`Outcome`] and [`Rejection`], the results of a command

#![warn(missing_docs)]
// Slicing and indexing can panic, so only tests may use them.
#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

// The derive macros refer to this crate by name, including in its own tests.
extern crate self as pliantdb_core;

pub mod access;
pub mod admin;
pub mod api;
#[doc(hidden)]
pub mod backoff;
pub mod body;
pub mod collection;
pub mod command;
pub mod connection;
pub mod consistency;
pub mod document;
pub mod document_id;
pub mod documents;
pub mod endpoint;
pub mod error;
pub mod feed;
#[cfg(test)]
mod fuzz;
pub mod group_id;
pub mod id;
pub mod inbox;
pub mod key;
pub mod key_json;
pub mod key_value;
pub mod keys;
pub mod name;
pub mod outcome;
pub mod protocol;
pub mod request;
pub mod request_id;
pub mod revision;
pub mod schema;
mod shorten;
pub mod slot;
#[doc(hidden)]
pub mod sync;
pub mod timestamp;
pub mod topic;
pub mod transaction;
#[doc(hidden)]
pub mod units;
pub mod view;
pub mod view_query;

pub use api::Api;
pub use body::{Body, InvalidBody, MAX_NESTING};
pub use collection::{Collection, Named, Stored};
pub use command::{
    APPLY_VERSION, Command, DocumentAction, DocumentChange, Emitted, IndexedDocument, Operation,
    Precondition, ViewEntry, WriteAction,
};
pub use connection::{
    Connection, Step, StorageConnection, StorageOutput, Subscriber, TakeSnapshot, run_steps, run_steps_async,
};
pub use consistency::{Consistency, InvalidPosition, LatestPosition, Position};
pub use document::Document;
pub use document_id::{DocumentId, InvalidDocumentId};
pub use documents::{Documents, List};
pub use endpoint::EndpointPage;
pub use error::Error;
pub use feed::{FeedCursor, InvalidFeedCursor};
pub use group_id::GroupId;
pub use id::Id;
pub use inbox::Inbox;
pub use key::{InvalidKey, Key};
pub use key_json::InvalidKeyJson;
pub use key_value::{
    Expiry, InvalidKeyName, KeyAction, KeyCondition, KeyName, KeyOutcome, KeyStatus, Number,
};
pub use keys::{KeyList, KeyValue};
pub use name::{
    ApiKeyName, ApiName, CollectionName, DatabaseName, InvalidName, NamespaceName, RoleName, SchemaName,
    UserName, ViewName,
};
pub use outcome::{ChangeOutcome, Outcome, Rejection};
pub use pliantdb_macros::{Api, Collection, Schema, View};
pub use request::{
    Change, ChangeAction, ChangeKind, ChangedDocument, ChangesPage, CommittedTransaction, FeedStart,
    Freshness, Group, KeyListing, KeyPage, KeySelection, Listing, Message, Order, Page, Query, RawRow,
    Request, Response, RowCursor, Rows, ViewStatus,
};
pub use request_id::{DEDUPLICATION_WINDOW, InvalidRequestId, RequestId};
pub use revision::{InvalidRevision, Revision};
pub use schema::{
    CollectionSchema, Collections, InvalidSchema, Schema, Schematic, TypedDocument, ViewSchema, Views,
};
pub use shorten::shorten;
pub use slot::{InvalidSlotCount, Slot, SlotCount};
pub use timestamp::{Clock, Timestamp};
pub use topic::{InvalidTopic, Topic, TopicPattern};
pub use transaction::Transaction;
pub use view::{Emit, Map, Reduce, ReduceFn, View, ViewDefinition, ViewId, ViewPolicy};
pub use view_query::{GroupOf, Row, RowOf, RowWithDocument, ViewQuery};

#[doc(hidden)]
pub use self::{
    connection::{Answer, converse, converse_async},
    request_id::REQUEST_MEMORY,
};
