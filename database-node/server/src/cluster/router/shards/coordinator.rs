//! Runs the two-phase commit of a transaction, on the leader of its home shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all, try_join_all};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::{Failure, MAX_BACKOFF};
use pliantdb_core::backoff::Backoff;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Consistency, Error, GroupId, Operation, Outcome, Rejection, RequestId};
use pliantdb_storage::shard::{
    Conclusion, DocumentKey, Part, Plan, ShardOperation, ShardOutcome, StoredKeys, TransactionId, Votes,
    changes_schema, operation_slot, unique_lookups,
};
use tokio::time::{Instant, sleep};

use super::target::{moved, slot_of};
use super::work::{shard_of, unexpected};
use super::{ShardOutput, ShardWork};
use crate::cluster::router::{Replica, Router};

/// How long conflicts are retried.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);
const INITIAL_BACKOFF: Duration = Duration::from_millis(4);
/// How often a schema change checks whether a shard's earlier transactions are resolved.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// The transactions that this node is coordinating. Recovery leaves them alone, however long they take.
#[derive(Default)]
pub(in crate::cluster::router) struct Coordinating(Mutex<BTreeSet<TransactionId>>);

impl Coordinating {
    pub(super) fn contains(&self, transaction: TransactionId) -> bool {
        self.0.lock().contains(&transaction)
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
        let task = tokio::spawn(async move { router.replica(&group).retry_conflicts(operation).await });
        Box::pin(async {
            task.await
                .unwrap_or_else(|error| Err(Failure::Ambiguous(error.to_string())))
        })
    }

    async fn retry_conflicts(self, operation: Operation) -> Result<Result<Outcome, Rejection>, Failure> {
        let lock = &self.group.schema_change;
        let _exclusive = match SchemaChange::of(&operation) {
            Some(SchemaChange::Definition) => Some(lock.lock().await),
            Some(SchemaChange::BuildResult) => Some(
                lock.try_lock()
                    .map_err(|_| Error::Unavailable("another schema change is running".to_owned()))?,
            ),
            None => None,
        };
        let (deadline, mut backoff) = (
            Instant::now() + CONFLICT_TIMEOUT,
            Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
        );
        loop {
            // A former leader would take locks for a commit that it cannot propose.
            self.confirm_leadership(Consistency::default()).await?;
            if let Some(result) = self.attempt(self.plan(&operation).await?, deadline).await? {
                return Ok(result);
            }
            if Instant::now() >= deadline {
                return Err(Failure::Retryable(
                    "the transaction kept conflicting with others on the same documents".to_owned(),
                ));
            }
            // Transactions that block each other both abort, so they must not retry at the same time.
            sleep(backoff.next_delay().mul_f64(rand::random())).await;
        }
    }

    async fn plan(self, operation: &Operation) -> Result<Plan, Failure> {
        let (catalog, database) = (self.router.catalog()?, self.database()?);
        let (shard, map) = catalog
            .shard(self.group.id)
            .zip(catalog.map_of(self.group.id))
            .ok_or_else(moved)?;
        let replica = shard_of(database.blocking())?;
        let is_home =
            operation_slot(shard.entry, operation).is_none_or(|slot| shard.slots().contains(&slot.get()));
        let metadata = replica
            .metadata()
            .ok()
            .filter(|_| is_home && replica.slots() == shard.slots())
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
            .stored_keys(map, unique_lookups(operation, &metadata))
            .await?;
        Ok(Plan::new(operation, shard, &metadata, stored, &map.ranges()))
    }

    /// Returns `None` after a conflict.
    async fn attempt(
        self,
        plan: Plan,
        deadline: Instant,
    ) -> Result<Option<Result<Outcome, Rejection>>, Failure> {
        let id = RequestId::new(self.database()?.blocking().now_ms(), rand::random());
        let transaction = TransactionId {
            home: plan.home_slot,
            id,
        };
        let groups: Vec<GroupId> = plan.participants.keys().copied().collect();
        let is_schema_change = plan.participants.values().any(Part::is_exclusive);

        self.router.coordinating.0.lock().insert(transaction);
        let concluded = self.decide(transaction, plan, deadline).await;
        self.router.coordinating.0.lock().remove(&transaction);

        let conclusion = match &concluded {
            // The commit may be in the log. Recovery finds out.
            Err(Failure::Ambiguous(_)) => return concluded.map(|_| None),
            Err(_) => &Conclusion::RETRY,
            Ok(conclusion) => conclusion,
        };
        let resolve = ShardOperation::Resolve {
            transaction,
            decision: conclusion.decision,
        };
        let router = Arc::clone(self.router);
        // Recovery resolves the intents for which this fails.
        let resolving = tokio::spawn(async move {
            join_all(
                groups
                    .into_iter()
                    .map(|group| router.propose_to(group, resolve.clone())),
            )
            .await
        });
        // The caller's next step would find its own locks.
        if is_schema_change || matches!(concluded, Ok(Conclusion { result: None, .. })) {
            let _ = resolving.await;
        }
        concluded.map(|conclusion| conclusion.result)
    }

    async fn decide(
        self,
        transaction: TransactionId,
        plan: Plan,
        deadline: Instant,
    ) -> Result<Conclusion, Failure> {
        let prepares = plan.participants.into_iter().map(|(group, part)| {
            self.router
                .prepare(group, ShardOperation::Prepare { transaction, part }, deadline)
        });
        let mut votes = Votes::default();
        // All are awaited, so that no prepare arrives after its resolution.
        for vote in join_all(prepares).await {
            votes.add(vote?);
        }
        let Some(commit) = votes.commit(transaction, plan.home, plan.request) else {
            return Ok(Conclusion::RETRY);
        };
        Ok(votes.conclude(self.append_shard_operation(commit).await?.1))
    }
}

impl Router {
    async fn prepare(
        self: &Arc<Self>,
        group: GroupId,
        prepare: ShardOperation,
        deadline: Instant,
    ) -> Result<ShardOutcome, Failure> {
        loop {
            match self.propose_to(group, prepare.clone()).await?.1 {
                ShardOutcome::Draining if Instant::now() < deadline => sleep(DRAIN_INTERVAL).await,
                vote => return Ok(vote),
            }
        }
    }

    async fn stored_keys(
        self: &Arc<Self>,
        map: &ShardMap,
        documents: Vec<DocumentKey>,
    ) -> Result<BTreeMap<DocumentKey, StoredKeys>, Failure> {
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        for document in documents {
            by_group
                .entry(map.group_of(slot_of(map.entry, &document.1)))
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
