//! The client of the database nodes' admin API: HTTP/1.1 over TLS, addressed to individual nodes.
//!
//! - [`NodeClient`]: the requests
//! - [`NodeReport`]: a node's view of itself and its cluster
//! - [`NodeError`]: why a request failed
//! - `exchange`: one request and response on a new connection
//!
//! Connections are not pooled: an idle cluster is polled only every ten seconds, and open connections to hundreds of
//! clusters would cost memory. The message types are in [`pliantdb_core::admin`].

mod accounts;
mod client;
mod error;
mod exchange;
mod queue;
mod rebalance;
mod recovery;
mod report;
#[cfg(test)]
pub mod samples;
mod schema;
#[cfg(test)]
pub(crate) mod tests;

pub use accounts::{ListedKey, ListedUser};
pub use client::{InvalidCredentials, NodeClient};
pub use error::{NodeError, single_line};
pub use exchange::Address;
pub use rebalance::Layout;
pub use recovery::{ArchiverReport, archiver_report};
pub use report::NodeReport;
pub use schema::SchemaDiagnostics;
