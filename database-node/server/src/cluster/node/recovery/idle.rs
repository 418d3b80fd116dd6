//! Finds the databases that the archiver need not read, with one request per node.
//!
//! An acknowledged write is in the logs of a majority of its shard's voters. If a majority has applied its whole log and has
//! recorded nothing, there is no such write. This needs no leader, so a quiescent shard stays quiescent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster::wire::ReplicaReport;
use pliantdb_cluster::{Node, NodeId};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Error, GroupId};
use pliantdb_storage::internal::DatabaseId;
use pliantdb_storage::internal::recovery::protocol::{CallError, FindIdle};
use pliantdb_storage::internal::shard::{OWNED_ELSEWHERE, OWNER_TIMEOUT_MS};
use tokio::task::spawn_blocking;

use super::archive::MAX_CLOCK_LEAD_MS;
use super::{ClusterNode, Handled, NodeCall};
use crate::cluster::router::rpc::{self, ShardCursor};
use crate::cluster::router::{Groups, now_ms};

/// The apply version from which all nodes know these requests.
const IDLE_VERSION: u16 = 12;

/// The archive for which this node last found an idle shard. Trims renew the ownership of a shard, but an idle one gets none.
#[derive(Default)]
pub(in crate::cluster::node) struct IdleOwner(Mutex<Option<(u64, Instant)>>);

impl ClusterNode {
    pub(super) async fn find_idle(&self, request: FindIdle) -> Handled<Vec<DatabaseId>> {
        let catalog = self.current_catalog().await?;
        let meta = &catalog.meta;
        if meta.apply_version() < IDLE_VERSION {
            return Ok(Vec::new());
        }
        let cursors = BTreeMap::from_iter(request.cursors.iter().map(|cursor| (cursor.database, cursor)));
        let (mut candidates, mut by_node) = (Vec::new(), BTreeMap::<NodeId, Vec<ShardCursor>>::new());
        for (name, map) in &catalog.databases {
            let cursor = cursors.get(&map.entry.id);
            let Some(cursor) = cursor.filter(|cursor| cursor.lineage == meta.lineage(name)) else {
                continue;
            };
            for (slots, group) in map.ranges() {
                // Until a group has settled, its voters may not be the recorded ones.
                let Some(record) = meta.group(group).filter(|record| record.is_settled()) else {
                    continue;
                };
                for voter in &record.voters {
                    by_node.entry(*voter).or_default().push(ShardCursor {
                        group,
                        incarnation: record.incarnation,
                        slots: slots.clone(),
                        timeline: cursor.timeline,
                        after: cursor.after,
                    });
                }
            }
            candidates.push(map);
        }
        let votes = self.poll_voters(&request, by_node).await;
        let is_idle = |group: GroupId| {
            votes
                .get(&group)
                .zip(meta.group(group))
                .is_some_and(|(votes, record)| {
                    2 * votes.len() > record.voters.len() && votes.iter().all(|is_idle| *is_idle)
                })
        };
        candidates.retain(|map| map.ranges().into_iter().all(|(_, group)| is_idle(group)));
        Ok(candidates.iter().map(|map| map.entry.id).collect())
    }

    /// Whether each group is idle, according to each voter that responds.
    async fn poll_voters(
        &self,
        request: &FindIdle,
        by_node: BTreeMap<NodeId, Vec<ShardCursor>>,
    ) -> BTreeMap<GroupId, Vec<bool>> {
        let (peers, owner, now) = (&self.router.peers, request.owner, request.now);
        let poll = |(node, shards): (NodeId, Vec<ShardCursor>)| async move {
            let groups = Vec::from_iter(shards.iter().map(|shard| shard.group));
            let request = rpc::CheckIdleShards { owner, now, shards };
            let response = if node == self.router.node {
                request.serve(self).await
            } else {
                peers.try_call(node, peers.is_connected(node), &request).await
            };
            groups.into_iter().zip(response.unwrap_or_default())
        };
        let mut votes = BTreeMap::<_, Vec<_>>::new();
        for (group, is_idle) in join_all(by_node.into_iter().map(poll))
            .await
            .into_iter()
            .flatten()
        {
            votes.entry(group).or_default().push(is_idle);
        }
        votes
    }

    /// Refuses an archive while another one has idle databases.
    pub(super) async fn check_idle_owner(&self, owner: u64) -> Handled<()> {
        if self.idle_owners(false).await?.iter().any(|other| *other != owner) {
            return Err(CallError::Refused(OWNED_ELSEWHERE.to_owned()).into());
        }
        Ok(())
    }

    pub(super) async fn release_idle_owner(&self) -> Handled<()> {
        self.idle_owners(true).await.map(drop)
    }

    /// The owners that the reachable nodes know.
    async fn idle_owners(&self, release: bool) -> Handled<BTreeSet<u64>> {
        if self.catalog()?.meta.apply_version() < IDLE_VERSION {
            return Ok(BTreeSet::new());
        }
        let request = rpc::GetIdleOwner { release };
        let others = self.router.peers.broadcast(&request).await;
        let own = request.serve(self).await;
        let owners = others.into_iter().map(|(_, owner)| owner).chain([own]);
        Ok(owners.flatten().flatten().collect())
    }
}

/// `replica` must be older than the state that this reads. May block.
fn is_shard_idle(groups: &Groups, cursor: &ShardCursor, replica: &ReplicaReport) -> bool {
    let has_applied_all = replica.incarnation == cursor.incarnation
        && replica.applied == replica.last.index
        && !replica.is_installing
        && !replica.is_superseded
        && replica.halted.is_none();
    has_applied_all
        && groups.get(cursor.group).database().is_some_and(|database| {
            database.blocking().shard().is_some_and(|shard| {
                shard.slots() == cursor.slots
                    && shard.is_archive_idle(cursor.timeline, cursor.after) == Ok(true)
            })
        })
}

impl NodeCall for rpc::CheckIdleShards {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let Self { owner, now, shards } = self;
        // The archive must not claim a time that has not come. A read reports the clock's error.
        if now.millis().saturating_sub(now_ms()) > MAX_CLOCK_LEAD_MS {
            return Ok(vec![false; shards.len()]);
        }
        let (handle, groups) = (node.router.handle.clone(), node.router.groups.clone());
        let checking = spawn_blocking(move || {
            let replicas = handle.inspect(Node::replicas).unwrap_or_default();
            let replicas = BTreeMap::from_iter(replicas.iter().map(|replica| (replica.group, replica)));
            Vec::from_iter(shards.iter().map(|cursor| {
                let replica = replicas.get(&cursor.group);
                replica.is_some_and(|replica| is_shard_idle(&groups, cursor, replica))
            }))
        });
        let are_idle = checking.await.map_err(|_| Error::Closed)?;
        if are_idle.contains(&true) {
            *node.idle_owner.0.lock() = Some((owner, Instant::now()));
        }
        Ok(are_idle)
    }
}

impl NodeCall for rpc::GetIdleOwner {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let mut known = node.idle_owner.0.lock();
        known.take_if(|(_, at)| self.release || at.elapsed() >= Duration::from_millis(OWNER_TIMEOUT_MS));
        Ok(known.map(|(owner, _)| owner))
    }
}
