//! Makes the calls of a two-phase commit, on the leader of its home shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, join_all, try_join_all};
use pliantdb_cluster::coordinator::{OnLock, TransactionHost, coordinate};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Consistency, Error, GroupId, Operation, Outcome, Rejection, RequestId, Subslot};
use pliantdb_storage::internal::DatabaseState;
use pliantdb_storage::internal::shard::{
    DocumentKey, Partitioner, Plan, ShardOperation, ShardOutcome, StoredKeys, TransactionId, changes_schema,
    operation_slot, unique_lookups,
};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};

use super::target::moved;
use super::work::{shard_of, unexpected};
use super::{ShardOutput, ShardWork};
use crate::cluster::router::{Replica, Router};

/// How long conflicts are retried.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);
/// How many of a node's transactions queue for locks at once. They take at most half of its pool of requests for shard
/// writes, so the holder of a lock can always take its next step.
const MAX_QUEUING: usize = 32;

/// The transactions that this node is coordinating. The resolver leaves them alone, however long they take.
pub(in crate::cluster::router) struct Coordinating {
    running: Mutex<BTreeSet<TransactionId>>,
    queuing: Semaphore,
}

impl Default for Coordinating {
    fn default() -> Self {
        Self {
            running: Mutex::default(),
            queuing: Semaphore::new(MAX_QUEUING),
        }
    }
}

impl Coordinating {
    pub(super) fn contains(&self, transaction: TransactionId) -> bool {
        self.running.lock().contains(&transaction)
    }
}

/// An operation that locks every shard. Concurrent ones would keep aborting each other and block all writes meanwhile, so the
/// first shard's leader runs them one at a time.
pub(in crate::cluster::router) enum SchemaChange {
    Definition,
    /// The end of a view build. Every shard's leader proposes it again and again, so it is refused instead of queued.
    BuildResult,
}

impl SchemaChange {
    pub(in crate::cluster::router) fn of(operation: &Operation) -> Option<Self> {
        let is_definition = matches!(operation, Operation::DefineSchema { .. });
        changes_schema(operation).then_some(if is_definition {
            Self::Definition
        } else {
            Self::BuildResult
        })
    }
}

impl Replica<'_> {
    /// Commits an operation that involves other shards. It continues if the caller stops waiting, because it holds locks.
    pub(in crate::cluster::router) fn coordinate(
        self,
        operation: Operation,
    ) -> BoxFuture<'static, Result<Result<Outcome, Rejection>, Failure>> {
        let (router, group) = (Arc::clone(self.router), Arc::clone(self.group));
        let task = tokio::spawn(async move { router.replica(&group).run_coordinator(operation).await });
        Box::pin(async {
            task.await
                .unwrap_or_else(|error| Err(Failure::Ambiguous(error.to_string())))
        })
    }

    async fn run_coordinator(self, operation: Operation) -> Result<Result<Outcome, Rejection>, Failure> {
        let lock = &self.group.schema_change;
        let _exclusive = match SchemaChange::of(&operation) {
            Some(SchemaChange::Definition) => Some(lock.lock().await),
            Some(SchemaChange::BuildResult) => Some(
                lock.try_lock()
                    .map_err(|_| Error::Unavailable("another schema change is running".to_owned()))?,
            ),
            None => None,
        };
        coordinate(
            &Coordinator {
                replica: self,
                deadline: Instant::now() + CONFLICT_TIMEOUT,
                admission: OnceLock::new(),
            },
            &operation,
        )
        .await
    }

    async fn plan(self, operation: &Operation) -> Result<Plan, Failure> {
        let (catalog, database) = (self.router.catalog()?, self.database()?);
        let (shard, map) = catalog
            .shard(self.group.id)
            .zip(catalog.map_of(self.group.id))
            .ok_or_else(moved)?;
        let replica = shard_of(database.blocking())?;
        let is_home = |state: &DatabaseState| {
            operation_slot(state, operation).is_none_or(|slot| shard.range().contains(&slot))
        };
        let state = replica
            .state()
            .ok()
            .filter(|state| is_home(state) && replica.slots() == shard.range())
            .ok_or_else(moved)?;
        if let Operation::BuildView {
            view, is_last: true, ..
        } = operation
            && !self
                .router
                .call_all(map, ShardWork::IsViewBuilt(*view), Consistency::default())
                .await?
                .iter()
                .all(|built| matches!(built, ShardOutput::IsViewBuilt(true)))
        {
            return Err(Error::Unavailable("another shard is still building the view".to_owned()).into());
        }
        let stored = self
            .router
            .stored_keys(map, &state, unique_lookups(operation, &state.metadata))
            .await?;
        Ok(Plan::new(operation, shard, &state, stored, &map.ranges()))
    }
}

