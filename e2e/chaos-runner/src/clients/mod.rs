//! The workload, over every protocol.
//!
//! - [`command`]: protocol-independent commands and replies
//! - [`http`], [`remote`]: the HTTP client, and the Rust client for WebSocket and QUIC
//! - [`recorder`]: records the history
//! - [`keys`]: the current working set
//! - [`writer`]: reads and writes
//! - [`shards`]: gives the database several shards; [`bank`]: transfers between accounts, with a constant total
//! - [`followers`], [`messages`]: change feed followers, and publish/subscribe
//! - [`probe`]: health checks for nodes, subscribers and followers
//! - [`final_reads`]: reads the final state from every node

pub mod bank;
pub mod command;
pub mod final_reads;
pub mod followers;
pub mod http;
pub mod keys;
pub mod messages;
pub mod probe;
pub mod recorder;
pub mod remote;
pub mod shards;
pub mod writer;

use std::sync::Arc;
use std::time::Duration;

use crate::testbed::node::Endpoint;
use recorder::Recorder;

/// The state that all clients share.
pub struct Shared {
    /// The nodes.
    pub endpoints: Vec<Arc<Endpoint>>,
    /// The administrator's token.
    pub token: String,
    /// How long a client retries an operation.
    pub operation_timeout: Duration,
    /// The history recorder.
    pub recorder: Recorder,
    /// The current working set.
    pub keys: keys::Keys,
    /// When each subscriber and follower last received data.
    pub last_contact: probe::LastContact,
    /// The progress of the run.
    pub state: tokio::sync::watch::Sender<State>,
}

/// The progress of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct State {
    /// The number of completed rounds.
    pub rounds: usize,
    /// Whether writers and the publisher must stop.
    pub is_ending: bool,
    /// Whether subscribers and followers must stop.
    pub is_over: bool,
}

impl Shared {
    /// Whether writers and the publisher must stop.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.state.borrow().is_ending
    }

    /// The endpoint at `index`, modulo the number of nodes.
    #[must_use]
    pub fn endpoint(&self, index: usize) -> Option<&Arc<Endpoint>> {
        self.endpoints.get(index % self.endpoints.len().max(1))
    }

    /// Waits until subscribers and followers must stop.
    pub async fn over(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(|state| state.is_over).await;
    }
}
