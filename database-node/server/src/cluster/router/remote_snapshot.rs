//! Remote snapshots. A node with a replica holds a snapshot and serves reads from it for a node without one.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Error, Request, Response};

use super::snapshot_registry::unavailable;
use super::{Router, rpc};

/// How long a snapshot is held until the requester confirms that it received the number.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// A snapshot on another node. Dropping the handle releases it.
pub(crate) struct RemoteSnapshot {
    router: Arc<Router>,
    node: NodeId,
    number: u64,
    runtime: tokio::runtime::Handle,
}

impl RemoteSnapshot {
    /// Confirms a new snapshot to the node that holds it. Fails if that node is unreachable.
    pub(crate) async fn new(router: Arc<Router>, node: NodeId, number: u64) -> Result<Self, Error> {
        let remote = Self {
            router,
            node,
            number,
            runtime: tokio::runtime::Handle::current(),
        };
        let exists = remote.call(rpc::HoldSnapshot { number }).await?;
        exists
            .then_some(remote)
            .ok_or_else(|| unavailable("it has been released"))
    }

    /// Fails with [`Error::Unavailable`] if the node that holds the snapshot is unreachable.
    pub(crate) async fn read(&self, request: Request) -> Result<Response, Error> {
        let number = self.number;
        let (output, _) = self.call(rpc::ReadSnapshot { number, request }).await?;
        output.into_response()
    }

    async fn call<R: rpc::Rpc>(&self, request: R) -> Result<R::Response, Error> {
        let response = self.router.peers.call(self.node, &request).await;
        response.map_err(|failure| match failure {
            Failure::Rejected(error) => error,
            failure => unavailable(&failure.to_string()),
        })
    }
}

impl Drop for RemoteSnapshot {
    fn drop(&mut self) {
        let (router, node, number) = (Arc::clone(&self.router), self.node, self.number);
        // If this fails, the snapshot expires.
        self.runtime
            .spawn(async move { router.peers.call(node, &rpc::ReleaseSnapshot { number }).await });
    }
}
