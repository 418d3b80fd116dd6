//! Declared schemas: typed fields, indexes, relations, endpoints and migrations, defined in YAML instead of Rust.
//!
//! This crate does no I/O. A storage gives it documents through the [`Store`], [`Reader`] and [`admin::Host`] traits.
//! `docs/decisions/0013-declared-schemas.md` explains the design.
//!
//! ```text
//! definition ──► model ──► schema            one or two versions, and the views that they need
//!                  │          ├─ rewrite     validates a transaction, and enforces references
//!                  │          └─ admin       apply, status, confirm, rollback
//!                  └─ endpoint ──► call ──► read, write ──► select (on each shard) ──► plan
//! ```

#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

pub mod admin;
mod aggregate;
mod call;
mod collection;
pub mod definition;
mod endpoint;
mod error;
mod explain;
pub mod export;
mod expression;
mod fan_out;
mod filter;
mod index;
mod infer;
mod json;
mod key;
pub mod limits;
mod location;
mod migration;
mod model;
mod path;
mod plan;
mod projection;
mod query;
mod read;
mod references;
mod relation;
mod replay;
mod rewrite;
mod route;
mod schema;
mod sealing;
mod select;
mod shard_key;
mod sort;
mod validation;
mod views;
mod write;

pub use call::{Call, Parameters, User};
pub use definition::Definition;
pub use endpoint::Endpoint;
pub use error::{Refusal, SchemaError, SchemaErrors, Violation, Violations};
pub use explain::Explanation;
pub use infer::Inference;
pub use json::parse_timestamp;
pub use location::Location;
pub use model::Model;
pub use replay::Replay;
pub use rewrite::{Additions, Conclusion, VERSION_MEMBER};
pub use schema::{Record, Schema};
pub use sealing::{CursorKey, CursorSeal};
pub use select::{Partial, RawDocument, Read, Reader, Scan, Store};
pub use shard_key::{SHARD_BY_VERSION, SHARD_BY_VIEW, id_prefix, shard_key_of_unique};
pub use views::{
    CONVERSION_VIEW, RESERVED_PREFIX, is_colocated_guard_collection, is_guard_collection,
    is_queue_collection, is_reserved, is_system_collection,
};
pub use write::{CombinedWrites, Writes};
