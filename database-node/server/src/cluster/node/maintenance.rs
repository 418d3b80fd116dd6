//! Background maintenance of the local replicas. Every node refreshes views. The leader also upgrades schemas to a newer
//! registered version and removes expired data. It builds views on a second thread, where the databases take turns.

use std::cell::Cell;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::Database;
use pliantdb_storage::internal::BUILD_TURN;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::ClusterNode;
use crate::cluster::admin::SCHEMAS;

const INTERVAL: Duration = Duration::from_millis(500);
/// Every this many rounds, all databases are maintained. Other rounds only visit those that are being repacked.
const FULL_ROUND_EVERY: u32 = 4;
/// The interval between rounds of builds, unless one can continue at once.
const BUILD_INTERVAL: Duration = Duration::from_millis(250);

/// Bounds the wait for a proposal, so that one database does not starve the others. A later round retries.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    static IS_MAINTENANCE_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// The current thread's timeout for proposals. Only the maintenance threads have one.
pub(super) fn proposal_timeout() -> Option<Duration> {
    IS_MAINTENANCE_THREAD.get().then_some(PROPOSAL_TIMEOUT)
}

/// Awaits `work`. Returns `None` on timeout or when `stop` is cancelled.
pub(super) async fn wait_bounded<T>(
    time_limit: Option<Duration>,
    stop: &CancellationToken,
    work: impl Future<Output = T>,
) -> Option<T> {
    let bounded = async {
        match time_limit {
            Some(time_limit) => timeout(time_limit, work).await.ok(),
            None => Some(work.await),
        }
    };
    stop.run_until_cancelled(bounded).await.flatten()
}

/// Starts the maintenance threads, which exit when `cluster` is closed or dropped.
pub(super) fn start(cluster: &Arc<ClusterNode>, retention: Duration) {
    let (maintained, building) = (Arc::downgrade(cluster), Arc::downgrade(cluster));
    let builder = thread::Builder::new().name("maintenance".to_owned());
    if let Err(error) = builder.spawn(move || run(&maintained, retention)) {
        tracing::error!(%error, "Failed to start the maintenance thread; data will not expire");
    }
    let builder = thread::Builder::new().name("view-builds".to_owned());
    if let Err(error) = builder.spawn(move || run_builds(&building)) {
        tracing::error!(%error, "Failed to start the build thread; views will not be built");
    }
}

fn run_builds(cluster: &Weak<ClusterNode>) {
    let mut can_continue = false;
    IS_MAINTENANCE_THREAD.set(true);
    loop {
        if !std::mem::take(&mut can_continue) {
            thread::sleep(BUILD_INTERVAL);
        }
        let Some(cluster) = cluster.upgrade().filter(|cluster| !cluster.stop.is_cancelled()) else {
            return;
        };
        if cluster.check_upgraded().is_err() {
            continue;
        }
        for (group, database) in cluster.router.groups.local() {
            let database = database.blocking();
            // If leadership changes during a turn, the new leader resumes from the last checkpoint.
            if (database.has_declared_builds() || database.has_views_to_build().unwrap_or(false))
                && cluster.is_serving(group.id, database)
                && cluster.leads(group.id)
            {
                let pacer = cluster.router.handle.pacer();
                can_continue |= database.build_views(BUILD_TURN, &|| {
                    pacer.pace();
                    !cluster.stop.is_cancelled()
                });
            }
        }
    }
}

