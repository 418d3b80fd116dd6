//! Routes work to shards, and gives it access to the local replica.

use std::time::Duration;

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::{Freshness, LogPosition, NodeRequest, NodeResponse};
use pliantdb_cluster::routing::{Access, Failure, LeaderCache, Route};
use pliantdb_core::{GroupId, RequestId};
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::shard::{Monitor, ShardOperation, ShardOutcome, Status};
use pliantdb_storage::internal::store::MemoryStore;

use super::executor::Context;
use super::shard_map;
use crate::world::{MS, Process, SECOND, Time};

/// How long an attempt waits for its response.
pub(super) const ATTEMPT_TIMEOUT: Time = 2 * SECOND;
/// How long a read waits for transactions to be resolved.
const LOCK_TIMEOUT: Time = 5 * SECOND;

pub(super) fn moved() -> Failure {
    Failure::retryable("the shard has changed".to_owned())
}

pub(super) fn unexpected() -> Failure {
    pliantdb_core::Error::unexpected_response().into()
}

/// Chooses a group for as long as it has slots.
pub(super) fn only(group: GroupId) -> impl Fn(&ShardMap) -> Option<GroupId> {
    move |map| map.groups().find(|other| *other == group)
}

impl Context {
    pub(super) fn local<T>(&self, access: impl FnOnce(&Process) -> Option<T>) -> Result<T, Failure> {
        self.world(|world| access(world.hosts[self.process_id().0].process.as_ref()?))
            .ok_or_else(moved)
    }

    pub(super) fn replica<T>(
        &self,
        group: GroupId,
        access: impl FnOnce(&GroupState<MemoryStore>) -> T,
    ) -> Result<T, Failure> {
        self.local(|process| process.applier.state(group).map(access))
    }

    /// The shard map that the local node has applied.
    pub(super) fn map(&self) -> Result<ShardMap, Failure> {
        self.local(|process| shard_map(process.node.meta()?))
    }

    /// Runs work on a node of the group that `choose` selects, with the server's retries.
    pub(super) async fn route<T: 'static, F: Future<Output = Result<T, Failure>> + 'static>(
        &self,
        access: Access,
        choose: impl Fn(&ShardMap) -> Option<GroupId>,
        work: impl Fn(Self, GroupId) -> F,
    ) -> Result<T, Failure> {
        let (began, mut cache) = (self.now(), LeaderCache::default());
        let mut group = choose(&self.map()?).ok_or_else(moved)?;
        let mut route = Route::new(self.local(|process| process.node.id())?, group, access);
        loop {
            let attempt = self.local(|Process { node, .. }| {
                cache.observe(node.leader_in_term(group));
                let has_replica = node.incarnation(group).is_some() && !node.is_fetching(group);
                Some(route.next(&cache, node.meta()?, has_replica, || RequestId::new(0, 0)))
            });
            let attempt = attempt.map_err(|failure| route.give_up(&failure))?;
            let host = self.world(|world| world.host_of(attempt.target));
            let result = match host.and_then(|host| self.process_on(host)) {
                Some(target) => {
                    self.call(target, ATTEMPT_TIMEOUT, |remote| work(remote, group))
                        .await
                }
                None => Err(Failure::retryable("the target is down".to_owned())),
            };
            let failure = match result {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let backoff = route.failed(failure, &mut cache, Duration::from_nanos(self.now() - began))?;
            self.sleep(backoff.as_nanos() as Time).await;
            let chosen = self
                .map()
                .ok()
                .and_then(|map| choose(&map))
                .ok_or_else(|| route.give_up(&moved()))?;
            if chosen != group {
                (group, cache) = (chosen, LeaderCache::default());
                route.retarget(group);
            }
        }
    }

    /// Appends an entry to the log of a group that the local node leads.
    pub(super) async fn append(
        self,
        group: GroupId,
        operation: ShardOperation,
    ) -> Result<(LogPosition, ShardOutcome), Failure> {
        match self.submit(NodeRequest::ShardWrite { group, operation }).await? {
            NodeResponse::ShardWritten { at, outcome } => Ok((at, outcome)),
            _ => Err(unexpected()),
        }
    }

    pub(super) async fn propose_to(
        &self,
        group: GroupId,
        operation: ShardOperation,
    ) -> Result<(LogPosition, ShardOutcome), Failure> {
        self.route(Access::LeaderRead, only(group), |leader, group| {
            leader.append(group, operation.clone())
        })
        .await
    }

    pub(super) async fn wait_for(self, group: GroupId, freshness: Freshness) -> Result<LogPosition, Failure> {
        match self.submit(NodeRequest::ReadBarrier { group, freshness }).await? {
            NodeResponse::Ready { at } => Ok(at),
            _ => Err(unexpected()),
        }
    }

    /// Waits until the local replica has every acknowledged entry.
    pub(super) async fn barrier(&self, group: GroupId) -> Result<(), Failure> {
        let read_index = |leader: Self, group| leader.wait_for(group, Freshness::Linearizable);
        let at = self.route(Access::LeaderRead, only(group), read_index).await?;
        self.clone()
            .wait_for(group, Freshness::AtLeast(at))
            .await
            .map(drop)
    }

    pub(super) async fn wait_for_status(
        &self,
        monitor: &Monitor,
        is_reached: impl Fn(&Status) -> bool,
    ) -> Result<(), Failure> {
        let check = || Some(monitor.status()).filter(|status| status.is_closed || is_reached(status));
        let status = self.wait(LOCK_TIMEOUT, 10 * MS, check).await;
        status
            .filter(|status| !status.is_closed)
            .map(drop)
            .ok_or_else(moved)
    }
}
