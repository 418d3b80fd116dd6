//! Looks up the leaders of a database's shards, from this node's state only.

use pliantdb_cluster::NodeId;
use pliantdb_core::protocol::{DatabaseHandle, ShardLeader, ShardLeaders};
use pliantdb_core::{Error, GroupId};

use super::ClusterNode;
use crate::cluster::router::Catalog;

impl ClusterNode {
    /// Returns `None` for a database with one shard, unless that has read replicas and the client `uses_readers`.
    pub(crate) async fn shard_leaders(
        &self,
        database: &DatabaseHandle,
        uses_readers: bool,
    ) -> Result<Option<ShardLeaders>, Error> {
        let map = self.find(database).await?;
        let catalog = self.catalog()?;
        let name = |node| Some(catalog.meta.nodes().get(&node)?.name.clone());
        let shards = map.ranges().into_iter().map(|(slots, group)| {
            let mut shard = ShardLeader::new(slots.start, self.likely_leader(&catalog, group).and_then(name));
            if catalog.meta.read_replicas(group).next().is_some() {
                shard
                    .readers
                    .extend(catalog.meta.serving_nodes(group).filter_map(name));
                shard.readers.sort();
            }
            shard
        });
        let (slots, shards) = (map.entry.slots, Vec::from_iter(shards));
        let has_readers = shards.iter().any(|shard| !shard.readers.is_empty());
        Ok((map.is_sharded() || (uses_readers && has_readers)).then_some(ShardLeaders { slots, shards }))
    }

    pub(super) fn likely_leader(&self, catalog: &Catalog, id: GroupId) -> Option<NodeId> {
        let group = self.router.groups.get(id);
        // Without a replica, only forwarded requests update the cache. Clients that route by this map send none, so a
        // stale entry would never be corrected.
        let observed = group.has_replica().then(|| self.router.leaders(&group).leader());
        observed.flatten().or_else(|| catalog.assigned_leader(id))
    }
}
