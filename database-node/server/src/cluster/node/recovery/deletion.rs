//! Lets the archiver store a database's last writes before the database is deleted.
//!
//! The deleting node fences the database, so that all nodes refuse new writes, and waits until the backlog is empty. A fence is a
//! short lease in memory, so a failed deletion leaves nothing behind.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, Error, GroupId, Timestamp};
use pliantdb_storage::internal::DatabaseId;
use pliantdb_storage::internal::recovery::protocol::PollDeletions;
use tokio::time::{sleep, timeout};

use super::archive::MAX_SHARD_LEAD_MS;
use super::{ClusterNode, NodeCall};
use crate::cluster::router::rpc::{self, ArchiveState};
use crate::cluster::router::{Catalog, moved, now_ms, shard_of};

/// The apply version from which all nodes fence writes.
const FENCE_VERSION: u16 = 12;
/// How long a fence and an archiver's report last without a renewal.
const LEASE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Shorter than the default timeouts of clients and of stateless servers.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(in crate::cluster::node) struct Deletions {
    /// By the database's first group.
    writes: Mutex<BTreeMap<GroupId, Writes>>,
    /// The archiver's last list of the databases that have a base.
    recoverable: Mutex<Option<(Instant, Vec<DatabaseId>)>>,
}

/// The writes that this node's clients send to one database.
#[derive(Default)]
struct Writes {
    running: usize,
    fenced_at: Option<Instant>,
}

impl Writes {
    fn is_fenced(&self) -> bool {
        self.fenced_at.is_some_and(|at| at.elapsed() < LEASE)
    }
}

/// Counts a write until it is dropped.
pub(in crate::cluster::node) struct RunningWrite<'a>(&'a Deletions, GroupId);

impl Drop for RunningWrite<'_> {
    fn drop(&mut self) {
        if let Some(writes) = self.0.writes.lock().get_mut(&self.1) {
            writes.running -= 1;
        }
    }
}

impl Deletions {
    /// Refuses a write to a fenced database.
    pub(in crate::cluster::node) fn admit(
        &self,
        first: GroupId,
        name: &DatabaseName,
        access: Access,
    ) -> Result<Option<RunningWrite<'_>>, Error> {
        if matches!(access, Access::Read | Access::LeaderRead) {
            return Ok(None);
        }
        let mut all = self.writes.lock();
        let writes = all.entry(first).or_default();
        if writes.is_fenced() {
            return Err(Error::Unavailable(format!(
                "database {name} is being deleted, and accepts no writes"
            )));
        }
        writes.running += 1;
        Ok(Some(RunningWrite(self, first)))
    }

    /// Returns whether earlier writes are still running.
    fn set_fence(&self, first: GroupId, is_fenced: bool) -> bool {
        let mut all = self.writes.lock();
        all.retain(|_, writes| writes.running > 0 || writes.is_fenced());
        let writes = all.entry(first).or_default();
        writes.fenced_at = is_fenced.then(Instant::now);
        writes.running > 0
    }

    /// Returns whether a deletion is waiting.
    pub(super) fn poll(&self, request: PollDeletions) -> bool {
        *self.recoverable.lock() = request.recoverable.map(|databases| (Instant::now(), databases));
        self.writes.lock().values().any(Writes::is_fenced)
    }

    fn lacks_base(&self, database: DatabaseId) -> bool {
        let recoverable = self.recoverable.lock();
        recoverable
            .as_ref()
            .is_some_and(|(at, databases)| at.elapsed() < LEASE && !databases.contains(&database))
    }
}

