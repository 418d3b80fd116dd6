//! Speaking with database nodes, each by itself, at its admin listener: HTTP/1.1 over TLS.
//!
//! - [`NodeClient`]: what can be asked of a node
//! - [`Standing`]: what a node says of itself and its cluster
//! - [`NodeError`]: why a node did not do what it was asked for
//! - `exchange`: one request and its answer, on a connection of its own
//!
//! A connection lives for one request: a cluster at rest is asked every ten seconds, and what stays open for hundreds of
//! clusters is memory. What is asked and answered is in [`pliantdb_core::admin`].

mod client;
mod error;
mod exchange;
mod rebalance;
#[cfg(test)]
pub mod samples;
mod standing;
#[cfg(test)]
mod tests;

pub use client::{NodeClient, Unusable};
pub use error::NodeError;
pub use exchange::Address;
pub use standing::Standing;
