//! Makes the writes to a locked key wait, in the order of their arrival at the shard's leader.

use std::time::Duration;

use pliantdb_cluster::node::Refusal;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Consistency, Operation};
use pliantdb_storage::internal::shard::{LockSet, Status};
use tokio::time::{Instant, timeout_at};

use super::work::shard_of;
use crate::cluster::router::Replica;
use crate::execution::detach;

/// Ends a deadlock, which a split or merge can cause.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);

impl Replica<'_> {
    pub(in crate::cluster::router) fn is_contended(self, operation: &Operation) -> bool {
        let locks = self.group.locks();
        locks.transactions().next().is_some() && locks.contended(&LockSet::of_operation(operation)).is_some()
    }

    /// Calls `propose` once no transaction holds the `wanted` locks, or after the timeout. Calls it again if `is_locked`
    /// says that an entry already in the log took one first.
    pub(in crate::cluster::router) async fn in_turn<T, F: Future<Output = Result<T, Failure>>>(
        self,
        wanted: LockSet,
        propose: impl Fn() -> F,
        is_locked: impl Fn(&Result<T, Failure>) -> bool,
    ) -> Result<T, Failure> {
        self.confirm_leadership(Consistency::default()).await?;
        let (database, deadline) = (self.database()?, Instant::now() + QUEUE_TIMEOUT);
        let monitor = shard_of(database.blocking())?.monitor();
        let contended = |status: &Status| status.locks.contended(&wanted).filter(|_| !status.is_closed);
        let mut turn = None;
        loop {
            let waiting = async {
                if let Some(key) = contended(&monitor.status()).filter(|_| turn.is_none()) {
                    turn = Some(self.group.lock_queues.lock(key).await);
                }
                monitor.wait(|status| contended(status).is_none()).await
            };
            let is_free = timeout_at(deadline, waiting).await == Ok(true);
            // The client may have given up meanwhile, and repeated the write on another node.
            if detach::is_detached() {
                return Err(Refusal::Locked.into());
            }
            let result = propose().await;
            if !is_free || !is_locked(&result) || contended(&monitor.status()).is_none() {
                return result;
            }
        }
    }
}
