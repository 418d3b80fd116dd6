//! Peer discovery for a joining node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::Peer;
use tokio::task::JoinSet;

use crate::connection::dialer::{probe, set_address};
use crate::connection::hello::Identity;
use crate::connection::remote::Origin;
use crate::shared::Shared;

/// How often the seeds are probed.
const INTERVAL: Duration = Duration::from_millis(500);

/// Probes the seeds and reports discovered nodes to `on_peers`, until this node has joined.
pub(crate) async fn join(
    shared: &Arc<Shared>,
    token: u128,
    seeds: &[String],
    mut on_peers: impl FnMut(Vec<Peer>),
) {
    let us = Identity {
        cluster: 0,
        peer: Peer::Joiner(token),
    };
    shared.set_identity(us);
    let mut identity = shared.identity.subscribe();
    let discovery = async {
        let (mut found, mut reported) = (BTreeSet::new(), 0);
        let mut last_errors = BTreeMap::new();
        for attempt in 0_usize.. {
            let mut probes = JoinSet::new();
            for seed in seeds {
                probes.spawn(probe_seed(Arc::clone(shared), us, seed.clone(), attempt));
            }
            // Report results as they arrive, without waiting for unreachable seeds.
            while let Some(result) = probes.join_next().await {
                match result {
                    Ok((_, Ok(nodes))) => found.extend(nodes),
                    Ok((seed, Err(reason))) => {
                        if last_errors.get(&seed) != Some(&reason) {
                            tracing::info!(
                                seed,
                                reason,
                                "no cluster member found at this seed yet; retrying"
                            );
                            last_errors.insert(seed, reason);
                        }
                    }
                    Err(error) => tracing::error!(%error, "the task probing a seed failed"),
                }
                if found.len() > reported {
                    reported = found.len();
                    on_peers(found.iter().copied().map(Peer::Node).collect());
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let is_member = |identity: &Option<Identity>| identity.is_some_and(|identity| identity.node().is_some());
    tokio::select! {
        () = discovery => {}
        _ = identity.wait_for(is_member) => {}
    }
}

/// Connects to a seed and returns the nodes that it knows.
async fn probe_seed(
    shared: Arc<Shared>,
    us: Identity,
    seed: String,
    attempt: usize,
) -> (String, Result<Vec<NodeId>, String>) {
    let welcome = match probe(&shared, us, &seed, attempt).await {
        Ok((_, welcome)) => welcome,
        Err(reason) => return (seed, Err(reason)),
    };
    let Some(node) = welcome.identity.and_then(|identity| identity.node()) else {
        return (seed, Err("the node has not joined a cluster yet".to_owned()));
    };
    // These addresses are hints; the cluster metadata overrides them later.
    let known = welcome.addresses().chain([(node, seed.clone())]);
    let registered =
        known.filter_map(|(node, address)| set_address(&shared, node, address, Origin::Seed).then_some(node));
    let registered = registered.collect();
    (seed, Ok(registered))
}
