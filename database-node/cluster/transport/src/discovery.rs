//! Finds members whose recorded addresses are outdated.
//!
//! The metadata cannot spread a new address while the nodes cannot reach each other. While a peer is unreachable, a member
//! therefore probes its seeds and some of its peers, and then the addresses that those list for the missing nodes.
//!
//! A listed address is only a hint. The dialer gets it once the node there has identified itself as a member of this cluster,
//! and authenticates that node again. Its connection in turn gives that node the address of this one.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::Peer;
use pliantdb_core::backoff::Backoff;
use tokio::task::JoinSet;

use crate::connection::dialer::{probe, set_address};
use crate::connection::hello::{Identity, Welcome};
use crate::connection::remote::Origin;
use crate::shared::Shared;

/// The delays between two searches. They grow while a search finds no node.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));
/// How many peers one search probes, so that a node's outage costs the others little in a large cluster.
const PEERS_PER_SEARCH: usize = 2;

/// Searches whenever a peer is missing. Never returns.
pub(crate) async fn run(shared: &Arc<Shared>, seeds: &[String]) {
    let mut backoff = BACKOFF;
    for attempt in 0_usize.. {
        tokio::time::sleep(backoff.next_delay()).await;
        let us = (*shared.identity.borrow()).filter(|us| us.node().is_some());
        let remotes = shared.remotes();
        // A node that restarted during its join knows no peer.
        let misses_peer = remotes.is_empty() || remotes.iter().any(|remote| remote.is_unreachable());
        match us {
            Some(us) if misses_peer && !search(shared, us, seeds, attempt).await => {}
            _ => backoff = BACKOFF,
        }
    }
}

/// Returns whether it found a missing node.
async fn search(shared: &Arc<Shared>, us: Identity, seeds: &[String], attempt: usize) -> bool {
    let (unreachable, others): (Vec<_>, Vec<_>) = shared
        .remotes()
        .into_iter()
        .partition(|remote| remote.is_unreachable());
    // A peer may be back at its recorded address, and have no message waiting.
    for remote in unreachable {
        remote.connect_requested.notify_one();
    }
    let peers = others.iter().cycle().skip(attempt % others.len().max(1));
    let peers = peers
        .take(PEERS_PER_SEARCH.min(others.len()))
        .map(|remote| shared.current_address(remote).unwrap_or_else(|| remote.address()));
    let mut addresses = Vec::from_iter(seeds.iter().cloned().chain(peers));
    let (mut probes, mut probed, mut has_found) = (JoinSet::new(), BTreeSet::new(), false);
    loop {
        for address in addresses
            .drain(..)
            .filter(|address| probed.insert(address.clone()))
        {
            probes.spawn(identify(Arc::clone(shared), us, address, attempt));
        }
        let Some(result) = probes.join_next().await else {
            return has_found;
        };
        let Ok(Some((node, address, welcome))) = result else {
            continue;
        };
        if is_missing(shared, us, node, &address.to_string()) {
            connect_at(shared, node, address);
            has_found = true;
        }
        let hints = welcome.addresses();
        addresses
            .extend(hints.filter_map(|(node, hint)| is_missing(shared, us, node, &hint).then_some(hint)));
    }
}

/// Whether a node is unknown or unreachable, and the dialer does not try `address` anyway.
fn is_missing(shared: &Shared, us: Identity, node: NodeId, address: &str) -> bool {
    us.node() != Some(node)
        && shared.remote(node).is_none_or(|remote| {
            let is_dialed = remote.address() == address && !remote.is_provisional.load(Ordering::Relaxed);
            remote.is_unreachable() && !is_dialed
        })
}

/// Returns the member of this cluster at `address`, if there is one.
async fn identify(
    shared: Arc<Shared>,
    us: Identity,
    address: String,
    attempt: usize,
) -> Option<(NodeId, SocketAddr, Welcome)> {
    // Only a joining node gets the addresses. A member's handshake would also make a new cluster at this address conclude that
    // it was bootstrapped by mistake, and stop.
    let joiner = Identity {
        cluster: 0,
        peer: Peer::Joiner(shared.process.into()),
    };
    let (source, welcome) = probe(&shared, joiner, &address, attempt)
        .await
        .inspect_err(|reason| tracing::debug!(address, reason, "no cluster member found at this address"))
        .ok()?;
    let them = welcome.identity.filter(|them| them.cluster == us.cluster)?;
    Some((them.node()?, source, welcome))
}

/// Connects even if no message is waiting, because the node may be the meta leader, and may have no way to reach this one.
fn connect_at(shared: &Arc<Shared>, node: NodeId, address: SocketAddr) {
    set_address(shared, node, address.to_string(), Origin::Connection);
    if let Some(remote) = shared.remote(node) {
        *remote.discovered.lock() = Some(address);
        remote.peer_seen.notify_one();
        remote.connect_requested.notify_one();
    }
}
