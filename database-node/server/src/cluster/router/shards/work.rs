//! Sends [`ShardWork`] to a shard, and executes it there.

use std::convert::identity;
use std::ops::Range;
use std::sync::Arc;

use futures::future::try_join_all;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::{LogPosition, NodeRequest, NodeResponse};
use pliantdb_cluster::routing::{Access, Attempt, Failure};
use pliantdb_core::{Consistency, Error, GroupId, Subslot, ViewPolicy};
use pliantdb_storage::internal::ShardReplica;
use pliantdb_storage::internal::shard::{ShardOperation, ShardOutcome};
use pliantdb_storage::{AsyncDatabase, Database};

use super::target::moved;
use super::{ShardOutput, ShardWork};
use crate::cluster::router::remote_snapshot::CONFIRM_TIMEOUT;
use crate::cluster::router::{Catalog, Group, Replica, Router, new_request_id};
use crate::execution::work::{Output, RequestOptions, Work};

pub(super) fn unexpected() -> Failure {
    Error::unexpected_response().into()
}

pub(crate) fn shard_of(database: &Database) -> Result<ShardReplica<'_>, Error> {
    database.shard().ok_or(Error::Closed)
}

impl Router {
    /// Calls one shard. With `slots`, it fails as soon as the shard map gives the group any others.
    pub(super) async fn call_shard(
        self: &Arc<Self>,
        (slots, id): (Option<Range<Subslot>>, GroupId),
        work: ShardWork,
        consistency: Consistency,
    ) -> Result<ShardOutput, Failure> {
        let choose = |catalog: &Catalog| {
            catalog
                .shard(id)
                .filter(|shard| slots.as_ref().is_none_or(|slots| *slots == shard.range()))
                .map(|_| id)
        };
        let attempt = |group: Arc<Group>, attempt: Attempt, _: &Catalog| {
            let work = Work::Shard(slots.clone(), work.clone());
            async move {
                self.shard(&group, attempt)
                    .execute(work, RequestOptions::read(consistency))
                    .await
            }
        };
        match self
            .run_anywhere(
                work.access(),
                identity,
                || new_request_id(&self.groups.get(id)),
                choose,
                attempt,
            )
            .await?
        {
            (Output::Shard(output), _) => Ok(output),
            _ => Err(unexpected()),
        }
    }

    /// Calls every shard of a map, which must still be current.
    pub(super) async fn call_all(
        self: &Arc<Self>,
        map: &ShardMap,
        work: ShardWork,
        consistency: Consistency,
    ) -> Result<Vec<ShardOutput>, Failure> {
        try_join_all(
            map.ranges()
                .into_iter()
                .map(|(slots, group)| self.call_shard((Some(slots), group), work.clone(), consistency)),
        )
        .await
    }

    pub(crate) async fn propose_to(
        self: &Arc<Self>,
        group: GroupId,
        operation: ShardOperation,
    ) -> Result<(LogPosition, ShardOutcome), Failure> {
        match self
            .call_shard(
                (None, group),
                ShardWork::Propose(operation),
                Consistency::default(),
            )
            .await?
        {
            ShardOutput::Applied(at, outcome) => Ok((at, outcome)),
            _ => Err(unexpected()),
        }
    }
}

impl Replica<'_> {
    pub(in crate::cluster::router) async fn execute_shard_work(
        self,
        database: &AsyncDatabase,
        slots: Option<Range<Subslot>>,
        work: ShardWork,
        consistency: Consistency,
    ) -> Result<ShardOutput, Failure> {
        match work.access() {
            Access::Read => self.barrier(consistency).await?,
            // A successful proposal proves that this node is the leader.
            _ if matches!(work, ShardWork::Propose(_) | ShardWork::ProposeInTurn(_)) => {}
            _ => self.confirm_leadership(consistency).await?,
        }
        let shard = shard_of(database.blocking())?;
        // A replica that was closed meanwhile no longer shows the shard's state.
        if slots.is_some_and(|slots| slots != shard.slots()) || shard.monitor().status().is_closed {
            return Err(moved());
        }
        let operation = match work {
            ShardWork::Propose(operation) => operation,
            ShardWork::ProposeInTurn(operation) => {
                let (at, outcome) = Box::pin(self.append_in_turn(operation)).await?;
                return Ok(ShardOutput::Applied(at, outcome));
            }
            ShardWork::Observe { read, at } => return self.observe(database, &read, at).await,
            ShardWork::UniqueViews => {
                Self::wait_for_locks(database, None).await?;
                let metadata = shard.state()?.metadata;
                let unique = metadata
                    .views
                    .iter()
                    .filter(|view| view.definition.policy == ViewPolicy::Unique);
                let ids = unique.map(|view| {
                    (
                        (view.definition.collection.clone(), view.definition.name.clone()),
                        view.id,
                    )
                });
                return Ok(ShardOutput::UniqueViews(ids.collect()));
            }
            ShardWork::Decide(transaction) if self.router.coordinating.contains(transaction) => {
                return Ok(ShardOutput::Undecided);
            }
            ShardWork::Decide(transaction) => ShardOperation::Abort { transaction },
            ShardWork::StoredKeys(documents) => {
                return Ok(ShardOutput::StoredKeys(
                    database
                        .run(move |database| shard_of(database)?.stored_keys(&documents))
                        .await?,
                ));
            }
            ShardWork::IsViewBuilt(view) => return Ok(ShardOutput::IsViewBuilt(shard.is_view_built(view)?)),
            ShardWork::Read(request) => {
                Self::wait_for_locks(database, None).await?;
                return Ok(ShardOutput::Read(
                    self.run(database, Work::Request(request))
                        .await?
                        .into_response()?,
                ));
            }
            ShardWork::OldestIntent => {
                let locks = shard.monitor().status().locks;
                return Ok(ShardOutput::OldestIntent(
                    locks
                        .transactions()
                        .map(|(transaction, _)| transaction.id.millis())
                        .min(),
                ));
            }
            ShardWork::Open(purpose) => {
                let open = self.open_snapshot(database, purpose).await?;
                let (node, bounds) = (self.router.node, open.bounds());
                return Ok(ShardOutput::Opened {
                    node,
                    bounds,
                    number: self.router.shard_snapshots.insert(open, CONFIRM_TIMEOUT)?,
                });
            }
        };
        let (at, outcome) = self.append_shard_operation(operation).await?;
        Ok(ShardOutput::Applied(at, outcome))
    }

    /// Like [`Replica::append_shard_operation`], but queues for locks.
    pub(super) async fn append_in_turn(
        self,
        operation: ShardOperation,
    ) -> Result<(LogPosition, ShardOutcome), Failure> {
        let wanted = operation.locks().ok_or_else(unexpected)?;
        let is_locked = |result: &Result<_, _>| matches!(result, Ok((_, ShardOutcome::Conflict)));
        self.in_turn(
            wanted,
            || self.append_shard_operation(operation.clone()),
            is_locked,
        )
        .await
    }

    /// Appends an entry to the log, and waits until it is committed and applied. Only the leader can.
    pub(super) async fn append_shard_operation(
        self,
        operation: ShardOperation,
    ) -> Result<(LogPosition, ShardOutcome), Failure> {
        match self
            .submit(NodeRequest::ShardWrite {
                group: self.group.id,
                operation,
            })
            .await?
        {
            NodeResponse::ShardWritten { at, outcome } => Ok((at, outcome)),
            _ => Err(unexpected()),
        }
    }
}
