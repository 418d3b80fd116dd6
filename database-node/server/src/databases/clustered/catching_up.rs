//! What a node that was started lacks yet of its databases. It answers all the same, by asking others; but whoever stops one
//! node after the other waits until it lacks nothing.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::iter;
use pliantdb_core::GroupId;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::Clustered;
use super::attempts::LONGEST_PAUSE;

/// Of so many databases it is asked at once how far their leaders are.
const ASKED_AT_ONCE: usize = 64;
/// How often it is looked whether anything comes.
const LOOKING: Duration = Duration::from_secs(1);
/// When nothing has come for so long, be it that nobody leads, the node goes for one that has caught up: else a cluster without a
/// leader would hide all its nodes.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(30);

/// The groups whose replicas here have not yet had what their leaders had when the node was started.
#[derive(Default)]
pub(super) struct Behind(Mutex<BTreeSet<GroupId>>);

impl Behind {
    fn groups(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clustered {
    /// Whether the replicas that this node is to have are here, and have once had what their leaders had when it was started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.behind.groups().is_empty()
    }

    /// Begins to see to it, of all replicas that the node is to have by now.
    pub(super) fn follow_leaders(self: &Arc<Self>) {
        let Ok(catalog) = self.catalog() else { return };
        let groups = catalog.databases.values().map(|(group, _)| *group);
        let held: BTreeSet<_> = groups.filter(|group| self.holds(*group)).collect();
        self.behind.groups().clone_from(&held);
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            let following =
                iter(held).for_each_concurrent(ASKED_AT_ONCE, |group| cluster.follow_leader(group));
            tokio::select! {
                () = following => {}
                () = cluster.stop.cancelled() => {}
                () = cluster.nothing_comes() => {
                    let databases = cluster.behind.groups().len();
                    tracing::warn!(databases, "nothing comes to the replicas of this node that are behind; it is ready all the same");
                }
            }
            cluster.behind.groups().clear();
        });
    }

    /// Waits until the replica here has had what its leader has now.
    async fn follow_leader(self: &Arc<Self>, id: GroupId) {
        let group = self.groups.get(id);
        while self.holds(id)
            && (group.database().is_none() || self.catch_up_with_leader(&group).await.is_err())
        {
            sleep(LONGEST_PAUSE).await;
        }
        self.behind.groups().remove(&id);
    }

    /// Whether this node should have a usable replica. The target of a move has none until the throttled copy ends.
    pub(super) fn holds(&self, group: GroupId) -> bool {
        let Ok(catalog) = self.catalog() else { return false };
        let running = catalog.meta.rebalancing().moves.get(&group);
        let is_target =
            running.is_some_and(|running| running.is_copying() && running.change.to == Some(self.node));
        !is_target
            && catalog
                .meta
                .group(group)
                .is_some_and(|record| record.replicas.contains_key(&self.node))
    }

    /// Waits until nothing has come for a while to the replicas that are behind.
    async fn nothing_comes(&self) {
        let (mut last, mut since) = (None, Instant::now());
        while since.elapsed() < GIVEN_UP_AFTER {
            sleep(LOOKING).await;
            let (handle, behind) = (self.handle.clone(), self.behind.groups().clone());
            let looking = move || {
                handle.inspect(move |node| {
                    let replicas = node.replicas().into_iter();
                    let of_behind = replicas.filter(|replica| behind.contains(&replica.group));
                    let logs: Vec<_> = of_behind
                        .map(|replica| (replica.group, replica.last, replica.applied))
                        .collect();
                    (logs, behind.iter().any(|group| node.is_fetching(*group)))
                })
            };
            let Ok(Ok((logs, is_fetching))) = spawn_blocking(looking).await else {
                return;
            };
            if is_fetching || last.as_ref() != Some(&logs) {
                (last, since) = (Some(logs), Instant::now());
            }
        }
    }
}
