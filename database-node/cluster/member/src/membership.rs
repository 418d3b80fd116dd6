//! Keeps peer addresses and this node's attributes in sync with the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::meta::MetaCommand;
use pliantdb_cluster::{Meta, NodeId};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::changes::{ChangeError, MetaClient, inspect};
use crate::options::ADDRESS;

/// Delay between attempts to publish the attributes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the network's identity and peer addresses from the metadata until the node stops. `joined` signals that the
/// node has joined: it receives no metadata until the network presents its new identity to peers.
pub(crate) async fn sync_addresses(client: MetaClient, joined: Arc<Notify>) {
    let mut meta_view = client.handle.meta_view();
    let mut peers = BTreeSet::new();
    loop {
        let identity = inspect(&client.handle, |node| node.id().zip(node.cluster())).await;
        let identity = identity.ok().flatten();
        if let Some((node, cluster)) = identity {
            client.network.set_identity(cluster, node);
        }
        let meta = meta_view.borrow_and_update().meta.clone();
        if let Some(meta) = meta {
            let own = identity.map(|(node, _)| node);
            peers = update_peers(&client, &meta, own, &peers);
        }
        let has_stopped = tokio::select! {
            changed = meta_view.changed() => changed.is_err(),
            () = joined.notified() => false,
        };
        if has_stopped {
            return;
        }
    }
}

fn update_peers(
    client: &MetaClient,
    meta: &Meta,
    own: Option<NodeId>,
    before: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let others = meta.nodes().iter().filter(|(node, _)| Some(**node) != own);
    let mut peers = BTreeSet::new();
    for (node, record) in others {
        match record.attributes.get(ADDRESS) {
            Some(address) if client.network.set_address(*node, address) => {
                peers.insert(*node);
            }
            Some(address) => tracing::error!(%node, address, "invalid node address"),
            None => {
                tracing::error!(%node, attribute = ADDRESS, "node has no address attribute");
            }
        }
    }
    for node in before.difference(&peers) {
        client.network.remove_address(*node);
    }
    peers
}

/// Publishes this node's attributes whenever they differ from the metadata, for example after an address change. Runs
/// until the node stops.
pub(crate) async fn publish_attributes(
    client: MetaClient,
    mut desired: watch::Receiver<BTreeMap<String, String>>,
) {
    let mut meta_view = client.handle.meta_view();
    loop {
        meta_view.mark_unchanged();
        let attributes = desired.borrow_and_update().clone();
        let own = inspect(&client.handle, |node| node.id().zip(node.shared_meta())).await;
        let Ok(own) = own else {
            return;
        };
        let record = own
            .as_ref()
            .and_then(|(node, meta)| Some((*node, meta.nodes().get(node)?)));
        if let Some((node, record)) = record
            && record.attributes != attributes
        {
            let update = client.change(MetaCommand::SetAttributes { node, attributes });
            if let Err(ChangeError::Rejected(reason)) = update.await {
                tracing::error!(reason, "the cluster rejected this node's attributes");
            }
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        let has_stopped = tokio::select! {
            changed = meta_view.changed() => changed.is_err(),
            changed = desired.changed() => changed.is_err(),
        };
        if has_stopped {
            return;
        }
    }
}
