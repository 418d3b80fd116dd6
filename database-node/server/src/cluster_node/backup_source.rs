//! Serves snapshots of this node's replicas to another node that makes a backup.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_cluster::wire::ChunkData;
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Error, GroupId};
use pliantdb_storage::StateStore;
use pliantdb_storage::group::{Chunk, GroupSnapshot};
use tokio::task::spawn_blocking;

use super::ClusterNode;

/// The approximate size of a chunk. A backup has one chunk in flight.
const CHUNK_BYTES: usize = 1 << 20;
/// A snapshot pins disk space, so it is released if no chunk is read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct BackupSnapshots(Mutex<HashMap<u64, Open>>);

struct Open {
    snapshot: Arc<GroupSnapshot<StateStore>>,
    last_used: Instant,
}

impl BackupSnapshots {
    fn open(&self) -> MutexGuard<'_, HashMap<u64, Open>> {
        self.0.lock()
    }

    fn insert(&self, snapshot: GroupSnapshot<StateStore>) -> u64 {
        // Random, so that a number from before a restart does not match another snapshot.
        let number = uuid::Uuid::now_v7().as_u64_pair().1;
        let open = Open {
            snapshot: Arc::new(snapshot),
            last_used: Instant::now(),
        };
        self.open().insert(number, open);
        number
    }

    /// Reads the chunk after a cursor.
    pub(super) async fn read(&self, number: u64, after: Vec<u8>) -> Result<ChunkData, Error> {
        let snapshot = self.open().get_mut(&number).map(|open| {
            open.last_used = Instant::now();
            Arc::clone(&open.snapshot)
        });
        let snapshot = snapshot
            .ok_or_else(|| Error::Unavailable("the snapshot expired, or the node restarted".to_owned()))?;
        let chunk = spawn_blocking(move || snapshot.chunk(&after, CHUNK_BYTES));
        let Chunk { bytes, next } = chunk.await.map_err(|_| Error::Closed)??;
        Ok(ChunkData { bytes, next })
    }

    /// Releases a snapshot. Returns whether it was open.
    pub(super) fn remove(&self, number: u64) -> bool {
        self.open().remove(&number).is_some()
    }

    pub(super) fn remove_idle(&self) {
        self.open()
            .retain(|_, open| open.last_used.elapsed() < IDLE_TIMEOUT);
    }

    /// Releases all snapshots, which would otherwise keep the store open.
    pub(super) fn clear(&self) {
        self.open().clear();
    }
}

impl ClusterNode {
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
        let number = self.backup_snapshots.insert(snapshot.ok_or_else(no_replica)?);
        // Checked after the insert, because `close` cancels `stop` before it clears the snapshots.
        if self.stop.is_cancelled() {
            self.backup_snapshots.remove(number);
            return Err(Error::Closed);
        }
        Ok(number)
    }
}
