//! The local shard: executes requests on this node's replica, whether they come from a client or from another node.

use std::sync::Arc;
use std::time::Instant;

use pliantdb_cluster::node::{Freshness, LogPosition, NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::{
    Consistency, Error, Operation, Outcome, Position, Rejection, Request, RequestId, Response, TakeSnapshot,
};
use pliantdb_query::Additions;
use pliantdb_storage::internal::into_response;
use pliantdb_storage::internal::shard::{LockSet, needs_coordination};
use pliantdb_storage::{AsyncDatabase, StorageError};

use super::remote_snapshot::CONFIRM_TIMEOUT;
use super::{Group, Router, shard_of, target};
use crate::execution::schema_version::check_apply_version;
use crate::execution::work::{DeclaredWork, Output, RequestOptions, Served, Work};

#[derive(Clone, Copy)]
pub(crate) struct Replica<'r> {
    pub(super) router: &'r Arc<Router>,
    pub(super) group: &'r Arc<Group>,
}

impl Replica<'_> {
    pub(crate) async fn execute(self, work: Work, options: RequestOptions) -> Result<Served, Failure> {
        let (database, access) = (self.database()?, work.access(options.id));
        let output = match work {
            // A successful proposal proves that this node is the leader.
            Work::Request(request) if request.is_write() => self
                .write(&database, request, options.id)
                .await
                .map(Output::Response),
            Work::Shard(slots, work) => {
                Box::pin(self.execute_shard_work(&database, slots, work, options.consistency))
                    .await
                    .map(Output::Shard)
            }
            // The sender has an old shard map, or runs a release that leaves every call to the first shard.
            work @ Work::Declared(_)
                if target::reads_several(&work) && !shard_of(database.blocking())?.is_whole() =>
            {
                return self
                    .router
                    .read_shards(self.shard_map()?.first, work, options.consistency)
                    .await;
            }
            work if access == Access::Read => {
                self.barrier(options.consistency).await?;
                match &work {
                    Work::Request(Request::Get { collection, ids }) => {
                        Self::wait_for_locks(&database, Some((collection, ids))).await?;
                    }
                    Work::Schema | Work::Declared(_) => {
                        Self::wait_for_locks(&database, None).await?;
                    }
                    _ => {}
                }
                // Only now does the replica know the current `shardBy`.
                target::check_read(shard_of(database.blocking())?, &work)?;
                self.run(&database, work).await
            }
            work => {
                Box::pin(self.confirm_leadership(options.consistency)).await?;
                match work {
                    Work::Patch(patch) => return self.router.patch(self.group.id, patch, options.id).await,
                    work @ Work::Define(_) => Box::pin(self.run(&database, work)).await,
                    work => {
                        if let Work::Declared(DeclaredWork::Command { command, .. }) = &work {
                            let version = self.router.catalog()?.meta.apply_version();
                            check_apply_version(&command.read().map_err(Error::invalid)?, version).await?;
                        }
                        self.wait_for_inherited_intents().await?;
                        Box::pin(self.run(&self.whole_database(&database)?, work)).await
                    }
                }
            }
        };
        let replaced = || "the local replica was replaced".to_owned();
        match output {
            Ok(output) => Ok((output, self.position())),
            // The work consists of several proposals, so it may have been partly applied.
            Err(Failure::Rejected(Error::Closed)) if access == Access::NonIdempotent => {
                Err(Failure::Ambiguous(replaced()))
            }
            Err(Failure::Rejected(Error::Closed)) if !self.router.executor.is_stopping() => {
                Err(Failure::retryable(replaced()))
            }
            Err(Failure::Rejected(Error::Busy)) if access == Access::Idempotent => {
                Err(Failure::NotLeader(None))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Prepares and proposes a write, again if a schema change, a view build or a related document rejects it.
    async fn write(
        self,
        database: &AsyncDatabase,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Response, Failure> {
        let _waiting = self.router.executor.metrics.track_write();
        let mut retry = database.view_retry();
        loop {
            let reads_related = database.prepare_reads(&request, &retry);
            let prepared = if reads_related && !shard_of(database.blocking())?.is_whole() {
                let first = self.shard_map()?.first;
                self.router
                    .prepare_across_shards(first, database, request.clone(), id)
                    .await
            } else {
                if reads_related {
                    self.wait_for_inherited_intents().await?;
                }
                database.prepare(&request, id, &retry).await
            };
            let (additions, outcome) = match prepared {
                Ok((operation, additions)) => {
                    let outcome = self.propose(operation).await?;
                    (additions, into_response(outcome.map_err(StorageError::from)))
                }
                Err(error) => (Additions::default(), Err(error)),
            };
            if let Some(result) = retry.settle_write(&additions, outcome).await {
                return Ok(result?);
            }
        }
    }

    /// Commits an operation, together with the other shards that it involves. Only the leader can.
    pub(crate) async fn propose(self, operation: Operation) -> Result<Result<Outcome, Rejection>, Failure> {
        let database = self.database()?;
        let shard = shard_of(database.blocking())?;
        let is_coordinated = if shard.is_whole() {
            // The build may have covered only the slots from before a merge.
            matches!(operation, Operation::BuildView { is_last: true, .. }) && self.has_timestamp_positions()
        } else {
            let state = shard.state().map_err(|_| target::moved())?;
            needs_coordination(&operation, &state, &shard.slots())
        };
        let started = Instant::now();
        let result = if is_coordinated {
            self.coordinate(operation).await?
        } else {
            self.append(operation).await?
        };
        self.router
            .executor
            .metrics
            .replicated_commit(result.as_ref().ok(), started.elapsed());
        if !shard.is_whole() {
            Self::wait_for_clock(shard.monitor()).await;
        }
        Ok(result)
    }

    /// Appends an operation to the log, and waits until it is committed and applied.
    async fn append(self, operation: Operation) -> Result<Result<Outcome, Rejection>, Failure> {
        let write = |operation| {
            self.submit(NodeRequest::Write {
                group: self.group.id,
                operation,
            })
        };
        let response = if self.is_contended(&operation) {
            let is_locked =
                |response: &Result<_, Failure>| response.as_ref().err() == Some(&Refusal::Locked.into());
            Box::pin(self.in_turn(
                LockSet::of_operation(&operation),
                || write(operation.clone()),
                is_locked,
            ))
            .await
        } else {
            write(operation).await
        };
        match response? {
            NodeResponse::Written {
                result: Err(Rejection::WrongShard { .. }),
                ..
            } => Err(target::moved()),
            NodeResponse::Written { at, result } => {
                self.group.record_position(Some(at));
                Ok(result)
            }
            _ => Err(Error::unexpected_response().into()),
        }
    }

    pub(super) async fn submit(self, write: NodeRequest) -> Result<NodeResponse, Failure> {
        match self.router.handle.request_async(write).await {
            Ok(NodeResponse::Refused(halted @ Refusal::Halted(_))) => {
                Err(Error::Storage(halted.to_string()).into())
            }
            Ok(NodeResponse::Refused(refusal)) => Err(refusal.into()),
            Ok(response) => Ok(response),
            Err(stopped) => Err(Failure::Ambiguous(stopped.to_string())),
        }
    }

    /// Returns a position that covers every acknowledged write. Only the leader can. It relies on its lease or, with
    /// [`Freshness::Quorum`], on a majority's confirmation.
    pub(crate) async fn read_index(self, freshness: Freshness) -> Result<LogPosition, Failure> {
        match self.router.handle.read_index(self.group.id) {
            Some(read_index) if freshness == Freshness::Linearizable => Ok(read_index),
            _ => Ok(self.wait_for(freshness).await??),
        }
    }

    /// Waits until this replica is confirmed as the leader and has applied every acknowledged write.
    pub(super) async fn confirm_leadership(self, consistency: Consistency) -> Result<(), Failure> {
        let freshness = match consistency {
            Consistency::Quorum => Freshness::Quorum,
            _ if self.is_current_leader() => return Ok(()),
            _ => Freshness::Linearizable,
        };
        Ok(self.wait_for(freshness).await?.map(drop)?)
    }

    /// Executes a linearizable read, however long the replica needs to catch up within the retry timeout.
    pub(super) async fn read_when_caught_up(self, work: Work) -> Result<Served, Failure> {
        self.catch_up().await?;
        let database = self.database()?;
        if let Work::Request(Request::Get { collection, ids }) = &work {
            Self::wait_for_locks(&database, Some((collection, ids))).await?;
        }
        target::check_read(shard_of(database.blocking())?, &work)?;
        Ok((self.run(&database, work).await?, self.position()))
    }

    pub(super) async fn run(self, database: &AsyncDatabase, work: Work) -> Result<Output, Failure> {
        let router = self.router;
        if let Work::Snapshot = work {
            let lifetime = CONFIRM_TIMEOUT.min(router.snapshot_lifetime);
            let number = router.snapshots.insert(database.snapshot().await?, lifetime)?;
            return Ok(Output::Snapshot(router.node, number));
        }
        Ok(router.executor.run(database, work, None).await?)
    }

    pub(crate) fn database(self) -> Result<AsyncDatabase, Failure> {
        match self.group.database() {
            Some(database) => Ok(database),
            None => Err(Failure::NotLeader(
                self.router.catalog()?.assigned_leader(self.group.id),
            )),
        }
    }

    /// A position that covers every response of this replica. It includes the commit index, because a read sees
    /// everything that is applied, which may be more than it waited for.
    pub(crate) fn position(self) -> Option<Position> {
        if self.has_timestamp_positions() {
            return self.shard_position();
        }
        let group = self.group.id;
        let at = self.group.record_position(self.router.handle.committed(group))?;
        Some(Position {
            group,
            incarnation: at.incarnation.to_parts(),
            term: at.term,
            index: at.index,
        })
    }
}
