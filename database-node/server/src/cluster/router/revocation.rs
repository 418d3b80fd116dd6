//! Keeps a node that was cut off from completing requests that it authorized with outdated accounts.
//!
//! Such a node retries a request until it reaches the leader again, which can be before it learns of a revocation.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::Freshness;
use pliantdb_cluster::routing::{Access, Attempt, Failure};
use pliantdb_core::access::Accounts;
use pliantdb_core::{Consistency, Error, GroupId, RequestId};
use tokio::time::{Instant, timeout};

use super::{Catalog, Group, Router, now_ms, rpc};
use crate::security::accounts_lease::LEASE;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The accounts with which this node accepted a request.
pub(crate) struct Admission {
    accounts: Arc<Accounts>,
    at: Instant,
    was_confirmed: bool,
}

impl Admission {
    /// Whether a revocation that this node has missed may have returned within `delay` from now.
    ///
    /// Such a revocation returns two leases after the last confirmed check at the earliest.
    pub(crate) fn may_be_revoked_within(&self, delay: Duration) -> bool {
        let is_covered = self.was_confirmed && self.at.elapsed().saturating_add(delay) < LEASE;
        !is_covered && *self.accounts != Accounts::default()
    }

    /// Whether `current` grants all that the admission did. New users, roles and keys take nothing away.
    fn holds_in(&self, current: &Accounts) -> bool {
        let admitted = &self.accounts;
        let keeps_role = |name| admitted.custom_role(&name) == current.custom_role(&name);
        admitted
            .users()
            .all(|(name, user)| current.user(name) == Some(user))
            && admitted.keys().all(|(name, key)| current.key(name) == Some(key))
            && admitted.roles().map(|(name, _)| name).all(keeps_role)
    }
}

impl Router {
    /// Call it before the request first waits.
    pub(crate) fn admission(&self) -> Admission {
        Admission {
            // Read first: a confirmation that arrives in between also replaces the accounts.
            was_confirmed: self.accounts_lease.is_confirmed(),
            accounts: self.accounts.current().1,
            at: Instant::now(),
        }
    }

    /// Checks the accounts before an attempt at a write goes to `target`.
    pub(super) async fn check_accounts_before_write(
        &self,
        admission: &Admission,
        target: NodeId,
    ) -> Result<(), Failure> {
        let is_connected = target == self.node || self.peers.is_connected(target);
        // An attempt that has to wait for a connection can take any time.
        if admission.may_be_revoked_within(if is_connected {
            Duration::ZERO
        } else {
            Duration::MAX
        }) {
            Box::pin(self.check_accounts_with(admission, target)).await?;
        }
        Ok(())
    }

    /// Checks the accounts before the result of a read is returned. `choose` picks the group that served it.
    ///
    /// A read is not checked if it needs no leader, or if the node was never cut off while it ran.
    pub(super) async fn check_accounts_after_read(
        self: &Arc<Self>,
        admission: &Admission,
        consistency: Consistency,
        choose: impl Fn(&Catalog) -> Option<GroupId>,
    ) -> Result<(), Failure> {
        let needs_leader = matches!(consistency, Consistency::Linearizable | Consistency::Quorum);
        if !needs_leader
            || !admission.may_be_revoked_within(Duration::ZERO)
            || self.accounts_lease.is_confirmed_since(admission.at)
        {
            return Ok(());
        }
        let attempt = |group: Arc<Group>, attempt: Attempt, _: &Catalog| async move {
            // The target is only a guess, and this node itself while it knows no leader.
            self.shard(&group, attempt)
                .read_index(Freshness::Linearizable)
                .await?;
            self.check_accounts_with(admission, attempt.target).await
        };
        let new_id = || RequestId::new(now_ms(), rand::random());
        Box::pin(self.run_anywhere(Access::LeaderRead, identity, new_id, choose, attempt)).await
    }

    /// Checks that `target` knows no revocation since `admission`.
    async fn check_accounts_with(&self, admission: &Admission, target: NodeId) -> Result<(), Failure> {
        if target != self.node {
            let request = rpc::AwaitMeta { index: 0 };
            let Ok(Ok(applied)) = timeout(PEER_TIMEOUT, self.peers.call(target, &request)).await else {
                return Err(Failure::retryable(format!("node {target} did not respond")));
            };
            if applied > self.handle.meta_view().borrow().applied {
                return Err(Failure::retryable(
                    "this node is catching up with the meta group".to_owned(),
                ));
            }
        }
        Ok(self.check_accounts(admission)?)
    }

    /// Checks that this node knows no revocation since `admission`.
    pub(crate) fn check_accounts(&self, admission: &Admission) -> Result<(), Error> {
        if admission.holds_in(self.catalog()?.meta.accounts()) {
            return Ok(());
        }
        Err(Error::Unavailable(
            "users, roles or API keys changed while this node held the request; retry".to_owned(),
        ))
    }
}
