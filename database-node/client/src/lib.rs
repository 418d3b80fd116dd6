//! The Rust client for PliantDB servers and clusters.
//!
//! Remote and embedded databases implement the same [`Connection`] trait, so the same code works with both:
//!
//! ```no_run
//! use pliantdb_client::{Client, Collection, Connection, Options, StorageConnection};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, Collection)]
//! #[collection(name = "users")]
//! struct User {
//!     name: String,
//! }
//!
//! # fn main() -> Result<(), pliantdb_client::Error> {
//! let server = Client::connect("pliant://db.example.com", Options::default())?;
//! let database = server.database::<User>("default")?;
//! let ada = database.collection::<User>().insert(User { name: "Ada".to_owned() })?;
//! assert_eq!(database.collection::<User>().get(&ada.id)?.unwrap().contents.name, "Ada");
//! # Ok(())
//! # }
//! ```
//!
//! The client reconnects after a lost connection, to another cluster node if necessary, and restores its subscriptions.
//! It retries idempotent requests: reads, and writes, which the server deduplicates by request ID. Other requests (API
//! calls, publishes, deletes by view) fail with [`Error::Disconnected`] when their outcome is unknown.
//!
//! - [`address`]: [`Address`], the URL of a server
//! - [`options`]: [`Options`], including certificate verification
//! - `link`: QUIC, WebSocket and browser WebSocket transports; `session`: one connection
//! - `nodes`: known cluster nodes and node selection; `routing`: which leader a request is for
//! - [`client`]: [`AsyncClient`], which manages connections and retries
//! - [`database`]: [`AsyncRemoteDatabase`], its subscriptions and snapshots
//! - [`blocking`]: [`Client`] and [`RemoteDatabase`], the blocking API (not available in browsers)
//!
//! This crate re-exports all of `pliantdb-core`.

#![warn(missing_docs)]
#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

// The derive macros refer to this crate by name when it is the user's only dependency.
extern crate self as pliantdb_client;

pub mod address;
#[cfg(not(target_arch = "wasm32"))]
pub mod blocking;
pub mod client;
pub mod database;
mod link;
mod nodes;
pub mod options;
mod route_hints;
mod routing;
mod runtime;
mod session;

pub use address::{Address, InvalidAddress};
#[cfg(not(target_arch = "wasm32"))]
pub use blocking::{Client, RemoteDatabase, RemoteSnapshot, RemoteSubscription};
pub use client::AsyncClient;
pub use database::{AsyncRemoteDatabase, AsyncRemoteSnapshot, AsyncRemoteSubscription};
pub use options::{Options, Trust};
pub use pliantdb_core::protocol::{Credentials, Secret};
pub use pliantdb_core::*;

/// The return type of asynchronous calls.
pub type Future<T> = std::pin::Pin<Box<dyn std::future::Future<Output = Result<T, Error>> + Send>>;
