//! Read barriers: waiting until the local replica is fresh enough for a read's consistency level.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pliantdb_cluster::node::{Freshness, LogPosition, NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::{Incarnation, META};
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Consistency, Error, Position};
use tokio::select;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::groups::Group;
use super::retry::{RetryBudget, RetrySafety};
use super::rpc::{PeerRequest, PeerResponse};
use super::{AttemptError, Clustered};

/// How long a read waits for the local replica to catch up before it is forwarded to the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// Batches read index requests. A read index is only valid for reads that arrived before it was requested, so reads
/// that arrive while a request is in flight wait for the next one. At most one is in flight.
#[derive(Default)]
pub(super) struct ReadBatcher(Mutex<Batch>);

#[derive(Default)]
struct Batch {
    waiting: Vec<oneshot::Sender<Result<LogPosition, AttemptError>>>,
    is_running: bool,
}

impl ReadBatcher {
    fn batch(&self) -> MutexGuard<'_, Batch> {
        self.0.lock()
    }

    /// Takes the next batch. An empty batch ends the batching task.
    fn take(&self) -> Vec<oneshot::Sender<Result<LogPosition, AttemptError>>> {
        let mut batch = self.batch();
        batch.is_running = !batch.waiting.is_empty();
        mem::take(&mut batch.waiting)
    }
}

impl Clustered {
    /// Waits until the local replica satisfies `consistency`. Returns [`AttemptError::NotLeader`] with the leader if
    /// the replica lags too far.
    pub(super) async fn read_barrier(
        self: &Arc<Self>,
        group: &Arc<Group>,
        consistency: Consistency,
    ) -> Result<(), AttemptError> {
        match consistency {
            Consistency::Linearizable => self.linearizable_barrier(group).await.map(drop),
            Consistency::Quorum => self.batched_barrier(group, Freshness::Quorum).await.map(drop),
            Consistency::AtLeast(position) => {
                let target = to_log_position(group, position)?;
                if group.hints.leader().is_none() && !self.handle.has_position(group.id, target) {
                    // Learn the leader, in case the replica lags. Without a leader it may still reach the position.
                    let _ = timeout(
                        CATCH_UP_TIMEOUT,
                        self.fetch_read_index(group, Freshness::Linearizable),
                    )
                    .await;
                }
                let reached = self.try_catch_up(group, target).await;
                if let Err(AttemptError::NotLeader(_)) = &reached {
                    // A client can invent a position, and the leader must not wait for one that it does not have.
                    let leader_index = self.fetch_read_index(group, Freshness::Linearizable).await?;
                    if leader_index.incarnation == target.incarnation && leader_index.index < target.index {
                        return Err(AttemptError::Retryable(format!(
                            "no node has reached the position {position} yet"
                        )));
                    }
                    self.forward_reads_until(group, target);
                }
                match reached? {
                    Ok(_) => Ok(()),
                    // The replica may not have that incarnation yet, or a forced failover has replaced it.
                    Err(refusal @ (Refusal::IncarnationMismatch { .. } | Refusal::Halted(_))) => {
                        Err(AttemptError::Fatal(Error::Unavailable(refusal.to_string())))
                    }
                    Err(refusal) => Err(AttemptError::Retryable(refusal.to_string())),
                }
            }
            Consistency::Within(max_staleness) => {
                // The leader is always fresh enough, so a lagging replica tries it first.
                if group.is_lagging.load(Ordering::Relaxed)
                    && let Ok(confirmed @ (Ok(_) | Err(AttemptError::NotLeader(_)))) =
                        timeout(CATCH_UP_TIMEOUT, self.linearizable_barrier(group)).await
                {
                    return confirmed.map(drop);
                }
                let mut here = pin!(self.wait_for(group, Freshness::Within(max_staleness)));
                match timeout(CATCH_UP_TIMEOUT, here.as_mut()).await {
                    Ok(Ok(Ok(_))) => Ok(()),
                    Ok(Err(failure)) => Err(failure),
                    Ok(Ok(Err(_))) => self.linearizable_barrier(group).await.map(drop),
                    Err(_) => select! {
                        Ok(Ok(_)) = here => Ok(()),
                        confirmed = self.linearizable_barrier(group) => confirmed.map(drop),
                    },
                }
            }
        }
    }

