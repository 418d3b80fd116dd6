//! The transport between cluster nodes: QUIC with mutual TLS.
//!
//! Connections are one-directional: each node dials the peers that it sends to, and receives on the connections that
//! they dial. Nodes therefore never have to agree on which of two connections to keep, each connection uses the address
//! that its dialer knows, and a failure in one direction does not affect the other.
//!
//! ```text
//!  node thread ---put--> outbox --take--> control stream ----\
//!                          |  \---take--> log stream ---------\
//!                          \------take--> snapshot stream -----> connection ==> Handle::receive_sized
//!  tasks ---------------> request channels and streams -------/
//! ```
//!
//! - `certificates`: the cluster CA, node certificates and peer verification
//! - `join`: join tokens, and exchanging one for a certificate
//! - `network`: the entry point, and [`Sender`], the driver's transport
//! - `hooks`: callbacks for incoming traffic
//! - `connection`: outgoing and incoming connections, TLS, the handshake and close codes
//! - `streams`: framing, queueing, sending and receiving envelopes, and request/response RPC
//! - `seeds`: peer discovery for a joining node; `discovery`: for a member whose peers have moved
//! - [`socket`]: dual-stack sockets and canonical peer addresses
//! - `runtime`: the transport's own threads
//! - `options`, `shared`, `counters`

#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

mod certificates;
mod connection;
mod counters;
mod discovery;
mod hooks;
mod join;
mod network;
mod options;
mod runtime;
mod seeds;
mod shared;
pub mod socket;
mod streams;

pub use certificates::{
    Authority, CertificateError, CertificateFiles, Credentials, Fingerprint, NODE_URI, NodeKey,
};
pub use counters::Counters;
pub use hooks::{ForeignPeer, Hooks, TransportEvent};
pub use join::{
    JoinError, JoinService, JoinToken, JoinTokens, MalformedToken, TokenError, obtain_certificate,
};
pub use network::{BindError, Network, PeerStatus, Sender};
pub use options::Options;
pub use runtime::yield_to_ready_tasks;
pub use streams::pool::Pool;
pub use streams::requests::{MAX_REQUEST, RequestError};
pub use streams::response::MAX_RESPONSE;
