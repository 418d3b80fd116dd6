//! Routes the task queue's requests to the meta leader, which is the cluster's broker.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::{Failure, RETRY_TIMEOUT};
use pliantdb_core::Error;
use tokio::time::sleep;

use super::ClusterNode;
use crate::cluster::router::rpc;
use crate::execution::queue_protocol::{QueueRequest, QueueResponse};

/// The delay before a retry, and how often a pending request checks who leads.
const INTERVAL: Duration = Duration::from_millis(100);

/// Passes a request to this node's broker.
pub(crate) type QueueHandler = Box<
    dyn Fn(Arc<ClusterNode>, QueueRequest) -> BoxFuture<'static, Result<QueueResponse, Error>> + Send + Sync,
>;

impl ClusterNode {
    pub(crate) fn meta_leader(&self) -> Option<(NodeId, u64)> {
        self.router.handle.meta_leader()
    }

    pub(crate) async fn queue(self: &Arc<Self>, request: QueueRequest) -> Result<QueueResponse, Error> {
        self.check_upgraded()?;
        let (started, mut ambiguous) = (Instant::now(), None);
        loop {
            let result = match self.meta_leader() {
                Some((leader, _)) if leader == self.router.node => self.serve_queue(request.clone()).await,
                Some((leader, _)) => self.forward_queue(leader, request.clone()).await,
                None => Err(Failure::retryable(
                    "the task queue needs the meta leader, and there is none".to_owned(),
                )),
            };
            match result {
                Ok(response) => return Ok(response),
                Err(failure)
                    if matches!(failure, Failure::Rejected(_))
                        || started.elapsed() > RETRY_TIMEOUT
                        || self.stop.is_cancelled() =>
                {
                    return Err(ambiguous.unwrap_or(failure).into());
                }
                Err(failure @ Failure::Ambiguous(_)) => ambiguous = Some(failure),
                Err(_) => {}
            }
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn serve_queue(
        self: &Arc<Self>,
        request: QueueRequest,
    ) -> Result<QueueResponse, Failure> {
        match (self.broker)(Arc::clone(self), request).await {
            Err(Error::Closed) => Err(Failure::retryable(
                "the task queue is moving to another node".to_owned(),
            )),
            result => Ok(result?),
        }
    }

    async fn forward_queue(&self, leader: NodeId, request: QueueRequest) -> Result<QueueResponse, Failure> {
        let peers = &self.router.peers;
        let response = async {
            match request {
                // Waiting callers are many, and must not delay the workers.
                QueueRequest::Get { .. } => peers.call(leader, &rpc::AwaitTask { request }).await,
                _ => peers.call(leader, &rpc::Queue { request }).await,
            }
        };
        let deposed = async {
            while self.meta_leader().is_none_or(|(current, _)| current == leader) {
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            response = response => response,
            () = deposed => Err(Failure::Ambiguous("the task queue moved to another node".to_owned())),
        }
    }
}
