//! Detects two processes that claim the same node ID on open connections.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_core::sync::Mutex;

use crate::hooks::TransportEvent;
use crate::shared::Shared;
use crate::tls::IDLE_TIMEOUT;

/// How long a duplicate must persist before it is reported. A dead process's connection times out sooner.
const GRACE: Duration = Duration::from_secs(IDLE_TIMEOUT.as_secs() + 1);

#[derive(Debug, Default)]
pub(crate) struct Claims(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last: u64,
    by_node: HashMap<NodeId, Vec<ClaimRecord>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClaimRecord {
    number: u64,
    process: u64,
    address: SocketAddr,
}

/// A connection's claim to a node ID, withdrawn on drop.
pub(crate) struct Claim {
    shared: Arc<Shared>,
    node: NodeId,
    number: u64,
}

impl Claim {
    /// Registers a claim. If another process at another address keeps claiming the same ID for [`GRACE`], reports both.
    pub(crate) fn register(shared: &Arc<Shared>, node: NodeId, process: u64, address: SocketAddr) -> Self {
        let mut state = shared.claims.0.lock();
        state.last += 1;
        let number = state.last;
        let claim = ClaimRecord {
            number,
            process,
            address,
        };
        let records = state.by_node.entry(node).or_default();
        let others = records
            .iter()
            .filter(|other| other.process != process && other.address != address);
        let other = others.copied().last();
        records.push(claim);
        drop(state);
        if let Some(other) = other {
            shared
                .runtime
                .spawn(report_duplicate(Arc::clone(shared), node, [other, claim]));
        }
        Self {
            shared: Arc::clone(shared),
            node,
            number,
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut state = self.shared.claims.0.lock();
        if let Some(records) = state.by_node.get_mut(&self.node) {
            records.retain(|record| record.number != self.number);
            if records.is_empty() {
                state.by_node.remove(&self.node);
            }
        }
    }
}

async fn report_duplicate(shared: Arc<Shared>, node: NodeId, pair: [ClaimRecord; 2]) {
    tokio::select! {
        () = tokio::time::sleep(GRACE) => {}
        () = shared.stop.cancelled() => return,
    }
    let both_remain = {
        let state = shared.claims.0.lock();
        let records = state.by_node.get(&node);
        records.is_some_and(|records| pair.iter().all(|one| records.contains(one)))
    };
    if !both_remain {
        return;
    }
    let addresses = pair.map(|record| record.address);
    tracing::error!(
        %node,
        addresses = ?addresses,
        "two processes claim the same node identity; stop the one that runs on a copy of the other's data directory"
    );
    if let Some(hooks) = shared.hooks.get() {
        (hooks.event_handler)(TransportEvent::DuplicateNode { node, addresses });
    }
}
