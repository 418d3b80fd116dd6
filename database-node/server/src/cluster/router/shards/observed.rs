//! Serves one shard's part of a short read.

use pliantdb_cluster::coordinator::{ObservedReplica, observe_settled};
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Request, Timestamp};
use pliantdb_storage::AsyncDatabase;
use pliantdb_storage::internal::shard::{INLINE_BYTES, Observation, ShardRead, Status, TransactionId};
use pliantdb_storage::internal::{ShardReplica, workers};

use super::ShardOutput;
use super::ordering::wait_for_status;
use super::work::shard_of;
use crate::cluster::router::Replica;
use crate::execution::executor::MAX_PAGE_BYTES;

/// How many keys a thread that must not block looks up.
const MAX_INLINE_KEYS: usize = 128;

impl Replica<'_> {
    /// The caller has passed the read barrier.
    pub(super) async fn observe(
        self,
        database: &AsyncDatabase,
        read: &ShardRead,
        at: Timestamp,
    ) -> Result<ShardOutput, Failure> {
        self.router.executor.metrics.shard_reads.inc();
        // A read of the next schema would otherwise fail.
        Self::wait_for_locks(database, None).await?;
        let local = LocalShard {
            replica: self,
            database,
            shard: shard_of(database.blocking())?,
        };
        let (response, validity) = observe_settled(&local, read, at).await?;
        Ok(ShardOutput::Observed(response, validity))
    }
}

struct LocalShard<'r> {
    replica: Replica<'r>,
    database: &'r AsyncDatabase,
    shard: ShardReplica<'r>,
}

impl ObservedReplica for LocalShard<'_> {
    async fn close(&self, at: Timestamp) -> Result<Status, Failure> {
        let (Replica { router, group, .. }, monitor) = (self.replica, self.shard.monitor());
        router.close_until(group.id, monitor, at).await?;
        Ok(monitor.status())
    }

    async fn observe(&self, read: &ShardRead) -> Result<Observation, Failure> {
        let is_quick = match read {
            ShardRead::Declared(read) => self
                .database
                .blocking()
                .declared_schema()?
                .is_some_and(|schema| schema.is_quick(read)),
            ShardRead::Request(Request::Get { ids, .. }) => ids.len() <= MAX_INLINE_KEYS,
            ShardRead::Request(Request::List { listing, .. }) => listing.max_bytes <= INLINE_BYTES,
            ShardRead::Owners { keys, .. } => keys.len() <= MAX_INLINE_KEYS,
            _ => false,
        };
        let observe = || self.shard.try_observe(read.clone());
        if is_quick
            && let Some(observation) = workers::try_query_inline(self.database.blocking().name(), observe)
        {
            return Ok(observation);
        }
        let read = read.clone();
        Ok(self
            .database
            .read(|database| shard_of(database)?.observe(read, MAX_PAGE_BYTES))
            .await?)
    }

    async fn wait_until_resolved(&self, transactions: &[TransactionId]) -> Result<(), Failure> {
        let is_resolved = |status: &Status| {
            !transactions
                .iter()
                .any(|transaction| status.locks.contains(*transaction))
        };
        wait_for_status(self.shard.monitor(), is_resolved).await
    }
}
