//! The PliantDB server.
//!
//! A program of one's own is a node like `pliant-node`, with schemas and APIs, by [`main`]. Whoever has more in the same
//! process embeds the server: [`config::Settings`] → [`Server::builder`] → [`Server::run`].
//!
//! - `cli`: the commands of `pliant-node`
//! - module [`config`]: every setting, from flags, variables and a file
//! - module [`certificate`]: what a node is known by; module [`backup_place`]: where backups go
//! - module [`encryption`]: where the master key comes from
//! - module [`logging`]: where the log goes, and `traces`: where spans do
//! - `cluster`: the node as a member of a cluster
//! - [`Server`]: listeners, start and shutdown; below it the state that requests share, the metrics, the memory that
//!   requests may take; `admin`: the listener that answers before the others, while the server is `starting`
//! - `file_limit`: divides the file descriptors between storage and connections
//! - `databases`: those that are served, wherever they are; `executor`: carrying out a request by one that is here
//! - `dispatch`: the one place that carries out what is asked (`goes_on`: also when nobody waits for it any more); `access`: who may ask it; `accounts`: users,
//!   roles and API keys; `audit`: what is remembered of all that; `schemas`: the views' code
//! - `patch`: atomic partial updates; `idempotency`: binding idempotency keys to request ids
//! - `quic`, `websocket`: two doors, and `conversation`, what goes on behind both; `certificate`: what they are known by
//! - [`Local`]: the databases for the program that the server is part of
//! - `connections`, `http`: the third, with its routes, one file for each concern

mod access;
mod accounts;
mod admin;
mod allowance;
mod app;
mod audit;
pub mod backup_place;
pub mod certificate;
mod cli;
mod cluster;
pub mod config;
mod connections;
mod conversation;
mod databases;
mod dispatch;
pub mod encryption;
mod executor;
mod file_limit;
mod goes_on;
mod http;
mod idempotency;
mod local;
pub mod logging;
mod metrics;
mod patch;
mod quic;
mod request_memory;
mod schemas;
mod server;
mod starting;
mod token;
mod traces;
mod websocket;

pub use access::{AccessError, JwksError};
pub use audit::AuditError;
pub use certificate::CertificateError;
pub use cli::main;
pub use cluster::{
    ClusterError, JOIN_TOKEN_VARIABLE, JoinTokenError, PlacementNode, PlacementRule, Suitability,
};
pub use local::{Local, LocalDatabase, LocalSnapshot, LocalSubscription};
pub use pliantdb_storage::*;
pub use server::{Addresses, Builder, Embedded, Server, StartError};
pub use token::TokenError;

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The README, and the part of the guide that needs a server, whose code is tested here.
#[cfg(doctest)]
mod documentation {
    #[doc = include_str!("../../../README.md")]
    mod readme {}
    #[doc = include_str!("../../../docs/guide/11-server.md")]
    mod server {}
    #[doc = include_str!("../../../docs/rebalancing.md")]
    mod rebalancing {}
}
