//! Backups of format 1, for older clients and for clusters below apply version 10. The node checkpoints its own replicas and
//! imports the other databases from their replicas. The result is the backup of a standalone storage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::{Failure, MAX_BACKOFF, RETRY_TIMEOUT};
use pliantdb_core::{Consistency, DatabaseName, Error, GroupId};
use pliantdb_storage::backup::{NodeBackup, PreparedBackup};
use pliantdb_storage::group::Chunk;
use pliantdb_storage::node::{ImportError, Inventory};
use pliantdb_storage::shard::{ShardRead, ShardResponse};
use pliantdb_storage::{DatabaseEntry, DatabaseId, StorageError};
use tokio::task::spawn_blocking;

use super::ClusterNode;
use super::backup_source::{CHUNK_BYTES, IDLE_TIMEOUT};
use crate::backup_place::backup_error;
use crate::cluster::router::rpc::{self, Rpc};
use crate::cluster::router::{Catalog, Purpose};

impl ClusterNode {
    /// Prepares a backup of the accounts and all databases, with every write that was acknowledged before this call.
    /// `consume` gets it on a blocking thread.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a group has no leader or no replica can send a database; [`Error::Storage`].
    pub(crate) async fn with_backup<T: Send + 'static>(
        self: &Arc<Self>,
        consume: impl FnOnce(&PreparedBackup<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let catalog = self.current_catalog().await?;
        let (inventory, filters) = (inventory(&catalog), placement_filters(&catalog));
        let mut read_indexes = BTreeMap::new();
        for (id, name, _) in &inventory.databases {
            let group = self.router.groups.get(*id);
            // The shards of a database must be from one point in time, which a checkpoint is not.
            let is_local = || {
                self.holds(*id)
                    && group.database().is_some_and(|local| {
                        local.blocking().shard().is_some_and(|shard| {
                            shard.is_whole() && shard.monitor().status().locks.transactions().next().is_none()
                        })
                    })
            };
            if !is_local() {
                continue;
            }
            match self.router.replica(&group).catch_up().await {
                Ok(read_index) => drop(read_indexes.insert(*id, read_index.index)),
                Err(error) if is_local() => return Err(not_caught_up(name, &error)),
                // The replica has moved away, so the database is imported.
                Err(_) => {}
            }
        }
        let cluster = Arc::clone(self);
        let consumed =
            spawn_blocking(move || cluster.prepare_backup(inventory, &filters, &read_indexes, consume));
        consumed.await.map_err(|_| Error::Closed)?
    }

    /// Blocks until `consume` returns. `read_indexes` has the log index that each usable local replica has reached.
    fn prepare_backup<T>(
        self: &Arc<Self>,
        mut inventory: Inventory,
        filters: &[(DatabaseId, String)],
        read_indexes: &BTreeMap<GroupId, u64>,
        consume: impl FnOnce(&PreparedBackup<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let source = self.member().copy_source().ok_or(Error::Closed)?;
        let mut backup = NodeBackup::begin(&source).map_err(backup_error)?;
        backup.set_placement_filters(filters)?;
        backup.set_origin(self.catalog()?.meta.cluster())?;
        let mut importer = Importer {
            cluster: self,
            backup,
            failed_nodes: BTreeSet::new(),
        };
        let mut deleted = BTreeSet::new();
        for (group, name, entry) in &inventory.databases {
            // The replica may have been removed or replaced since it caught up.
            let indexes = importer.backup.position(*group)?.zip(read_indexes.get(group));
            let is_fresh = indexes.is_some_and(|(position, read_index)| position.index >= *read_index);
            if !is_fresh && importer.import(*group, name, *entry)? == Imported::Deleted {
                deleted.insert(*group);
            }
        }
        inventory.databases.retain(|(group, ..)| !deleted.contains(group));
        let prepared = importer.backup.prepare(&inventory).map_err(backup_error)?;
        consume(&prepared)
    }
}

/// Imports databases from their replicas. Its methods block.
struct Importer<'a> {
    cluster: &'a Arc<ClusterNode>,
    backup: NodeBackup<'a>,
    /// These nodes are tried last, so that a node that is down does not delay every database.
    failed_nodes: BTreeSet<NodeId>,
}

#[derive(PartialEq, Eq)]
enum Imported {
    Complete,
    /// The database was deleted during the backup.
    Deleted,
}

