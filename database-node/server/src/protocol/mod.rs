//! The listeners and their protocols. `quic` and `websocket` share `session`, and `app` is the state of all.

pub(crate) mod app;
pub(crate) mod backup_export;
pub(crate) mod connections;
pub(crate) mod http;
mod incoming;
mod outgoing;
pub(crate) mod quic;
pub(crate) mod repack_queue;
pub(crate) mod session;
pub(crate) mod websocket;
