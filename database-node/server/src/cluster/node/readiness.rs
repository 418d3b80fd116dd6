//! Tracks whether the local replicas have caught up since startup. The node serves requests meanwhile by forwarding
//! them, but a rolling restart must wait until it has caught up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::iter;
use pliantdb_cluster::routing::MAX_BACKOFF;
use pliantdb_core::GroupId;
use pliantdb_core::sync::{Mutex, MutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::ClusterNode;

/// How many databases fetch their read index concurrently.
const MAX_CONCURRENT: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this long without progress, for example without a leader, the node reports ready anyway. Otherwise a
/// leaderless cluster would have no ready nodes.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The groups whose local replicas have not yet reached their leaders' positions at startup.
#[derive(Default)]
pub(super) struct LaggingGroups(Mutex<BTreeSet<GroupId>>);

impl LaggingGroups {
    fn groups(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.0.lock()
    }
}

impl ClusterNode {
    /// Whether every replica assigned to this node exists and has caught up once since startup.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.lagging.groups().is_empty()
    }

    /// Starts tracking the replicas that are currently assigned to this node.
    pub(super) fn track_catch_up(self: &Arc<Self>) {
        let Ok(catalog) = self.catalog() else { return };
        let groups = catalog.meta.shards().map(|(group, ..)| group);
        let held: BTreeSet<_> = groups.filter(|group| self.holds(*group)).collect();
        self.lagging.groups().clone_from(&held);
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            let catching_up =
                iter(held).for_each_concurrent(MAX_CONCURRENT, |group| cluster.wait_until_caught_up(group));
            tokio::select! {
                () = catching_up => {}
                () = cluster.stop.cancelled() => {}
                () = cluster.stalled() => {
                    let databases = cluster.lagging.groups().len();
                    tracing::warn!(databases, "Lagging replicas are making no progress; reporting ready anyway");
                }
            }
            cluster.lagging.groups().clear();
        });
    }

    /// Waits until the local replica has reached its leader's current read index.
    async fn wait_until_caught_up(self: &Arc<Self>, id: GroupId) {
        let group = self.router.groups.get(id);
        while self.holds(id)
            && (group.database().is_none() || self.router.replica(&group).catch_up().await.is_err())
        {
            sleep(MAX_BACKOFF).await;
        }
        self.lagging.groups().remove(&id);
    }

    /// Whether this node should have a usable replica. The target of a move has none until the throttled copy ends.
    pub(super) fn holds(&self, group: GroupId) -> bool {
        let Ok(catalog) = self.catalog() else { return false };
        catalog.meta.copy_target(group) != Some(self.router.node)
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
            let (handle, lagging) = (self.router.handle.clone(), self.lagging.groups().clone());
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
