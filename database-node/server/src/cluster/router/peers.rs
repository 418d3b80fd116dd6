//! Sends requests to other nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::{Failure, RetryReason};
use pliantdb_cluster_transport::{MAX_RESPONSE, Pool, RequestError};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, Error};
use pliantdb_storage::internal::workers::{Capacity, FairSemaphore, Permit};
use tokio::time::{sleep, timeout};

use super::rpc::{self, Rpc};
use crate::cluster::admin::Cluster;

const RPC_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeouts of a broadcast, for a node that is connected and for one that is not.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long broadcasts skip a disconnected node after a failed request.
const UNREACHABLE_TTL: Duration = Duration::from_secs(1);
/// The delay before a poll repeats a failed request.
const POLL_BACKOFF: Duration = Duration::from_millis(100);
/// Divides the smallest pool, so that the slow reads of one database cannot fill it.
const READS: Capacity = Capacity {
    shared: 48,
    reserve: 16,
    guaranteed: 4,
};

pub(crate) struct Peers {
    node: NodeId,
    cluster: Arc<Cluster>,
    /// When a broadcast to each node last failed.
    failed: Mutex<HashMap<NodeId, Instant>>,
    /// The time and the result of the last probe of each node.
    probes: tokio::sync::Mutex<HashMap<NodeId, (Instant, bool)>>,
    /// By node and pool.
    reads: Mutex<HashMap<(NodeId, usize), FairSemaphore>>,
}

impl Peers {
    pub(super) fn new(node: NodeId, cluster: Arc<Cluster>) -> Self {
        Self {
            node,
            cluster,
            failed: Mutex::default(),
            probes: tokio::sync::Mutex::default(),
            reads: Mutex::default(),
        }
    }

    /// Waits until a database may forward another read.
    pub(super) async fn read_permit(&self, node: NodeId, pool: Pool, database: &DatabaseName) -> Permit {
        let (key, new) = ((node, pool as usize), || FairSemaphore::new(READS));
        let permits = self.reads.lock().entry(key).or_insert_with(new).clone();
        permits.acquire(database).await
    }

    pub(crate) async fn call<R: Rpc>(&self, node: NodeId, request: &R) -> Result<R::Response, Failure> {
        rpc::decode_response::<R>(&self.send(node, R::POOL, &rpc::encode(request)?).await?)
    }

    pub(super) async fn send(&self, node: NodeId, pool: Pool, request: &[u8]) -> Result<Bytes, Failure> {
        let response = self
            .cluster
            .member()
            .request_in(pool, node, request, RPC_TIMEOUT)
            .await;
        response.map_err(|error| match error {
            RequestError::Unknown { .. } => Failure::Ambiguous(error.to_string()),
            RequestError::TooLarge { .. } => Failure::Rejected(Error::invalid(error)),
            RequestError::ResponseTooLarge { length, .. } => Failure::Rejected(Error::AnswerTooLarge {
                length: length as u64,
                limit: MAX_RESPONSE as u64,
            }),
            error => Failure::retryable(error.to_string()),
        })
    }

    /// Whether a node responds within `time_limit`. Callers within that time share one probe.
    pub(super) async fn is_responsive(&self, node: NodeId, time_limit: Duration) -> bool {
        let mut probes = self.probes.lock().await;
        if let Some((_, result)) = probes.get(&node).filter(|(at, _)| at.elapsed() < time_limit) {
            return *result;
        }
        let is_responsive = match timeout(time_limit, self.call(node, &rpc::LastMetaIndex {})).await {
            // A node that is shutting down refuses new requests, and finishes the others.
            Ok(Err(Failure::Retryable(_))) => self.is_connected(node),
            response => matches!(response, Ok(Ok(_))),
        };
        probes.insert(node, (Instant::now(), is_responsive));
        is_responsive
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.cluster.member().network().is_connected(node)
    }

    /// `None` if the node is not connected.
    pub(super) fn requests_in_flight(&self, node: NodeId) -> Option<usize> {
        self.cluster.member().network().requests_in_flight(node)
    }

    /// The other nodes, and whether each is connected.
    pub(crate) fn others(&self) -> impl Iterator<Item = (NodeId, bool)> {
        let peers = self.cluster.member().network().peers().into_iter();
        peers
            .filter(|peer| peer.node != self.node)
            .map(|peer| (peer.node, peer.round_trip.is_some()))
    }

    /// Sends a request to all other nodes.
    pub(crate) async fn broadcast<R: Rpc>(&self, request: &R) -> Vec<(NodeId, Result<R::Response, Failure>)> {
        let call =
            |(node, is_connected)| async move { (node, self.try_call(node, is_connected, request).await) };
        join_all(self.others().map(call)).await
    }

    /// Repeats a request to each other node until it responds. Returns the responses that arrive within `time_limit`.
    pub(crate) async fn poll_all<R: Rpc>(&self, request: &R, time_limit: Duration) -> Vec<R::Response> {
        let poll = |node| async move {
            loop {
                match self.call(node, request).await {
                    Ok(response) => return Some(response),
                    Err(Failure::Retryable(RetryReason::UnknownRequest(_))) => return None,
                    Err(_) => sleep(POLL_BACKOFF).await,
                }
            }
        };
        let responses = join_all(self.others().map(|(node, _)| timeout(time_limit, poll(node)))).await;
        responses.into_iter().flatten().flatten().collect()
    }

    /// Sends a request with a short timeout. A disconnected node that failed recently is skipped.
    pub(crate) async fn try_call<R: Rpc>(
        &self,
        node: NodeId,
        is_connected: bool,
        request: &R,
    ) -> Result<R::Response, Failure> {
        let unreachable = || Failure::Ambiguous(format!("node {node} did not respond"));
        let has_failed = self
            .failed
            .lock()
            .get(&node)
            .is_some_and(|at| at.elapsed() < UNREACHABLE_TTL);
        if has_failed && !is_connected {
            return Err(unreachable());
        }
        let time_limit = if is_connected {
            BROADCAST_TIMEOUT
        } else {
            CONNECT_TIMEOUT
        };
        let response = timeout(time_limit, self.call(node, request))
            .await
            .unwrap_or_else(|_| Err(unreachable()));
        if let Err(Failure::Retryable(_) | Failure::Ambiguous(_)) = response {
            self.failed.lock().insert(node, Instant::now());
        }
        response
    }
}