fn run(cluster: &Weak<ClusterNode>, retention: Duration) {
    let mut round = 0;
    IS_MAINTENANCE_THREAD.set(true);
    loop {
        thread::sleep(INTERVAL);
        let Some(cluster) = cluster.upgrade().filter(|cluster| !cluster.stop.is_cancelled()) else {
            return;
        };
        if cluster.check_upgraded().is_err() {
            continue;
        }
        round += 1;
        cluster.router.snapshots.remove_expired();
        cluster.router.shard_snapshots.remove_expired();
        cluster.exports.remove_expired();
        cluster.member().set_exporting(!cluster.exports.is_empty());
        let is_running = || !cluster.stop.is_cancelled();
        let is_due = round % FULL_ROUND_EVERY == 0;
        if is_due {
            cluster
                .member()
                .set_archiving(!cluster.archiving_groups().is_empty());
        }
        let can_upgrade = is_due && cluster.all_nodes_have_same_schemas();
        for (group, database) in cluster.router.groups.local() {
            if !is_running() {
                return;
            }
            let database = database.blocking();
            if !cluster.is_serving(group.id, database) {
                continue;
            }
            let pacer = cluster.router.handle.pacer();
            let paced = || {
                pacer.pace();
                is_running()
            };
            // Check leadership per database, because the previous ones may have taken a while.
            if is_due && cluster.leads(group.id) {
                if can_upgrade && let Err(error) = cluster.schemas.upgrade(database) {
                    tracing::debug!(group = %group.id, %error, "Schema upgrade failed; retrying later");
                }
                if let Err(error) = database.run_maintenance(retention) {
                    tracing::debug!(group = %group.id, %error, "Database maintenance failed; retrying later");
                }
            }
            // The outputs of a repack should have their partial reduce results before it commits.
            let is_repacking = database
                .shard()
                .is_some_and(|shard| shard.monitor().status().segments.repack.is_some());
            if is_due || is_repacking {
                database.refresh();
                if let Err(error) = database.complete_counts(&paced) {
                    tracing::debug!(group = %group.id, %error, "Counting documents failed; retrying later");
                }
            }
        }
    }
}

impl ClusterNode {
    /// Whether all nodes have registered the same schemas. During a rolling upgrade they differ, and older nodes could
    /// not use an upgraded database.
    fn all_nodes_have_same_schemas(&self) -> bool {
        let own = self.schemas.fingerprint();
        own.is_some()
            && self.member().meta().is_some_and(|meta| {
                let mut nodes = meta.nodes().values();
                nodes.all(|node| node.attributes.get(SCHEMAS) == own.as_ref())
            })
    }

    /// Whether a local replica is part of its database's shard map, and has its data.
    fn is_serving(&self, group: GroupId, database: &Database) -> bool {
        self.catalog()
            .is_ok_and(|catalog| catalog.map_of(group).is_some())
            && !database
                .shard()
                .is_some_and(|shard| shard.slots().is_empty() || shard.monitor().status().is_loading)
    }

    /// Whether this node leads a group, as far as it knows.
    fn leads(&self, group: GroupId) -> bool {
        self.router
            .handle
            .inspect(move |node| node.leads(group))
            .unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_maintenance_proposals_time_out() {
        let stop = CancellationToken::new();
        assert_eq!(
            wait_bounded(Some(PROPOSAL_TIMEOUT), &stop, async { 7 }).await,
            Some(7)
        );
        let start = Instant::now();
        assert_eq!(
            wait_bounded(Some(PROPOSAL_TIMEOUT), &stop, pending::<u8>()).await,
            None
        );
        assert_eq!(start.elapsed(), PROPOSAL_TIMEOUT);
        let others = thread::spawn(proposal_timeout).join().unwrap();
        let maintenance = thread::spawn(|| {
            IS_MAINTENANCE_THREAD.set(true);
            proposal_timeout()
        });
        assert_eq!(
            (others, maintenance.join().unwrap()),
            (None, Some(PROPOSAL_TIMEOUT))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn closing_cancels_the_wait() {
        let stop = CancellationToken::new();
        let closing = stop.clone();
        let start = Instant::now();
        let (result, ()) = tokio::join!(wait_bounded(None, &stop, pending::<u8>()), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            closing.cancel();
        });
        assert_eq!((result, start.elapsed()), (None, Duration::from_millis(50)));
    }
}
