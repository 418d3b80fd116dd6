//! Backs up a sharded database from the node's checkpoint, if the node holds all of its shards. If any step fails, the backup
//! imports the database instead.

use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_core::{Error, GroupId};
use pliantdb_storage::backup::NodeBackup;
use pliantdb_storage::node::CopySource;
use pliantdb_storage::shard::{Monitor, RedoLog};

use super::ClusterNode;
use crate::backup_place::backup_error;

/// The local replicas of all shards of a database, in slot order.
pub(super) struct LocalShards(Vec<(GroupId, Arc<Monitor>)>);

impl ClusterNode {
    /// Returns the replicas once they have every write that was acknowledged before this call.
    pub(super) async fn local_shards(&self, map: &ShardMap) -> Option<LocalShards> {
        // A replica that is replaced from here on closes its monitor, and is then not used.
        let monitors = map.groups().map(|id| {
            let database = self.router.groups.get(id).database().filter(|_| self.holds(id))?;
            Some((id, Arc::clone(database.blocking().shard()?.monitor())))
        });
        let shards = LocalShards(monitors.collect::<Option<_>>()?);
        let catch_up = |id| async move { self.router.replica(&self.router.groups.get(id)).catch_up().await };
        try_join_all(map.groups().map(catch_up)).await.ok()?;
        Some(shards)
    }

    /// Takes the checkpoint, and joins the shards of `databases` in it. Also returns the first group of each database that
    /// is complete. Blocks.
    pub(super) fn begin_backup<'a>(
        &self,
        source: &'a CopySource,
        databases: Vec<LocalShards>,
    ) -> Result<(NodeBackup<'a>, Vec<GroupId>), Error> {
        let start = |LocalShards(shards)| {
            let logs = shards
                .into_iter()
                .map(|(group, monitor)| RedoLog::start(group, monitor));
            logs.collect()
        };
        let databases: Vec<Vec<RedoLog>> = databases.into_iter().map(start).collect();
        let mut backup = NodeBackup::begin(source).map_err(backup_error)?;
        // All at once, because the logs grow in memory until they are dropped.
        let resolving = join_all(databases.into_iter().map(|logs| async move {
            let at = RedoLog::last_write(&logs);
            let shards = logs
                .iter()
                .map(|log| self.router.resolve_until(log.group(), log.monitor(), at));
            try_join_all(shards).await.ok()?;
            Some((logs, at))
        }));
        let resolved = self.runtime.block_on(self.stop.run_until_cancelled(resolving));
        let mut joined = Vec::new();
        for (logs, at) in resolved.ok_or(Error::Closed)?.into_iter().flatten() {
            if backup.join_shards(&logs, at)? {
                joined.extend(logs.first().map(RedoLog::group));
            }
        }
        Ok((backup, joined))
    }
}
