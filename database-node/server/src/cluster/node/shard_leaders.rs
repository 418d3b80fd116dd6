//! Looks up the leaders of a database's shards, from this node's state only.

use pliantdb_cluster::NodeId;
use pliantdb_core::protocol::{DatabaseHandle, ShardLeader, ShardLeaders};
use pliantdb_core::{Error, GroupId};

use super::ClusterNode;
use crate::cluster::router::Catalog;

impl ClusterNode {
    /// Returns `None` for a database with one shard.
    pub(crate) async fn shard_leaders(
        &self,
        database: &DatabaseHandle,
    ) -> Result<Option<ShardLeaders>, Error> {
        let map = self.find(database).await?;
        if !map.is_sharded() {
            return Ok(None);
        }
        let catalog = self.catalog()?;
        let shards = map.ranges().into_iter().map(|(slots, group)| {
            let leader = self.likely_leader(&catalog, group);
            let name = leader.and_then(|leader| Some(catalog.meta.nodes().get(&leader)?.name.clone()));
            ShardLeader::new(slots.start, name)
        });
        Ok(Some(ShardLeaders {
            slots: map.entry.slots,
            shards: shards.collect(),
        }))
    }

    pub(super) fn likely_leader(&self, catalog: &Catalog, id: GroupId) -> Option<NodeId> {
        let group = self.router.groups.get(id);
        // Without a replica, only forwarded requests update the cache. Clients that route by this map send none, so a
        // stale entry would never be corrected.
        let observed = group.has_replica().then(|| self.router.leaders(&group).leader());
        observed.flatten().or_else(|| catalog.assigned_leader(id))
    }
}