    /// Waits until the local replica has applied every write acknowledged before this call, and returns the read index.
    /// Returns [`AttemptError::NotLeader`] with the leader if the replica lags too far.
    pub(super) async fn linearizable_barrier(
        self: &Arc<Self>,
        group: &Arc<Group>,
    ) -> Result<LogPosition, AttemptError> {
        if let Some(read_index) = self.handle.applied_read_index(group.id) {
            group.hints.record_position(read_index);
            return Ok(read_index);
        }
        self.batched_barrier(group, Freshness::Linearizable).await
    }

    /// Like [`Self::linearizable_barrier`], but always asks the leader, in a batch with other waiting reads.
    async fn batched_barrier(
        self: &Arc<Self>,
        group: &Arc<Group>,
        freshness: Freshness,
    ) -> Result<LogPosition, AttemptError> {
        let (sender, confirmed) = oneshot::channel();
        let is_first = {
            let mut batch = group.read_batcher(freshness).batch();
            batch.waiting.push(sender);
            !mem::replace(&mut batch.is_running, true)
        };
        if is_first {
            let (cluster, group) = (Arc::clone(self), Arc::clone(group));
            tokio::spawn(async move {
                loop {
                    let waiting = group.read_batcher(freshness).take();
                    if waiting.is_empty() {
                        return;
                    }
                    let result = cluster.run_barrier(&group, freshness).await;
                    for sender in waiting {
                        // Fails only if the read was cancelled.
                        let _ = sender.send(result.clone());
                    }
                }
            });
        }
        confirmed.await.unwrap_or(Err(AttemptError::Retryable(
            "the server is shutting down".to_owned(),
        )))
    }

    /// Waits until the local replica has reached the leader's read index, however far it lags, within the retry
    /// timeout.
    ///
    /// # Errors
    /// [`Error::Unavailable`], immediately if the local replica was removed; [`Error::Closed`].
    pub(super) async fn catch_up_with_leader(&self, group: &Group) -> Result<(), Error> {
        self.catch_up_to_read_index(group).await.map(drop)
    }

    /// [`Self::catch_up_with_leader`], which also returns the leader's read index.
    pub(super) async fn catch_up_to_read_index(&self, group: &Group) -> Result<LogPosition, Error> {
        let mut retry = RetryBudget::new();
        // Fetched once, so that writes that arrive meanwhile do not move the target.
        let mut read_index = None;
        loop {
            let failure = match read_index {
                None => match self.fetch_read_index(group, Freshness::Linearizable).await {
                    Ok(leader_index) => {
                        read_index = Some(leader_index);
                        continue;
                    }
                    Err(failure) => failure,
                },
                Some(leader_index) => match self.wait_for(group, Freshness::AtLeast(leader_index)).await {
                    Ok(Ok(_)) => return Ok(leader_index),
                    Ok(Err(refusal)) if group.id != META && group.database().is_none() => {
                        return Err(Error::Unavailable(refusal.to_string()));
                    }
                    Ok(Err(refusal)) => {
                        if let Refusal::IncarnationMismatch { .. } = refusal {
                            read_index = None;
                        }
                        AttemptError::Retryable(refusal.to_string())
                    }
                    Err(failure) => failure,
                },
            };
            retry.wait(failure, RetrySafety::ReadOnly).await?;
        }
    }

    async fn run_barrier(
        self: &Arc<Self>,
        group: &Arc<Group>,
        freshness: Freshness,
    ) -> Result<LogPosition, AttemptError> {
        let read_index = self.fetch_read_index(group, freshness).await?;
        match self.try_catch_up(group, read_index).await {
            Ok(reached) => reached.map_err(|refusal| AttemptError::Retryable(refusal.to_string())),
            Err(failure) => {
                if let AttemptError::NotLeader(_) = failure {
                    self.forward_reads_until(group, read_index);
                }
                Err(failure)
            }
        }
    }

    /// Forwards reads to the leader until the local replica has reached `target`.
    fn forward_reads_until(self: &Arc<Self>, group: &Arc<Group>, target: LogPosition) {
        if group.is_lagging.swap(true, Ordering::Relaxed) {
            return;
        }
        tracing::info!(group = %group.id, "The local replica is lagging; forwarding reads to the leader");
        let (cluster, group) = (Arc::clone(self), Arc::clone(group));
        tokio::spawn(async move {
            // The result does not matter: the next read checks again.
            let _ = cluster.wait_for(&group, Freshness::AtLeast(target)).await;
            group.is_lagging.store(false, Ordering::Relaxed);
        });
    }

