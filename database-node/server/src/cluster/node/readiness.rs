//! Tracks whether the node has caught up since startup.
//!
//! Until it has reached the meta leader, it takes part in no shard and cannot bound the staleness of its replicas, so it serves
//! nothing. It then forwards requests while its replicas catch up, but a rolling restart must wait for those. A node that loses
//! contact later stays ready, because it still serves local reads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::iter;
use pliantdb_cluster::Node;
use pliantdb_cluster::routing::MAX_BACKOFF;
use pliantdb_core::GroupId;
use pliantdb_core::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::ClusterNode;

/// How many databases fetch their read index concurrently.
const MAX_CONCURRENT: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const META_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this long without progress, the node reports ready anyway. Otherwise one shard without a leader would take the
/// node out of service for all others.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct CatchUp {
    is_meta_current: AtomicBool,
    /// The groups whose local replicas have not yet reached their leaders' positions at startup.
    lagging: Mutex<BTreeSet<GroupId>>,
}

impl ClusterNode {
    /// Fails with the reason until every replica assigned to this node exists and has caught up once since startup.
    pub(crate) fn check_caught_up(&self) -> Result<(), &'static str> {
        if !self.catch_up.is_meta_current.load(Ordering::Relaxed) {
            return Err(
                "this node has not reached the meta leader since it started; start a majority of the nodes, and if their \
                 addresses have changed, name one with --join",
            );
        }
        if !self.catch_up.lagging.lock().is_empty() {
            return Err("this node is still catching up with its databases' leaders after starting");
        }
        Ok(())
    }

    /// Starts tracking the replicas that are currently assigned to this node.
    pub(super) fn track_catch_up(self: &Arc<Self>) {
        // A node whose meta replica is being replaced has no catalog, and must still become ready.
        let catalog = self.catalog();
        let shards = catalog.iter().flat_map(|catalog| catalog.meta.shards());
        let groups = shards.map(|(group, ..)| group);
        let held: BTreeSet<_> = groups.filter(|group| self.holds(*group)).collect();
        self.catch_up.lagging.lock().clone_from(&held);
        let cluster = Arc::clone(self);
        let tracking = async move {
            cluster.wait_until_meta_is_current().await;
            let catching_up =
                iter(held).for_each_concurrent(MAX_CONCURRENT, |group| cluster.wait_until_caught_up(group));
            tokio::select! {
                () = catching_up => {}
                () = cluster.stalled() => {
                    let databases = cluster.catch_up.lagging.lock().len();
                    tracing::warn!(databases, "Lagging replicas are making no progress; reporting ready anyway");
                }
            }
            cluster.catch_up.lagging.lock().clear();
        };
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(tracking));
    }

    async fn wait_until_meta_is_current(&self) {
        loop {
            let handle = self.router.handle.clone();
            match spawn_blocking(move || handle.inspect(Node::is_meta_current)).await {
                Ok(Ok(true)) => return self.catch_up.is_meta_current.store(true, Ordering::Relaxed),
                Ok(Ok(false)) => sleep(META_POLL_INTERVAL).await,
                // The node has stopped.
                _ => return,
            }
        }
    }

    /// Waits until the local replica has reached its leader's current read index.
    async fn wait_until_caught_up(self: &Arc<Self>, id: GroupId) {
        let group = self.router.groups.get(id);
        while self.holds(id)
            && (group.database().is_none() || self.router.replica(&group).catch_up().await.is_err())
        {
            sleep(MAX_BACKOFF).await;
        }
        self.catch_up.lagging.lock().remove(&id);
    }

    /// Whether this node should have a usable replica. The target of a move has none until the throttled copy ends,
    /// and nothing waits for a read replica.
    pub(super) fn holds(&self, group: GroupId) -> bool {
        let Ok(catalog) = self.catalog() else { return false };
        catalog.meta.copy_target(group) != Some(self.router.node)
            && !catalog.meta.is_read_replica(group, self.router.node)
            && catalog
                .meta
                .group(group)
                .is_some_and(|record| catalog.meta.is_assigned(record, self.router.node))
    }

    /// Resolves once the lagging replicas have made no progress for [`STALL_TIMEOUT`].
    async fn stalled(&self) {
        let (mut last, mut since) = (None, Instant::now());
        while since.elapsed() < STALL_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            let (handle, lagging) = (self.router.handle.clone(), self.catch_up.lagging.lock().clone());
            let inspect = move || {
                handle.inspect(move |node| {
                    let replicas = node.replicas().into_iter();
                    let lagging_replicas = replicas.filter(|replica| lagging.contains(&replica.group));
                    let logs: Vec<_> = lagging_replicas
                        .map(|replica| (replica.group, replica.last, replica.applied))
                        .collect();
                    (logs, lagging.iter().any(|group| node.is_fetching(*group)))
                })
            };
            let Ok(Ok((logs, is_fetching))) = spawn_blocking(inspect).await else {
                return;
            };
            if is_fetching || last.as_ref() != Some(&logs) {
                (last, since) = (Some(logs), Instant::now());
            }
        }
    }
}
