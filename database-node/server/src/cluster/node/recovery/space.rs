//! Measures the free space of nodes for restores and the archive.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster::{Meta, NodeId};
use pliantdb_core::{Error, GroupId};
use tokio::time::timeout;

use super::{ClusterNode, NodeCall};
use crate::cluster::router::rpc::{self, FreeSpace};

/// A slow replica delays each block by at most this. It is shorter than the timeout of a broadcast.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1500);
const MIN_ARCHIVE_MARGIN: u64 = 16 << 20;
const MAX_ARCHIVE_MARGIN: u64 = 512 << 20;

impl ClusterNode {
    pub(super) fn own_space(&self) -> Result<FreeSpace, Error> {
        let disk = self.member().disk_space();
        let (free, reserve) = disk.measure()?;
        Ok(FreeSpace {
            usable: free.saturating_sub(reserve).saturating_sub(disk.unflushed()),
            archive_margin: (reserve / 2).clamp(MIN_ARCHIVE_MARGIN, MAX_ARCHIVE_MARGIN),
        })
    }

    /// The space of the reachable nodes.
    pub(super) async fn cluster_space(&self) -> Result<BTreeMap<NodeId, FreeSpace>, Error> {
        let others = self
            .router
            .peers
            .broadcast(&rpc::MeasureSpace { after: None })
            .await;
        let others = others
            .into_iter()
            .filter_map(|(node, space)| Some((node, space.ok()?)));
        Ok(others.chain([(self.router.node, self.own_space()?)]).collect())
    }

    /// Waits briefly until the reachable replicas of a group have applied its log, and returns the space of their nodes.
    pub(super) async fn wait_for_replicas(&self, meta: &Meta, group: GroupId) -> Vec<(NodeId, FreeSpace)> {
        let Some(record) = meta.group(group) else {
            return Vec::new();
        };
        let (own, peers) = (self.router.node, &self.router.peers);
        let nodes: Vec<NodeId> = meta
            .assigned_replicas(record)
            .map(|replica| replica.node())
            .collect();
        let measure = |node: NodeId| async move {
            let request = rpc::MeasureSpace { after: Some(group) };
            let space = if node == own {
                request.serve(self).await
            } else {
                peers.try_call(node, peers.is_connected(node), &request).await
            };
            space.ok().map(|space| (node, space))
        };
        join_all(nodes.into_iter().map(measure))
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}

impl NodeCall for rpc::MeasureSpace {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let group = self.after.map(|group| node.router.groups.get(group));
        if let Some(group) = group.filter(|group| group.has_replica()) {
            // The wait only slows the sender, so its failure is harmless.
            let _ = timeout(CATCH_UP_TIMEOUT, node.router.replica(&group).catch_up()).await;
        }
        Ok(node.own_space()?)
    }
}
