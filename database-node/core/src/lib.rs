//! PliantDB's data model and client API: documents, collections, views, transactions, keys, messages and errors.
//!
//! Start with [`Connection`]. Embedded and remote databases implement it, so the same code works with both. This crate
//! is deterministic and builds for `wasm32`: it does no I/O, starts no threads, reads no clock and uses no randomness.
//!
//! Defining your data (`definition/`):
//! - module [`collection`]: [`Collection`], a document type, and [`Stored`], a document with its ID and revision
//! - module [`view`]: [`View`], [`Map`] and [`Reduce`], for secondary indexes and aggregates
//! - module [`schema`]: [`Schema`], a set of collections, and [`Schematic`], its type-erased form
//! - module [`api`]: [`Api`], a custom request type
//!
//! Using a database (`client/`):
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
//! - module [`request`]: [`Request`] and [`Response`], the untyped form of all operations
//!
//! Shared by clients and servers:
//! - module [`error`]: [`Error`]
//! - module [`access`]: users, roles, API keys and [`access::Permission`]
//! - module [`protocol`]: the wire protocol for QUIC and WebSocket
//! - module [`admin`]: the JSON types of the cluster admin API
//!
//! Stored values (`values/`):
//! - module [`name`]: validated names of databases, collections, schemas, views, namespaces and APIs
//! - module [`document_id`]: [`DocumentId`]; module [`id`] maps Rust types to it
//! - module [`body`]: [`Body`], a validated JSON value, stored exactly as sent
//! - module [`timestamp`]: [`Timestamp`] and the hybrid logical [`Clock`]
//! - module [`revision`]: [`Revision`], the commit timestamp of a document's last write
//! - module [`document`]: [`Document`], an untyped document
//! - module [`slot`]: [`Slot`] and [`SlotCount`], the hash partitions of a database
//! - module [`key`]: [`Key`], the order-preserving encoding of view keys; module [`key_json`] has their JSON form
//!
//! The state machine (`machine/`):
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
mod client;
mod definition;
pub mod error;
#[cfg(test)]
mod fuzz;
mod machine;
pub mod protocol;
mod util;
mod values;

pub use client::{
    connection, consistency, documents, endpoint, feed, inbox, key_value, keys, request, topic, transaction,
    view_query,
};
pub use definition::{api, collection, schema, view};
pub use machine::{command, group_id, outcome, request_id};
pub use util::{backoff, failure, sync, units};
pub use values::{body, document, document_id, id, key, key_json, name, revision, slot, timestamp};

pub use client::connection::{
    Connection, Step, StorageConnection, StorageOutput, Subscriber, TakeSnapshot, run_steps, run_steps_async,
};
pub use client::consistency::{Consistency, InvalidPosition, LatestPosition, Position};
pub use client::documents::{Documents, List};
pub use client::endpoint::EndpointPage;
pub use client::feed::{FeedCursor, InvalidFeedCursor};
pub use client::inbox::Inbox;
pub use client::key_value::{
    Expiry, InvalidKeyName, KeyAction, KeyCondition, KeyName, KeyOutcome, KeyStatus, Number,
};
pub use client::keys::{KeyList, KeyValue};
pub use client::request::{
    Change, ChangeAction, ChangeKind, ChangedDocument, ChangesPage, CommittedTransaction, FeedStart,
    Freshness, Group, KeyListing, KeyPage, KeySelection, Listing, Message, Order, Page, Query, RawRow,
    Request, Response, RowCursor, Rows, ViewStatus,
};
pub use client::topic::{InvalidTopic, Topic, TopicPattern};
pub use client::transaction::Transaction;
pub use client::view_query::{GroupOf, Row, RowOf, RowWithDocument, ViewQuery};
pub use definition::api::Api;
pub use definition::collection::{Collection, Named, Stored};
pub use definition::schema::{
    CollectionSchema, Collections, InvalidSchema, Schema, Schematic, TypedDocument, ViewSchema, Views,
};
pub use definition::view::{Emit, Map, Reduce, ReduceFn, View, ViewDefinition, ViewId, ViewPolicy};
pub use error::{Error, Refusal};
pub use machine::command::{
    APPLY_VERSION, BuildCheckpoint, BuildPosition, Command, DocumentAction, DocumentChange, Emitted,
    IndexedDocument, MIN_APPLY_VERSION, Operation, Precondition, SCAN_CHECKS, ViewEntry, WriteAction,
};
pub use machine::group_id::GroupId;
pub use machine::outcome::{ChangeOutcome, Outcome, Rejection};
pub use machine::request_id::{DEDUPLICATION_WINDOW, InvalidRequestId, RequestId};
pub use pliantdb_macros::{Api, Collection, Schema, View};
pub use util::shorten::shorten;
pub use values::body::{Body, InvalidBody, MAX_NESTING};
pub use values::document::Document;
pub use values::document_id::{DocumentId, InvalidDocumentId};
pub use values::id::Id;
pub use values::key::{InvalidKey, Key};
pub use values::key_json::InvalidKeyJson;
pub use values::name::{
    ApiKeyName, ApiName, CollectionName, DatabaseName, InvalidName, NamespaceName, RoleName, SchemaName,
    UserName, ViewName,
};
pub use values::revision::{InvalidRevision, Revision};
pub use values::slot::{InvalidSlotCount, Slot, SlotCount};
pub use values::subslot::{SEGMENTS_VERSION, Subslot};
pub use values::timestamp::{Clock, Timestamp};
