//! A shop on the declared schema in `schema.yaml`, with a unique index, references, includes and write endpoints.
//!
//! - [`workload`]: runs the clients; `generator`: chooses their actions; `client`: sends and records one action
//! - [`history`]: the recorded calls
//! - [`Shop`]: the workload and its checks, for tests in which no request may fail
//! - [`verify`]: runs the checks; `invariants`: checks one response; `visibility`: compares a response with the writes

mod client;
mod generator;
pub mod history;
mod invariants;
mod strict;
#[cfg(test)]
mod tests;
pub mod verify;
mod visibility;
pub mod workload;

pub use strict::{COLLECTIONS, Shop};

/// Low enough that a hot product can sell out.
const INITIAL_STOCK: i64 = 40;
/// The `limit` of the endpoint `history`.
const HISTORY_LIMIT: usize = 10;