/// Why a transfer from one replica ended early.
enum TransferError {
    /// The source failed. Another replica may succeed.
    Source(String),
    /// This node failed, which ends the backup.
    Local(Error),
}

impl Importer<'_> {
    /// Tries each replica in turn. Every round looks the replicas up again, because the database may be moving.
    fn import(
        &mut self,
        group: GroupId,
        name: &DatabaseName,
        entry: DatabaseEntry,
    ) -> Result<Imported, Error> {
        let mut reasons = BTreeMap::new();
        let mut first_failure = None;
        loop {
            let catalog = self.cluster.catalog()?;
            let Some(record) = catalog.meta.group(group) else {
                return Ok(Imported::Deleted);
            };
            if first_failure.is_some_and(|at: Instant| at.elapsed() >= RETRY_TIMEOUT) {
                return Err(no_source(name, &reasons));
            }
            if let Some(map) = catalog
                .map_of(group)
                .filter(|map| map.was_ever_sharded() || catalog.meta.transfer_of(group).is_some())
            {
                match self.transfer_shards(map) {
                    Ok(()) => return Ok(Imported::Complete),
                    Err(TransferError::Local(error)) => return Err(error),
                    Err(TransferError::Source(reason)) => drop(reasons.insert("a shard".to_owned(), reason)),
                }
                first_failure.get_or_insert_with(Instant::now);
                thread::sleep(MAX_BACKOFF);
                continue;
            }
            let mut nodes: Vec<_> = record.replicas.keys().copied().collect();
            // Followers come first, to keep the load off the leader.
            nodes.sort_by_key(|node| (self.failed_nodes.contains(node), *node == record.leader));
            for node in nodes {
                let reason = match self.transfer(node, group, entry) {
                    Ok(()) => return Ok(Imported::Complete),
                    Err(TransferError::Local(error)) => return Err(error),
                    Err(TransferError::Source(reason)) => reason,
                };
                let known = catalog.meta.nodes().get(&node);
                let source = known.map_or_else(|| node.to_string(), |known| known.name.clone());
                tracing::debug!(database = %name, source, reason, "Backup transfer failed");
                reasons.insert(source, reason);
                self.failed_nodes.insert(node);
                first_failure.get_or_insert_with(Instant::now);
            }
            first_failure.get_or_insert_with(Instant::now);
            thread::sleep(MAX_BACKOFF);
        }
    }

    fn transfer(&mut self, node: NodeId, group: GroupId, entry: DatabaseEntry) -> Result<(), TransferError> {
        let cluster = self.cluster;
        let number = call(cluster, node, rpc::OpenBackupSnapshot { group })?;
        let pacer = cluster.router.handle.pacer();
        let imported = self.backup.import(group, entry, |after| {
            pacer.pace();
            let after = after.to_vec();
            let chunk = call(cluster, node, rpc::ReadBackupChunk { number, after })?;
            // The copy must not take the disk space that the node's own writes need.
            let space = cluster.member().check_disk_space(chunk.bytes.len());
            space.map_err(|error| TransferError::Local(no_space(&error)))?;
            Ok(Chunk {
                bytes: chunk.bytes,
                next: chunk.next,
            })
        });
        // If this request is lost, the snapshot expires.
        let closing = Arc::clone(cluster);
        let close = rpc::CloseBackupSnapshot { number };
        cluster
            .runtime
            .spawn(async move { send(&closing, node, close).await });
        Ok(imported?)
    }

    fn transfer_shards(&mut self, map: &ShardMap) -> Result<(), TransferError> {
        let cluster = self.cluster;
        let snapshot = block_on(
            cluster,
            cluster
                .router
                .snapshot_shards(map.first, Purpose::Scan, Consistency::default(), IDLE_TIMEOUT),
        )?;
        let (groups, mut held_at) = (snapshot.groups().collect::<Vec<_>>(), Instant::now());
        let pacer = cluster.router.handle.pacer();
        Ok(self.backup.import_shards(&groups, map.entry, |group, after| {
            pacer.pace();
            // The other shards wait for their turn.
            if held_at.elapsed() > IDLE_TIMEOUT / 4 {
                held_at = Instant::now();
                block_on(cluster, snapshot.hold(IDLE_TIMEOUT))?;
            }
            let read = ShardRead::Chunk {
                after: after.to_vec(),
                limit: CHUNK_BYTES,
            };
            let ShardResponse::Chunk(chunk) = block_on(cluster, snapshot.read_part(group, read))? else {
                return Err(TransferError::Local(Error::unexpected_response()));
            };
            cluster
                .member()
                .check_disk_space(chunk.bytes.len())
                .map_err(|error| TransferError::Local(no_space(&error)))?;
            Ok(chunk)
        })?)
    }
}