struct Coordinator<'r> {
    replica: Replica<'r>,
    deadline: Instant,
    admission: OnceLock<SemaphorePermit<'r>>,
}

impl TransactionHost for Coordinator<'_> {
    fn home(&self) -> GroupId {
        self.replica.group.id
    }

    async fn admit_to_queues(&self) -> bool {
        let router = self.replica.router;
        if let Ok(Ok(permit)) = timeout_at(self.deadline, router.coordinating.queuing.acquire()).await {
            return self.admission.set(permit).is_ok();
        }
        false
    }

    fn is_late(&self) -> bool {
        Instant::now() >= self.deadline
    }

    async fn back_off(&self, limit: Duration) {
        sleep(limit.mul_f64(rand::random())).await;
    }

    async fn plan(&self, operation: &Operation) -> Result<Plan, Failure> {
        self.replica.confirm_leadership(Consistency::default()).await?;
        self.replica.plan(operation).await
    }

    fn begin(&self, home: Subslot) -> Result<TransactionId, Failure> {
        let id = RequestId::new(self.replica.database()?.blocking().now_ms(), rand::random());
        let transaction = TransactionId { home, id };
        self.replica
            .router
            .coordinating
            .running
            .lock()
            .insert(transaction);
        Ok(transaction)
    }

    fn end(&self, transaction: TransactionId) {
        self.replica
            .router
            .coordinating
            .running
            .lock()
            .remove(&transaction);
    }

    async fn prepare(
        &self,
        group: GroupId,
        prepare: ShardOperation,
        on_lock: OnLock,
    ) -> Result<ShardOutcome, Failure> {
        let work = match on_lock {
            OnLock::Conflict => ShardWork::Propose(prepare),
            OnLock::Queue => ShardWork::ProposeInTurn(prepare),
        };
        match self
            .replica
            .router
            .call_shard((None, group), work, Consistency::default())
            .await?
        {
            ShardOutput::Applied(_, vote) => Ok(vote),
            _ => Err(unexpected()),
        }
    }

    async fn commit(&self, commit: ShardOperation, on_lock: OnLock) -> Result<ShardOutcome, Failure> {
        let (_, outcome) = match on_lock {
            OnLock::Conflict => self.replica.append_shard_operation(commit).await?,
            OnLock::Queue => Box::pin(self.replica.append_in_turn(commit)).await?,
        };
        Ok(outcome)
    }

    async fn resolve(&self, groups: Vec<GroupId>, resolve: ShardOperation, is_awaited: bool) {
        let router = Arc::clone(self.replica.router);
        let resolving = tokio::spawn(async move {
            join_all(
                groups
                    .into_iter()
                    .map(|group| router.propose_to(group, resolve.clone())),
            )
            .await
        });
        if is_awaited {
            let _ = resolving.await;
        }
    }
}

impl Router {
    async fn stored_keys(
        self: &Arc<Self>,
        map: &ShardMap,
        state: &DatabaseState,
        documents: Vec<DocumentKey>,
    ) -> Result<BTreeMap<DocumentKey, StoredKeys>, Failure> {
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        for document in documents {
            by_group
                .entry(map.group_of(state.slot_of(&document.0, &document.1)))
                .or_default()
                .push(document);
        }
        let reads = by_group.into_iter().map(|(group, documents)| async move {
            match self
                .call_shard(
                    (None, group),
                    ShardWork::StoredKeys(documents.clone()),
                    Consistency::default(),
                )
                .await?
            {
                ShardOutput::StoredKeys(stored) => Ok(documents.into_iter().zip(stored)),
                _ => Err(unexpected()),
            }
        });
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }
}