impl ClusterNode {
    /// Returns when the archive, if there is one, has all writes of a database. The database then stays fenced for its deletion.
    pub(in crate::cluster::node) async fn drain_archive(&self, name: &DatabaseName) -> Result<(), Error> {
        let handle = name.clone().into();
        if self.catalog()?.find(&handle).is_err() {
            self.catch_up_meta().await;
        }
        // The deletion itself reports an unknown database, or cancels a restore.
        let Ok(map) = self.catalog()?.find(&handle) else {
            return Ok(());
        };
        if self.catalog()?.meta.apply_version() < FENCE_VERSION {
            return Ok(());
        }
        let state = self.fence(map.first, false).await;
        if !state.is_recorded && !state.lacks_base {
            return Ok(());
        }
        // Index builds and long calls outlast the fence. Their writes must not delay the deletion forever.
        let sufficient = Timestamp::at_millis(now_ms() + MAX_SHARD_LEAD_MS);
        let mut obstacle = "a shard is unavailable".to_owned();
        let draining = async {
            loop {
                let state = self.fence(map.first, true).await;
                let Some(map) = self.catalog()?.map_of(map.first).cloned() else {
                    return Ok(());
                };
                obstacle = match self.backlog(&map).await {
                    Err(failure) => Error::from(failure).to_string(),
                    Ok(Some(horizon)) if horizon < sufficient => {
                        "its last writes are not archived".to_owned()
                    }
                    Ok(_) if state.has_writes && now_ms() < sufficient.millis() => {
                        "it has running writes".to_owned()
                    }
                    Ok(_) if state.lacks_base => "the archiver has not finished its base".to_owned(),
                    Ok(_) => return Ok::<_, Error>(()),
                };
                sleep(POLL_INTERVAL).await;
            }
        };
        if let Ok(drained) = timeout(DRAIN_TIMEOUT, draining).await {
            return drained;
        }
        self.fence(map.first, false).await;
        Err(Error::Unavailable(format!(
            "database {name} was not deleted, because it could not be restored in full afterwards: {obstacle}. Retry when the \
             archiver has caught up. To delete it regardless, end the archiver and run `pliant-node archive --stop`, or on \
             Kubernetes disable spec.continuous"
        )))
    }

    /// Sets or lifts the fence on the reachable nodes, and combines what they know.
    async fn fence(&self, first: GroupId, is_fenced: bool) -> ArchiveState {
        let request = rpc::FenceWrites { first, is_fenced };
        let others = self.router.peers.broadcast(&request).await;
        let own = request.serve(self).await;
        let states = others.into_iter().map(|(_, state)| state).chain([own]);
        states
            .flatten()
            .fold(ArchiveState::default(), |all, state| ArchiveState {
                has_writes: all.has_writes || state.has_writes,
                is_recorded: all.is_recorded || state.is_recorded,
                lacks_base: all.lacks_base || state.lacks_base,
            })
    }

    /// The timestamp up to which all shards are archived, if any has later writes.
    async fn backlog(&self, map: &ShardMap) -> Result<Option<Timestamp>, Failure> {
        let first = map.first;
        let shards = map.ranges().into_iter().map(|(slots, _)| async move {
            let choose = |catalog: &Catalog| Some(catalog.map_of(first)?.group_of(slots.start));
            let attempt = |group, node| {
                self.call_node(
                    node,
                    rpc::ReadBacklog {
                        group,
                        slots: slots.clone(),
                    },
                )
            };
            self.router.read_anywhere(choose, attempt).await
        });
        // After a split, the retries would keep asking for the former slots, and the fence would expire.
        let horizons = timeout(LEASE / 2, try_join_all(shards))
            .await
            .map_err(|_| Failure::retryable("a shard is unavailable".to_owned()))??;
        Ok(horizons.into_iter().flatten().min())
    }
}

impl NodeCall for rpc::FenceWrites {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let has_writes = node.deletions.set_fence(self.first, self.is_fenced);
        let catalog = node.catalog()?;
        let is_own = |group: &GroupId| catalog.map_of(*group).is_some_and(|map| map.first == self.first);
        Ok(ArchiveState {
            has_writes,
            is_recorded: node.archiving_groups().iter().any(is_own),
            lacks_base: catalog
                .map_of(self.first)
                .is_some_and(|map| node.deletions.lacks_base(map.entry.id)),
        })
    }
}

impl NodeCall for rpc::ReadBacklog {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let database = node.current_replica(self.group, Some(self.slots)).await?;
        match database
            .run(|database| shard_of(database)?.archive_backlog())
            .await
        {
            Err(Error::Closed) => Err(moved()),
            horizon => Ok(horizon?),
        }
    }
}
