//! Transport tests over loopback sockets.

#![allow(clippy::panic, clippy::unwrap_used, reason = "tests")]

mod addresses;
mod certificates;
mod discovery;
mod envelopes;
mod join;
mod raw_peer;
mod relay;
mod requests;
mod sockets;
mod testbed;
mod three_nodes;
