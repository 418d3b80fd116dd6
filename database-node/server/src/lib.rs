//! The PliantDB server.
//!
//! Call [`main`] to build a binary that works like `pliant-node` and adds your schemas and APIs. To embed the server in
//! a larger process, use [`config::Settings`] → [`Server::builder`] → [`Server::run`].
//!
//! - `cli`: the entry point of `pliant-node`, and `serve`; most other commands are in the crate `pliantdb-cli`
//! - module [`config`]: settings from flags, environment variables and a file
//! - module [`certificate`]: TLS certificates; module [`backup_place`]: backup destinations
//! - module [`encryption`]: loading the master key; module [`logging`] and `traces`: log output and span export
//! - `cluster`: cluster membership and administration
//! - [`Server`]: listeners, startup and shutdown; `app`: shared request state; `request_memory`
//! - `metrics`: counters that requests update; `collectors`: metrics that are sampled on each scrape
//! - `admin`: the admin listener, which starts first and reports the `startup_progress`
//! - `file_limit`: divides the file descriptors between storage and connections
//! - [`Role`]: what the process does; `queue`: tasks, their broker and their workers
//! - `databases`: standalone, clustered or remote databases; `executor`: executes a request on a local database
//! - `dispatch`: authorizes and executes every request; `detach`: finishes a write after its client cancels
//! - `access`: authentication; `accounts`: users, roles and API keys; `audit`: the audit log; `schemas`: view code
//! - `login_sessions`: the sessions of logged-in users; `secrets`: random tokens and their hashes
//! - `patch`: atomic partial updates; `idempotency`: binding idempotency keys to request ids
//! - `quic`, `websocket`: the transports of the binary protocol; `session`: the protocol logic that they share
//! - `connections`, `http`: the HTTP listener and its routes
//! - [`Local`]: in-process access to the databases

#![warn(missing_docs)]

mod access;
mod accounts;
mod admin;
mod app;
mod audit;
mod backup_export;
pub mod backup_place;
pub mod certificate;
mod cli;
mod cluster;
mod cluster_node;
mod collectors;
pub mod config;
mod connections;
mod databases;
mod detach;
mod dispatch;
pub mod encryption;
mod executor;
mod file_limit;
mod http;
mod idempotency;
mod local;
pub mod logging;
mod login_sessions;
mod metrics;
mod patch;
mod queue;
mod quic;
mod read_budget;
mod request_memory;
mod response_cache;
mod role;
mod router;
mod schemas;
mod secrets;
mod server;
mod session;
mod startup_progress;
mod token;
mod traces;
mod websocket;
mod work;

pub use access::{AccessError, JwksError};
pub use audit::AuditError;
pub use certificate::CertificateError;
pub use cli::main;
pub use cluster::{
    ClusterError, JOIN_TOKEN_VARIABLE, JoinTokenError, PlacementNode, PlacementRule, Suitability,
};
pub use local::{Local, LocalDatabase, LocalSnapshot, LocalSubscription};
pub use pliantdb_storage::*;
pub use role::{Role, StorageNodes};
pub use server::{Addresses, Builder, Embedded, Server, StartError};
pub use token::TokenError;

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs the examples of the README and of the docs pages that need a server as doctests.
#[cfg(doctest)]
mod documentation {
    #[doc = include_str!("../../../docs/getting-started.md")]
    mod readme {}
    #[doc = include_str!("../../../docs/guide/11-server.md")]
    mod server {}
    #[doc = include_str!("../../../docs/rebalancing.md")]
    mod rebalancing {}
}
