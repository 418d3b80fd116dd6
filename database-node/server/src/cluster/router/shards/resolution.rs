//! Finishes transactions whose coordinator failed, and removes decisions that no shard needs any more.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::backoff::Backoff;
use pliantdb_core::{Consistency, DEDUPLICATION_WINDOW, Timestamp};
use pliantdb_storage::internal::shard::{Monitor, ShardOperation, ShardOutcome, TransactionId};
use tokio::time::{Instant, sleep};

use super::work::{shard_of, unexpected};
use super::{ShardOutput, ShardWork};
use crate::cluster::router::{Group, Replica, Router};

/// An intent that is still there after this long is looked into.
const INTENT_TIMEOUT: Duration = Duration::from_millis(250);
const INHERITED_INTENT_TIMEOUT: Duration = Duration::from_millis(5);
const PURGE_INTERVAL: Duration = Duration::from_secs(60);

impl Router {
    /// Resolves the abandoned transactions of a local replica until it closes.
    pub(crate) async fn resolve_abandoned_transactions(
        self: Arc<Self>,
        group: Arc<Group>,
        monitor: Arc<Monitor>,
    ) {
        let (replica, mut next_purge) = (self.replica(&group), Instant::now() + PURGE_INTERVAL);
        let is_leader = || {
            self.handle
                .leader(group.id)
                .is_some_and(|(leader, _)| leader == self.node)
        };
        // The coordinator does not know where a split or merge has taken its intents, so a new replica starts sooner.
        let mut backoff = Backoff::new(INHERITED_INTENT_TIMEOUT, INTENT_TIMEOUT);
        loop {
            let has_intents = monitor.wait(|status| status.locks.transactions().next().is_some());
            if let Ok(false) = tokio::time::timeout_at(next_purge, has_intents).await {
                return;
            }
            let earlier = monitor.status().locks;
            sleep(backoff.next_delay()).await;
            if is_leader() {
                let locks = monitor.status().locks;
                let old: BTreeSet<_> = earlier
                    .transactions()
                    .map(|(transaction, _)| transaction)
                    .filter(|transaction| locks.contains(*transaction))
                    .collect();
                for failure in join_all(
                    old.into_iter()
                        .map(|transaction| replica.finish_abandoned(transaction)),
                )
                .await
                .into_iter()
                .filter_map(Result::err)
                {
                    tracing::debug!(group = %group.id, %failure, "Failed to resolve an abandoned transaction; retrying");
                }
            }
            if Instant::now() >= next_purge {
                next_purge = Instant::now() + PURGE_INTERVAL;
                if is_leader()
                    && replica.has_timestamp_positions()
                    && let Err(failure) = replica.purge_decisions().await
                {
                    tracing::debug!(group = %group.id, %failure, "Failed to remove old transaction decisions; retrying later");
                }
            }
        }
    }
}

impl Replica<'_> {
    async fn finish_abandoned(self, transaction: TransactionId) -> Result<(), Failure> {
        let home = self.shard_map()?.group_of(transaction.home);
        if let ShardOutput::Applied(_, ShardOutcome::Decided(decision)) = self
            .router
            .call_shard(
                (None, home),
                ShardWork::Decide(transaction),
                Consistency::default(),
            )
            .await?
        {
            self.append_shard_operation(ShardOperation::Resolve {
                transaction,
                decision,
            })
            .await?;
        }
        Ok(())
    }

    async fn purge_decisions(self) -> Result<(), Failure> {
        let window = u64::try_from(DEDUPLICATION_WINDOW.as_millis()).unwrap_or(u64::MAX);
        let has_old = self.database()?.run(move |database| {
            shard_of(database)?.has_decisions_before(database.now_ms().saturating_sub(window))
        });
        if !has_old.await? {
            return Ok(());
        }
        // From this entry on, transactions older than the window cannot commit. Those that did were prepared before it, so the
        // reads below find every intent that still needs its decision.
        let (_, ShardOutcome::Done(now)) = self
            .append_shard_operation(ShardOperation::Advance { to: Timestamp::ZERO })
            .await?
        else {
            return Err(unexpected());
        };
        let (map, mut before) = (self.shard_map()?, now.millis().saturating_sub(window));
        for oldest in self
            .router
            .call_all(&map, ShardWork::OldestIntent, Consistency::Quorum)
            .await?
        {
            let ShardOutput::OldestIntent(oldest) = oldest else {
                return Err(unexpected());
            };
            before = before.min(oldest.unwrap_or(before));
        }
        self.append_shard_operation(ShardOperation::Forget { before })
            .await
            .map(drop)
    }
}