impl From<ImportError<Self>> for TransferError {
    fn from(error: ImportError<Self>) -> Self {
        match error {
            ImportError::Fetch(error) => error,
            ImportError::Storage(error @ StorageError::InvalidChunk { .. }) => {
                Self::Source(error.to_string())
            }
            ImportError::Storage(error) => Self::Local(error.into()),
        }
    }
}

/// Sends a request to a node, which is this one if a replica arrived after the checkpoint.
async fn send<R: Rpc>(cluster: &Arc<ClusterNode>, node: NodeId, request: R) -> Result<R::Response, Failure> {
    if node == cluster.router.node {
        rpc::decode_response::<R>(&cluster.handle_rpc(&rpc::encode(&request)?).await)
    } else {
        cluster.router.peers.call(node, &request).await
    }
}

/// Sends a request and blocks until its response arrives or the server stops.
fn call<R: Rpc>(cluster: &Arc<ClusterNode>, node: NodeId, request: R) -> Result<R::Response, TransferError> {
    block_on(cluster, send(cluster, node, request))
}

fn block_on<T>(
    cluster: &ClusterNode,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, TransferError> {
    let response = cluster.runtime.block_on(cluster.stop.run_until_cancelled(work));
    let response = response.ok_or(TransferError::Local(Error::Closed))?;
    response.map_err(|failure| TransferError::Source(reason(&failure)))
}

fn reason(failure: &Failure) -> String {
    if rpc::is_unknown_request(failure) {
        "its version of pliant-node cannot send databases for a backup; upgrade it".to_owned()
    } else {
        failure.to_string()
    }
}

/// `reasons` has the last failure of each node, by name.
fn no_source(database: &DatabaseName, reasons: &BTreeMap<String, String>) -> Error {
    let reasons = reasons.iter().map(|(node, reason)| format!("{node}: {reason}"));
    Error::Unavailable(format!(
        "no backup was made, because no replica could send database \"{database}\" ({}). Retry when one of these nodes is \
         available and the database has a leader",
        reasons.collect::<Vec<_>>().join("; ")
    ))
}

fn not_caught_up(database: &DatabaseName, error: &Failure) -> Error {
    Error::Unavailable(format!(
        "no backup was made, because this node's replica of database \"{database}\" could not catch up with its leader \
         ({error}). Retry when the database has a leader, or use another node"
    ))
}

fn no_space(error: &StorageError) -> Error {
    Error::Storage(format!(
        "no backup was made, because this node cannot store a temporary copy of the databases that it does not hold. Use a \
         node with more free space. Cause: {error}"
    ))
}

fn placement_filters(catalog: &Catalog) -> Vec<(DatabaseId, String)> {
    let databases = catalog.databases.iter();
    databases
        .filter_map(|(name, map)| Some((map.entry.id, catalog.meta.policy(name).rule.unpacked().filter?)))
        .collect()
}

fn inventory(catalog: &Catalog) -> Inventory {
    let databases = catalog
        .databases
        .iter()
        .map(|(name, map)| (map.first, name.clone(), map.entry));
    Inventory {
        databases: databases.collect(),
        last_database: u32::try_from(catalog.meta.last_group()).unwrap_or(u32::MAX),
        accounts: catalog.meta.accounts().clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_without_backup_requests_is_named_with_the_fix() {
        // The response of d71e3fe to a request that it cannot decode.
        let response =
            "this version of pliant-node does not know what another asks: Serde Deserialization Error";
        let reason = reason(&Failure::Retryable(response.to_owned()));
        let reasons = BTreeMap::from([("db-2".to_owned(), reason)]);
        let error = no_source(&"shop".parse().unwrap(), &reasons).to_string();
        for part in [
            "database \"shop\"",
            "db-2: its version of pliant-node",
            "upgrade it",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
}
