//! Backs up a sharded database from the node's checkpoint, if the node holds all of its shards. If any step fails, the backup
//! imports the database instead.

use std::fmt::Display;
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{DatabaseName, Error, GroupId};
use pliantdb_storage::backup::NodeBackup;
use pliantdb_storage::node::CopySource;
use pliantdb_storage::shard::{Monitor, Redo, RedoLog};

use super::ClusterNode;
use crate::backup_place::backup_error;

/// The local replicas of all shards of a database.
pub(super) struct LocalShards {
    name: DatabaseName,
    first: GroupId,
    /// In slot order.
    replicas: Vec<(GroupId, Arc<Monitor>)>,
}

impl LocalShards {
    fn start_logs(&self) -> Vec<RedoLog> {
        let replicas = self.replicas.iter();
        replicas
            .map(|(group, monitor)| RedoLog::start(*group, Arc::clone(monitor)))
            .collect()
    }
}

impl ClusterNode {
    /// Returns the replicas once they have every write that was acknowledged before this call.
    pub(super) async fn local_shards(&self, name: &DatabaseName, map: &ShardMap) -> Option<LocalShards> {
        // A replica that is replaced from here on closes its monitor, and is then not used.
        let replicas = map.groups().map(|id| {
            let database = self.router.groups.get(id).database().filter(|_| self.holds(id))?;
            Some((id, Arc::clone(database.blocking().shard()?.monitor())))
        });
        let replicas = replicas.collect::<Option<_>>()?;
        let catch_up = |id| async move { self.router.replica(&self.router.groups.get(id)).catch_up().await };
        let caught_up = try_join_all(map.groups().map(catch_up)).await;
        caught_up.inspect_err(|reason| log_fallback(name, reason)).ok()?;
        Some(LocalShards {
            name: name.clone(),
            first: map.first,
            replicas,
        })
    }

    /// Takes the checkpoint, and joins the shards of `databases` in it. Also returns the first group of each database that
    /// is complete. Blocks.
    pub(super) fn begin_backup<'a>(
        &self,
        source: &'a CopySource,
        databases: &[LocalShards],
    ) -> Result<(NodeBackup<'a>, Vec<GroupId>), Error> {
        let logs: Vec<_> = databases.iter().map(LocalShards::start_logs).collect();
        let mut backup = NodeBackup::begin(source).map_err(backup_error)?;
        let finishing = join_all(logs.into_iter().map(|logs| self.finish_logs(logs)));
        let finished = self.runtime.block_on(self.stop.run_until_cancelled(finishing));
        let mut joined = Vec::new();
        for (database, shards) in databases.iter().zip(finished.ok_or(Error::Closed)?) {
            match shards {
                Ok(shards) if backup.join_shards(&shards)? => joined.push(database.first),
                Ok(_) => log_fallback(&database.name, &"its shards or views are changing"),
                Err(reason) => log_fallback(&database.name, &reason),
            }
        }
        Ok((backup, joined))
    }

    /// Ends the logs of one database at a common timestamp. Each ends as early as it can, because it grows in memory.
    async fn finish_logs(&self, logs: Vec<RedoLog>) -> Result<Vec<Redo>, Failure> {
        let at = RedoLog::last_write(&logs);
        try_join_all(logs.into_iter().map(|log| async move {
            self.router.resolve_until(log.group(), log.monitor(), at).await?;
            let redo = log.until(at).ok_or_else(|| {
                Failure::Retryable("its replica or views changed, or too much was written".to_owned())
            })?;
            self.member().check_disk_space(redo.size()).map_err(Error::from)?;
            Ok(redo)
        }))
        .await
    }
}

fn log_fallback(database: &DatabaseName, reason: &dyn Display) {
    tracing::info!(%database, %reason, "Cannot back up the database from the local files; copying it in full");
}
