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
//!
//! - `schema`: the YAML [`definition`], and its compiled model, collections, indexes and relations
//! - `endpoint`, `expression`, `migration`: the other compiled parts of a schema
//! - `planning`: queries, their lookups and semi-joins, and the indexes and shards that serve them
//! - `execution`: calls, reads, writes and the rewriting of transactions
//! - `values`: JSON values, keys, field paths and regular expressions
//! - [`meter`]: the limits on the work of expressions, and its cancellation
//! - [`admin`]: schema changes; [`export`]: generated clients and API descriptions

#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

pub mod admin;
mod endpoint;
mod error;
mod execution;
pub mod export;
mod expression;
pub mod limits;
pub mod meter;
mod migration;
mod planning;
mod schema;
mod values;

pub use schema::definition;

pub use endpoint::Endpoint;
pub use error::{SchemaError, SchemaErrors, Violation, Violations};
pub use execution::call::{Call, Checked, Parameters, User};
pub use execution::find::{Find, Found};
pub use execution::protocol::{Partial, RawDocument, Read, Reader, Scan, Store};
pub use execution::replay::Replay;
pub use execution::rewrite::{Additions, Conclusion, VERSION_MEMBER};
pub use execution::scan_check::{SCAN_CHECK_VERSION, ScanCheck};
pub use execution::sealing::{CursorKey, CursorSeal};
pub use execution::writing::conflicts::Conflicts;
pub use execution::writing::receipts::{RECEIPTS, Receipt};
pub use execution::writing::{CombinedWrites, Writes};
pub use planning::explain::{Explanation, QueryPlan};
pub use planning::footprint::Footprint;
pub use planning::location::Location;
pub use schema::corrected::CORRECTED_SCHEMA_VERSION;
pub use schema::definition::Definition;
pub use schema::infer::Inference;
pub use schema::model::Model;
pub use schema::plaintext::PLAINTEXT_VERSION;
pub use schema::shard_key::{SHARD_BY_VIEW, id_prefix, may_violate_shard_by, shard_key_of_unique};
pub use schema::views::{
    CONVERSION_VIEW, RESERVED_PREFIX, is_colocated_guard_collection, is_guard_collection,
    is_queue_collection, is_reserved, is_system_collection,
};
pub use schema::{Record, Schema};
pub use values::json::parse_timestamp;
pub use values::merge::merge as merge_patch;