    /// Waits briefly for the local replica to reach `target`, or not at all if it is known to lag. Otherwise returns
    /// [`AttemptError::NotLeader`] with the leader.
    async fn try_catch_up(
        &self,
        group: &Group,
        target: LogPosition,
    ) -> Result<Result<LogPosition, Refusal>, AttemptError> {
        if self.handle.has_position(group.id, target) {
            group.hints.record_position(target);
            return Ok(Ok(target));
        }
        let reached = self.wait_for(group, Freshness::AtLeast(target));
        let leader = group.hints.leader().filter(|leader| *leader != self.node);
        // Reads of the meta group cannot be forwarded.
        let Some(leader) = leader.filter(|_| group.id != META) else {
            return reached.await;
        };
        if !group.is_lagging.load(Ordering::Relaxed)
            && let Ok(reached) = timeout(CATCH_UP_TIMEOUT, reached).await
        {
            return reached;
        }
        Err(AttemptError::NotLeader(Some(leader)))
    }

    /// Gets the read index from the leader, which relies on its lease or, with [`Freshness::Quorum`], confirms it with
    /// a majority.
    async fn fetch_read_index(
        &self,
        group: &Group,
        freshness: Freshness,
    ) -> Result<LogPosition, AttemptError> {
        // Every node has a replica of the meta group, although it is not a database.
        let has_replica = group.id == META || group.database().is_some();
        let leader = group.hints.leader().filter(|leader| *leader != self.node);
        // Without a hint, ask the local replica, which knows its leader.
        let leader = match leader {
            Some(leader) => leader,
            None if has_replica => match self.wait_for(group, freshness).await? {
                Ok(read_index) => {
                    group.hints.set_leader(Some(self.node));
                    return Ok(read_index);
                }
                Err(Refusal::NotLeader { leader: Some(leader) }) if leader != self.node => leader,
                Err(refusal) => return Err(AttemptError::Retryable(refusal.to_string())),
            },
            None => return Err(AttemptError::NotLeader(self.leader_by_meta(group.id))),
        };
        let request = match freshness {
            Freshness::Quorum => PeerRequest::QuorumReadIndex { group: group.id },
            _ => PeerRequest::ReadIndex { group: group.id },
        };
        match self.call(leader, &request, Some(group)).await {
            Ok(PeerResponse::ReadIndex(read_index)) => {
                group.hints.set_leader(Some(leader));
                Ok(read_index)
            }
            Ok(PeerResponse::NotLeader(other)) => {
                group.hints.set_leader(other.filter(|other| *other != leader));
                Err(AttemptError::Retryable(format!(
                    "node {leader} is no longer the database's leader"
                )))
            }
            Ok(PeerResponse::Retryable(reason)) => Err(AttemptError::Retryable(reason)),
            Ok(_) => Err(AttemptError::Fatal(Error::unexpected_response())),
            Err(error) => {
                group.hints.set_leader(None);
                Err(AttemptError::Retryable(error.to_string()))
            }
        }
    }

    /// Waits until the local replica reports that it satisfies `freshness`.
    pub(super) async fn wait_for(
        &self,
        group: &Group,
        freshness: Freshness,
    ) -> Result<Result<LogPosition, Refusal>, AttemptError> {
        let request = NodeRequest::ReadBarrier {
            group: group.id,
            freshness,
        };
        match self.handle.request_async(request).await {
            Ok(NodeResponse::Ready { at }) => {
                group.hints.record_position(at);
                Ok(Ok(at))
            }
            Ok(NodeResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(_) => Err(AttemptError::Fatal(Error::unexpected_response())),
            Err(stopped) => Err(AttemptError::Fatal(Error::Unavailable(stopped.to_string()))),
        }
    }
}

/// Converts a client's position to a log position, checking that it belongs to the group.
fn to_log_position(group: &Group, position: Position) -> Result<LogPosition, AttemptError> {
    if position.group == group.id {
        Ok(LogPosition {
            incarnation: Incarnation::from_parts(position.incarnation),
            // Waiting ignores the term, and a client-supplied term must not end up in the hints.
            term: group.hints.term(),
            index: position.index,
        })
    } else {
        Err(AttemptError::Fatal(Error::Invalid(format!(
            "the position {position} belongs to another database or to a deleted one: this database's \
         positions start with {}.",
            group.id
        ))))
    }
}
