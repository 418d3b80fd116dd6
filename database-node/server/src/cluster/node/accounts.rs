//! Renews this node's lease on its copy of the accounts.
//!
//! One task confirms the copy with the meta leader. If that stalls, another compares it with the reachable nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use pliantdb_cluster::META;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::access::Accounts;
use tokio::time::{Instant, sleep_until, timeout};

use super::ClusterNode;
use crate::cluster::router::rpc;
use crate::security::accounts_lease::LEASE;

const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// How long the node waits for other nodes. Half a lease plus this leaves time to renew the lease.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

async fn keep_confirming(node: Weak<ClusterNode>) -> Option<()> {
    loop {
        let (node, started) = (node.upgrade()?, Instant::now());
        let result = node.stop.run_until_cancelled(node.confirm_accounts()).await?;
        if result.is_ok() {
            node.router.accounts_lease.renew(started, true);
        }
        drop(node);
        sleep_until(started + CONFIRM_INTERVAL).await;
    }
}

async fn keep_comparing(node: Weak<ClusterNode>) -> Option<()> {
    // A node that was ahead stays proof of newer accounts, even if it becomes unreachable.
    let mut highest_index = 0;
    loop {
        let (node, started) = (node.upgrade()?, Instant::now());
        let lease = &node.router.accounts_lease;
        if lease.is_confirmed() {
            // Unsafe recovery can shorten the meta log.
            highest_index = 0;
        }
        let remaining = (LEASE / 2).saturating_sub(lease.age());
        if remaining.is_zero()
            && node
                .stop
                .run_until_cancelled(node.compare_accounts(&mut highest_index))
                .await?
        {
            lease.renew(started, false);
        }
        drop(node);
        sleep_until(
            started
                + if remaining.is_zero() {
                    POLL_TIMEOUT
                } else {
                    remaining
                },
        )
        .await;
    }
}

impl ClusterNode {
    pub(super) fn renew_accounts_lease(self: &Arc<Self>) {
        tokio::spawn(keep_confirming(Arc::downgrade(self)));
        tokio::spawn(keep_comparing(Arc::downgrade(self)));
    }

    /// Waits until the node has every change of the accounts that was committed before this call.
    pub(super) async fn catch_up_accounts(&self) -> Result<(), Failure> {
        self.router
            .replica(&self.router.groups.get(META))
            .catch_up()
            .await?;
        self.sync_accounts();
        Ok(())
    }

    async fn confirm_accounts(&self) -> Result<(), Failure> {
        // Without accounts, there is nothing to revoke.
        if *self.router.accounts.current().1 != Accounts::default() {
            self.catch_up_accounts().await?;
            self.fetch_missed_logouts().await;
        }
        Ok(())
    }

    /// Returns whether the node has applied all that any reachable node has.
    async fn compare_accounts(&self, highest_index: &mut u64) -> bool {
        // After a pause, the connections may need to be established again.
        let is_expired = self.router.accounts_lease.age() >= LEASE;
        let time_limit = POLL_TIMEOUT * if is_expired { 2 } else { 1 };
        let polling = self
            .router
            .peers
            .poll_all(&rpc::AwaitMeta { index: 0 }, time_limit);
        let (indexes, ()) = tokio::join!(polling, self.fetch_missed_logouts());
        *highest_index = indexes.into_iter().fold(*highest_index, u64::max);
        timeout(POLL_TIMEOUT, self.wait_until_applied(*highest_index))
            .await
            .is_ok()
    }

    /// Logouts are not in the meta log, and their sender gives up after one lease.
    async fn fetch_missed_logouts(&self) {
        let lease = &self.router.accounts_lease;
        if lease.is_confirmed() || self.sessions.is_empty() {
            return;
        }
        let request = rpc::EndedSessions {
            within: lease.unconfirmed_for() + LEASE,
        };
        for hash in self.router.peers.poll_all(&request, POLL_TIMEOUT).await.concat() {
            self.sessions.end_by_hash(hash);
        }
    }
}
