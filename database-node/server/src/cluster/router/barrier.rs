//! Read barriers: waiting until the local replica is fresh enough for a read's consistency level.

use std::convert::identity;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pliantdb_cluster::Incarnation;
use pliantdb_cluster::node::{Freshness, LogPosition, NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::routing::{Failure, MAX_BACKOFF, RETRY_TIMEOUT, Route};
use pliantdb_cluster_transport::yield_to_ready_tasks;
use pliantdb_core::{Consistency, Error, Position};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::Replica;
use super::groups::WaitingReads;

/// How long a read waits for the local replica to catch up before it is forwarded to the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

impl<'r> Replica<'r> {
    /// Waits until the replica satisfies `consistency`. Fails with [`Failure::NotLeader`] and the leader if it lags too far.
    pub(crate) async fn barrier(self, consistency: Consistency) -> Result<(), Failure> {
        match consistency {
            Consistency::Linearizable => self.linearizable().await,
            Consistency::Quorum => self.batched(Freshness::Quorum).await,
            _ if self.lacks_restored_blocks()? => self.linearizable().await,
            Consistency::AtLeast(position) => Box::pin(self.at_least(position)).await,
            Consistency::Within(staleness) => Box::pin(self.within(staleness)).await,
        }?;
        self.wait_for_inherited_intents().await
    }

    /// Whether the replica may still be applying a restore. No staleness allows reading a part of one.
    fn lacks_restored_blocks(self) -> Result<bool, Error> {
        let (catalog, id) = (self.router.catalog()?, self.group.id);
        let restored = catalog.meta.restored_at(id).zip(catalog.meta.group(id));
        Ok(restored.is_some_and(|(at, record)| {
            let position = LogPosition {
                incarnation: record.incarnation,
                term: at.term,
                index: at.index,
            };
            !self.router.handle.has_position(id, position)
        }))
    }

    /// Whether this replica holds the leader lease and has applied every acknowledged write.
    pub(super) fn is_current_leader(self) -> bool {
        let read_index = self.router.handle.applied_read_index(self.group.id);
        read_index.is_some() && self.group.record_position(read_index).is_some()
    }

    async fn linearizable(self) -> Result<(), Failure> {
        if self.is_current_leader() {
            return Ok(());
        }
        self.batched(Freshness::Linearizable).await
    }

    async fn at_least(self, position: Position) -> Result<(), Failure> {
        let first = self.shard_map()?.first;
        if position.group != first {
            return Err(Failure::Rejected(Error::Invalid(format!(
                "the position {position} belongs to another database or to a deleted one: this database's \
                 positions start with {first}."
            ))));
        }
        if self.has_timestamp_positions() || position.incarnation[0] == u32::MAX {
            return if self.has_reached(position)? {
                Ok(())
            } else {
                self.linearizable().await
            };
        }
        let target = LogPosition {
            incarnation: Incarnation::from_parts(position.incarnation),
            // Waiting ignores the term, and a client-supplied term must not end up in later responses.
            term: self.group.record_position(None).map_or(0, |known| known.term),
            index: position.index,
        };
        match self.reach(target).await {
            Ok(Ok(())) => Ok(()),
            // The replica may not have that incarnation yet, or a forced failover has replaced it.
            Ok(Err(refusal @ (Refusal::IncarnationMismatch { .. } | Refusal::Halted(_)))) => {
                Err(Error::Unavailable(refusal.to_string()).into())
            }
            Ok(Err(refusal)) => Err(Failure::retryable(refusal.to_string())),
            Err(lagging @ Failure::NotLeader(_)) => {
                // A client can invent a position, and the leader must not wait for one that it does not have.
                let last = self.leader_index(Freshness::Linearizable).await?;
                if last.incarnation == target.incarnation && last.index < target.index {
                    return Err(Failure::retryable(format!(
                        "no node has reached the position {position} yet"
                    )));
                }
                self.forward_reads_until(target);
                Err(lagging)
            }
            Err(failure) => Err(failure),
        }
    }

    async fn within(self, staleness: Duration) -> Result<(), Failure> {
        // The leader is always fresh enough, so a lagging replica tries it first.
        if self.group.is_lagging.load(Ordering::Relaxed)
            && let Ok(confirmed @ (Ok(()) | Err(Failure::NotLeader(_)))) =
                timeout(CATCH_UP_TIMEOUT, self.linearizable()).await
        {
            return confirmed;
        }
        let mut local = pin!(self.wait_for(Freshness::Within(staleness)));
        match timeout(CATCH_UP_TIMEOUT, local.as_mut()).await {
            Ok(Ok(Err(_))) => self.linearizable().await,
            Ok(fresh) => fresh.map(drop),
            Err(_) => tokio::select! {
                Ok(Ok(_)) = local => Ok(()),
                confirmed = self.linearizable() => confirmed,
            },
        }
    }

    /// Waits until the replica has reached the leader's read index.
    async fn batched(self, freshness: Freshness) -> Result<(), Failure> {
        let (sender, confirmed) = oneshot::channel();
        if self.waiting_reads(freshness).push(sender) {
            let (router, group) = (Arc::clone(self.router), Arc::clone(self.group));
            tokio::spawn(async move {
                let replica = router.replica(&group);
                yield_to_ready_tasks().await;
                while let Some(reads) = replica.waiting_reads(freshness).take() {
                    let result = replica.reach_read_index(freshness).await;
                    for read in reads {
                        // Fails only if the read was cancelled.
                        let _ = read.send(result.clone());
                    }
                }
            });
        }
        confirmed
            .await
            .unwrap_or_else(|_| Err(Failure::retryable("the server is shutting down".to_owned())))
    }

    fn waiting_reads(self, freshness: Freshness) -> &'r WaitingReads {
        match freshness {
            Freshness::Quorum => &self.group.quorum_reads,
            _ => &self.group.lease_reads,
        }
    }

    async fn reach_read_index(self, freshness: Freshness) -> Result<(), Failure> {
        let read_index = self.leader_index(freshness).await?;
        let reached = self.reach(read_index).await;
        if let Err(Failure::NotLeader(_)) = reached {
            self.forward_reads_until(read_index);
        }
        reached?.map_err(|refusal| Failure::retryable(refusal.to_string()))
    }

    /// One attempt to get the leader's read index.
    async fn leader_index(self, freshness: Freshness) -> Result<LogPosition, Failure> {
        self.router
            .read_index(self.group, freshness, Route::without_retries)
            .await
    }

    /// Waits briefly for the replica to reach `target`, or not at all if it is known to lag. Otherwise fails with
    /// [`Failure::NotLeader`] and the leader.
    async fn reach(self, target: LogPosition) -> Result<Result<(), Refusal>, Failure> {
        if self.router.handle.has_position(self.group.id, target) {
            self.group.record_position(Some(target));
            return Ok(Ok(()));
        }
        let reached = async { Ok(self.wait_for(Freshness::AtLeast(target)).await?.map(drop)) };
        let leader = self.router.leaders(self.group).leader();
        let Some(leader) = leader.filter(|leader| *leader != self.router.node) else {
            return reached.await;
        };
        if !self.group.is_lagging.load(Ordering::Relaxed)
            && let Ok(reached) = timeout(CATCH_UP_TIMEOUT, reached).await
        {
            return reached;
        }
        Err(Failure::NotLeader(Some(leader)))
    }

    /// Forwards reads to the leader until the replica has reached `target`.
    fn forward_reads_until(self, target: LogPosition) {
        if self.group.is_lagging.swap(true, Ordering::Relaxed) {
            return;
        }
        tracing::info!(group = %self.group.id, "The local replica is lagging; forwarding reads to the leader");
        let (router, group) = (Arc::clone(self.router), Arc::clone(self.group));
        tokio::spawn(async move {
            // The result does not matter: the next read checks again.
            let _ = router.replica(&group).wait_for(Freshness::AtLeast(target)).await;
            group.is_lagging.store(false, Ordering::Relaxed);
        });
    }

    /// Waits until the replica has every write that was acknowledged before this call, however far it lags, within the
    /// retry timeout. Returns the leader's read index. Fails at once if the replica is removed.
    pub(crate) async fn catch_up(self) -> Result<LogPosition, Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let fetch = || {
            self.router
                .read_index(self.group, Freshness::Linearizable, identity)
        };
        // Not fetched again after a timeout, so that writes that arrive meanwhile do not move the target.
        let mut read_index = fetch().await?;
        while let Err(refusal) = self.wait_for(Freshness::AtLeast(read_index)).await? {
            if !self.group.has_replica() || Instant::now() >= deadline {
                return Err(Failure::retryable(refusal.to_string()));
            }
            sleep(MAX_BACKOFF).await;
            if let Refusal::IncarnationMismatch { .. } = refusal {
                read_index = fetch().await?;
            }
        }
        Ok(read_index)
    }

    /// Waits until the consensus core reports that the replica satisfies `freshness`, or refuses.
    pub(super) async fn wait_for(
        self,
        freshness: Freshness,
    ) -> Result<Result<LogPosition, Refusal>, Failure> {
        let request = NodeRequest::ReadBarrier {
            group: self.group.id,
            freshness,
        };
        match self.router.handle.request_async(request).await {
            Ok(NodeResponse::Ready { at }) => {
                self.group.record_position(Some(at));
                Ok(Ok(at))
            }
            Ok(NodeResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(_) => Err(Error::unexpected_response().into()),
            Err(stopped) => Err(Error::Unavailable(stopped.to_string()).into()),
        }
    }
}
