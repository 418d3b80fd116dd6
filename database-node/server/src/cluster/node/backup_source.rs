//! Serves snapshots of this node's replicas to another node that makes a backup.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::wire::ChunkData;

use pliantdb_core::{Error, GroupId};

use pliantdb_storage::group::Chunk;
use tokio::task::spawn_blocking;

use super::ClusterNode;

/// The approximate size of a chunk. A backup has one chunk in flight. The allocator does not reuse buffers of 1 MiB or more.
pub(super) const CHUNK_BYTES: usize = 384 << 10;
/// A snapshot pins disk space, so it is released if no chunk is read for this long.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

impl ClusterNode {
    /// Reads the chunk after a cursor.
    pub(super) async fn read_backup_chunk(&self, number: u64, after: Vec<u8>) -> Result<ChunkData, Error> {
        let snapshot = self.backup_snapshots.get(number, IDLE_TIMEOUT)?;
        let chunk = spawn_blocking(move || snapshot.chunk(&after, CHUNK_BYTES));
        let Chunk { bytes, next } = chunk.await.map_err(|_| Error::Closed)??;
        Ok(ChunkData { bytes, next })
    }

    /// Takes a snapshot of the local replica with every write that was acknowledged before this call, and returns its number.
    pub(super) async fn open_backup_snapshot(&self, id: GroupId) -> Result<u64, Error> {
        let no_replica = || Error::Unavailable("the node has no complete replica of the database".to_owned());
        let group = self.router.groups.get(id);
        if group.database().is_none() {
            return Err(no_replica());
        }
        let read_index = self.router.replica(&group).catch_up().await?.index;
        let source = self.member().copy_source().ok_or(Error::Closed)?;
        let snapshot = spawn_blocking(move || source.snapshot(id));
        let snapshot = snapshot.await.map_err(|_| Error::Closed)??;
        // The replica may have been removed or replaced since it caught up.
        let snapshot = snapshot.filter(|snapshot| snapshot.position().index >= read_index);
        self.backup_snapshots
            .insert(Arc::new(snapshot.ok_or_else(no_replica)?), IDLE_TIMEOUT)
    }
}
