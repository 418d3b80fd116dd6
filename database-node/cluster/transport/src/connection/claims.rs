//! The node IDs that incoming connections claim: their source addresses, and conflicts between two processes.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_core::sync::Mutex;

use crate::connection::tls::IDLE_TIMEOUT;

/// How long a duplicate must persist before it is reported. A dead process's connection times out sooner.
const GRACE: Duration = Duration::from_secs(IDLE_TIMEOUT.as_secs() + 1);

/// The claims of all open connections. Clones share them.
#[derive(Debug, Default, Clone)]
pub(crate) struct Claims(Arc<Mutex<State>>);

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
    claims: Claims,
    node: NodeId,
    number: u64,
}

/// Two claims to one node ID, by different processes at different addresses.
pub(crate) struct Conflict {
    claims: Claims,
    node: NodeId,
    pair: [ClaimRecord; 2],
}

impl Claims {
    /// Registers a claim, and returns any conflict with an earlier one.
    pub(crate) fn register(
        &self,
        node: NodeId,
        process: u64,
        address: SocketAddr,
    ) -> (Claim, Option<Conflict>) {
        let mut state = self.0.lock();
        state.last += 1;
        let number = state.last;
        let record = ClaimRecord {
            number,
            process,
            address,
        };
        let records = state.by_node.entry(node).or_default();
        let others = records
            .iter()
            .filter(|other| other.process != process && other.address != address);
        let conflict = others.copied().last().map(|other| Conflict {
            claims: self.clone(),
            node,
            pair: [other, record],
        });
        records.push(record);
        let claims = self.clone();
        (Claim { claims, node, number }, conflict)
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0
            .lock()
            .by_node
            .get(&node)
            .is_some_and(|claims| !claims.is_empty())
    }

    /// The source address of a node's newest open connection; `None` while several processes claim its ID.
    pub(crate) fn source_of(&self, node: NodeId) -> Option<SocketAddr> {
        let state = self.0.lock();
        let (newest, others) = state.by_node.get(&node)?.split_last()?;
        others
            .iter()
            .all(|other| other.process == newest.process)
            .then_some(newest.address)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut state = self.claims.0.lock();
        if let Some(records) = state.by_node.get_mut(&self.node) {
            records.retain(|record| record.number != self.number);
            if records.is_empty() {
                state.by_node.remove(&self.node);
            }
        }
    }
}

impl Conflict {
    /// Waits for [`GRACE`], and returns both addresses if neither claim has been withdrawn.
    pub(crate) async fn confirm(self) -> Option<[SocketAddr; 2]> {
        tokio::time::sleep(GRACE).await;
        let state = self.claims.0.lock();
        let records = state.by_node.get(&self.node)?;
        let both_remain = self.pair.iter().all(|record| records.contains(record));
        both_remain.then(|| self.pair.map(|record| record.address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_address_needs_an_open_and_undisputed_claim() {
        let (claims, node) = (Claims::default(), NodeId::FIRST);
        let [old, new] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (first, _) = claims.register(node, 1, old);
        let (second, _) = claims.register(node, 2, new);
        assert_eq!(claims.source_of(node), None);
        drop(first);
        assert_eq!(claims.source_of(node), Some(new));
        drop(second);
        assert_eq!(claims.source_of(node), None);
    }
}
