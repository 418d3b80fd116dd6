//! Keeps a node that was cut off from forwarding writes that it authorized with outdated accounts.
//!
//! Such a node retries a write until it reaches the leader again, which can be before it learns of a revocation.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::Error;
use tokio::time::timeout;

use super::{Catalog, Router, rpc};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

impl Router {
    /// The state that a request starting now was authorized with, if the meta leader has not confirmed it.
    pub(crate) fn unconfirmed_catalog(&self) -> Option<Arc<Catalog>> {
        (!self.accounts_lease.is_confirmed()).then(|| self.catalog().ok())?
    }

    /// Checks that `target` knows no change of the accounts since `before`.
    pub(super) async fn check_accounts_with(&self, target: NodeId, before: &Catalog) -> Result<(), Failure> {
        match timeout(
            PEER_TIMEOUT,
            self.peers.call(target, &rpc::AwaitMeta { index: 0 }),
        )
        .await
        {
            Ok(Ok(applied)) if applied <= self.handle.meta_view().borrow().applied => {
                Ok(self.check_accounts(before)?)
            }
            Ok(Ok(_)) => Err(Failure::Retryable(
                "this node is catching up with the meta group".to_owned(),
            )),
            _ => Err(Failure::Retryable(format!("node {target} did not respond"))),
        }
    }

    /// Checks that this node knows no change of the accounts since `before`.
    pub(crate) fn check_accounts(&self, before: &Catalog) -> Result<(), Error> {
        if self.catalog()?.meta.accounts() == before.meta.accounts() {
            return Ok(());
        }
        Err(Error::Unavailable(
            "users, roles or API keys changed while this node was cut off; retry".to_owned(),
        ))
    }
}
