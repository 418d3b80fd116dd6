//! Takes a client's snapshot: on the local replica, on another node, or across shards.

use std::sync::Arc;

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Consistency, Error, GroupId, TakeSnapshot};
use pliantdb_storage::internal::ShardReplica;

use super::HeldSnapshot;
use crate::cluster::node::ClusterNode;
use crate::cluster::router::{Purpose, RemoteSnapshot};
use crate::execution::work::{Output, RequestOptions, Work};

impl ClusterNode {
    pub(crate) async fn snapshot(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<HeldSnapshot, Error> {
        let history = self.feed_history(database, self.find(database).await?.first)?;
        let snapshot = self.snapshot_any_layout(database, consistency).await?;
        Ok(HeldSnapshot::Clustered(Box::new(snapshot), history))
    }

    async fn snapshot_any_layout(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<HeldSnapshot, Error> {
        let map = self.find(database).await?;
        if !map.is_sharded() {
            let taken = self.snapshot_single_shard(database, map.first, consistency).await;
            if taken.is_ok() || !self.find(database).await?.is_sharded() {
                return taken;
            }
        }
        let taken = self
            .router
            .snapshot_shards(
                map.first,
                Purpose::Anything,
                consistency,
                self.router.snapshot_lifetime,
            )
            .await?;
        Ok(HeldSnapshot::Sharded(Arc::new(taken)))
    }

    async fn snapshot_single_shard(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        group: GroupId,
        consistency: Consistency,
    ) -> Result<HeldSnapshot, Error> {
        let local = self
            .router
            .readable(&self.router.groups.get(group), consistency)
            .await?;
        if let Some(local) =
            local.filter(|local| local.blocking().shard().is_some_and(ShardReplica::is_whole))
        {
            match local.snapshot().await {
                Err(Error::Closed) => {}
                taken => return taken.map(HeldSnapshot::Local),
            }
        }
        match self
            .execute(database, Work::Snapshot, RequestOptions::read(consistency))
            .await?
            .0
        {
            // The local replica became usable in the meantime.
            Output::Snapshot(node, number) if node == self.router.node => self
                .router
                .snapshots
                .remove(number)
                .map(HeldSnapshot::Local)
                .ok_or(Error::Closed),
            Output::Snapshot(node, number) => Ok(HeldSnapshot::Remote(Arc::new(
                RemoteSnapshot::new(Arc::clone(&self.router), node, number).await?,
            ))),
            _ => Err(Error::unexpected_response()),
        }
    }
}
