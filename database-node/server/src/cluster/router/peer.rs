//! The remote shard: forwards one attempt to another node's replica.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::{Freshness, LogPosition};
use pliantdb_cluster::routing::{Access, Attempt, Failure};
use pliantdb_cluster_transport::Pool;
use pliantdb_core::{Operation, Outcome, Rejection, Request};
use tokio::time::{sleep, timeout};

use super::{Group, Router, ShardWork, rpc};
use crate::execution::work::{DeclaredWork, RequestOptions, Served, Work};

/// Caps a forwarded long poll, because the number of concurrent long polls between nodes is limited.
const MAX_FORWARDED_WAIT: Duration = Duration::from_secs(1);
/// How often a pending request checks whether its target is still the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a former leader has to report the outcome of the requests that it has started.
const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(150);
/// The same for a write, while that node keeps responding. A transaction across shards can outlast a planned transfer.
const RESPONSIVE_LEADER_GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub(super) struct Peer<'r> {
    pub(super) router: &'r Arc<Router>,
    pub(super) group: &'r Arc<Group>,
    pub(super) attempt: Attempt,
}

impl Peer<'_> {
    pub(super) async fn execute(self, mut work: Work, options: RequestOptions) -> Result<Served, Failure> {
        let mut pool = match &work {
            Work::Shard(_, ShardWork::Propose(_) | ShardWork::ProposeInTurn(_) | ShardWork::Decide(_)) => {
                Pool::ShardWrite
            }
            Work::Shard(..) => Pool::ShardRead,
            Work::Declared(DeclaredWork::Fetch { .. }) => Pool::Bulk,
            Work::Declared(_)
            | Work::Patch(_)
            | Work::Define(_)
            | Work::Request(Request::Call { .. } | Request::DeleteMatching(_)) => Pool::Compound,
            Work::Request(request) if request.is_write() => Pool::Write,
            _ => Pool::Bulk,
        };
        if let Some(wait) = work.long_poll() {
            (*wait, pool) = (MAX_FORWARDED_WAIT.min(*wait), Pool::LongPoll);
        }
        let _permit = if pool != Pool::LongPoll && work.access(options.id) == Access::Read {
            let database = self.router.database_of(self.group.id)?;
            let permit = self
                .router
                .peers
                .read_permit(self.attempt.target, pool, &database);
            Some(self.while_leader(async { Ok(permit.await) }).await?)
        } else {
            None
        };
        let request = rpc::encode(&rpc::Forward {
            group: self.group.id,
            work,
            options,
        })?;
        let response = self
            .while_leader(self.router.peers.send(self.attempt.target, pool, &request))
            .await?;
        rpc::decode_response::<rpc::Forward>(&response)
    }

    /// Also waits until the local replica has applied the operation, because the caller then reads there.
    pub(super) async fn propose(self, operation: Operation) -> Result<Result<Outcome, Rejection>, Failure> {
        let outcome = self
            .call(rpc::Propose {
                group: self.group.id,
                operation,
            })
            .await?;
        if self.group.has_replica()
            && let Err(failure) = self.router.replica(self.group).catch_up().await
            && self.group.has_replica()
            && outcome.is_ok()
        {
            return Err(Failure::Ambiguous(format!(
                "the operation was committed, but the local replica has not applied it: {failure}"
            )));
        }
        Ok(outcome)
    }

    pub(super) async fn read_index(self, freshness: Freshness) -> Result<LogPosition, Failure> {
        let group = self.group.id;
        match freshness {
            Freshness::Quorum => self.call(rpc::QuorumReadIndex { group }).await,
            _ => self.call(rpc::ReadIndex { group }).await,
        }
    }

    async fn call<R: rpc::Rpc>(self, request: R) -> Result<R::Response, Failure> {
        self.while_leader(self.router.peers.call(self.attempt.target, &request))
            .await
    }

    /// Awaits a response. A repeatable attempt is abandoned when another node is elected. Any other waits while the
    /// connection lasts, because only the target knows the outcome.
    async fn while_leader<T>(self, response: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        // Only a local replica sees elections.
        let may_abandon = self.attempt.is_repeatable && self.group.has_replica();
        tokio::select! {
            biased;
            response = response => response,
            leader = self.successor(), if may_abandon => {
                Err(Failure::Ambiguous(format!("leadership of the database moved to node {leader}")))
            }
        }
    }

    async fn successor(self) -> NodeId {
        let earlier = self.router.leaders(self.group);
        loop {
            sleep(LEADER_POLL_INTERVAL).await;
            if let Some(leader) = self
                .router
                .leaders(self.group)
                .successor(self.attempt.target, &earlier)
            {
                // The caller cannot rule out an abandoned write, so a rejection of its retry would be an unknown outcome.
                if self.attempt.id.is_some() {
                    let _ = timeout(RESPONSIVE_LEADER_GRACE, self.until_unresponsive()).await;
                } else {
                    sleep(DEPOSED_LEADER_GRACE).await;
                }
                return leader;
            }
        }
    }

    /// Takes at least [`DEPOSED_LEADER_GRACE`].
    async fn until_unresponsive(self) {
        let (peers, target) = (&self.router.peers, self.attempt.target);
        let probe = || peers.is_responsive(target, DEPOSED_LEADER_GRACE);
        while tokio::join!(probe(), sleep(DEPOSED_LEADER_GRACE)).0 {}
    }
}
