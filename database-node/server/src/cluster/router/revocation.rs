//! Keeps a node that was cut off from completing requests that it authorized with outdated accounts.
//!
//! Such a node retries a request until it reaches the leader again, which can be before it learns of a revocation.

use std::convert::identity;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::access::Accounts;
use pliantdb_core::{Consistency, Error, GroupId};
use tokio::time::timeout;

use super::{Catalog, Router, rpc};
use crate::security::accounts_lease::LEASE;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The state in which this node accepted a write.
pub(super) struct Admission {
    pub(super) catalog: Arc<Catalog>,
    at: Instant,
    was_confirmed: bool,
}

impl Router {
    pub(super) fn admission(&self) -> Result<Admission, Error> {
        Ok(Admission {
            catalog: self.catalog()?,
            at: Instant::now(),
            was_confirmed: self.accounts_lease.is_confirmed(),
        })
    }

    /// Whether a revocation that this node has missed may return before an attempt reaches `target`.
    ///
    /// Such a revocation returns two leases after the last confirmed check at the earliest. An attempt that has to wait for a
    /// connection can take longer.
    pub(super) fn may_miss_revocation(&self, admission: &Admission, target: NodeId) -> bool {
        let is_covered = admission.was_confirmed
            && admission.at.elapsed() < LEASE
            && (target == self.node || self.peers.is_connected(target));
        !is_covered && *admission.catalog.meta.accounts() != Accounts::default()
    }

    /// The state that a read starting now was authorized with, if the read needs a leader and the meta leader has not
    /// confirmed that state. Pass it to [`Router::check_accounts_after_read`].
    pub(crate) fn unconfirmed_catalog(&self, consistency: Consistency) -> Option<Arc<Catalog>> {
        let needs_leader = matches!(consistency, Consistency::Linearizable | Consistency::Quorum);
        (needs_leader && !self.accounts_lease.is_confirmed()).then(|| self.catalog().ok())?
    }

    /// Checks that the leader of `group` knows no change of the accounts since `before`.
    pub(crate) async fn check_accounts_after_read(
        &self,
        group: GroupId,
        before: &Catalog,
    ) -> Result<(), Failure> {
        if *before.meta.accounts() == Accounts::default() {
            return Ok(());
        }
        self.run(&self.groups.get(group), Access::LeaderRead, identity, |attempt| {
            self.check_accounts_with(attempt.target, before)
        })
        .await
    }

    /// Checks that `target` knows no change of the accounts since `before`.
    pub(super) async fn check_accounts_with(&self, target: NodeId, before: &Catalog) -> Result<(), Failure> {
        if target == self.node {
            return Ok(self.check_accounts(before)?);
        }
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
            "users, roles or API keys changed while this node held the request; retry".to_owned(),
        ))
    }
}
