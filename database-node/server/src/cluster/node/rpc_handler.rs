//! Serves requests from other nodes. The sender retries them if the local replica cannot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::Freshness;
use pliantdb_cluster::routing::{Access, Failure, RetryReason};
use pliantdb_core::DatabaseName;
use pliantdb_storage::internal::workers;
use serde_bytes::ByteBuf;
use tokio::time::timeout;

use super::ClusterNode;
use crate::cluster::router::rpc;
use crate::execution::boxing::boxed;
use crate::execution::executor::read_snapshot;
use crate::execution::work::{DeclaredWork, Output, Work};
use crate::limits::memory::{MemoryBudget, SMALL};

/// How long a request waits for this node to apply the meta log.
const AWAIT_META_TIMEOUT: Duration = Duration::from_secs(4);
/// The limit for all responses of a batch.
const MAX_BATCH_BYTES: usize = 8 << 20;

/// Decodes `$bytes` as one of the listed requests, and encodes the result of its handler.
macro_rules! dispatch {
    ($bytes:expr, $($name:ident $fields:tt => $handler:expr,)*) => {{
        $(if let Some(request) = rpc::decode($bytes) {
            let response = async {
                let rpc::$name $fields = request?;
                Ok::<_, Failure>($handler)
            };
            return rpc::encode_response::<rpc::$name>(response.await);
        })*
        rpc::encode_failure(&rpc::unknown_request("unsupported request type or version"))
    }};
}

impl ClusterNode {
    /// Large requests and responses count against the budget, but never wait for it. The sender's budget has admitted them, and
    /// two nodes that waited for each other's memory would deadlock.
    pub(super) async fn serve_rpc(
        self: &Arc<Self>,
        budget: &MemoryBudget,
        from: NodeId,
        request: &[u8],
    ) -> Bytes {
        let database = || self.database_of(request);
        let _memory =
            (request.len() > SMALL).then(|| budget.requests(database().as_ref(), from).record(request.len()));
        let response = self.handle_rpc(request).await;
        if response.len() <= SMALL {
            return response.into();
        }
        let memory = budget.responses(database().as_ref(), from).record(response.len());
        Arc::new(memory).attach(response, None)
    }

    fn database_of(&self, request: &[u8]) -> Option<DatabaseName> {
        let catalog = self.catalog().ok()?;
        Some(catalog.shard(rpc::forwarded_group(request)?)?.database.clone())
    }

    async fn handle_rpc(self: &Arc<Self>, bytes: &[u8]) -> Vec<u8> {
        if rpc::is::<rpc::Forward>(bytes) {
            return self.handle_forward(bytes, false).await;
        }
        if let Some(response) = self.handle_node_call(bytes) {
            return response.await;
        }
        let (router, groups) = (&self.router, &self.router.groups);
        dispatch! { bytes,
            ForwardBatch { requests } => self.handle_batch(&requests).await,
            Propose { group, operation } => router.replica(&groups.get(group)).propose(operation).await?,
            ReadIndex { group } => router.replica(&groups.get(group)).read_index(Freshness::Linearizable).await?,
            QuorumReadIndex { group } => router.replica(&groups.get(group)).read_index(Freshness::Quorum).await?,
            Publish { group, message } => self.deliver(group, &message),
            MessagesLost { group, messages } => self.notify_lost(group, messages),
            FindSession { hash } => {
                if self.sessions.was_ended(hash) {
                    return Err(Failure::SessionEnded);
                }
                self.sessions.share(hash)
            },
            StoreSession { hash, session } => {
                self.sessions.adopt(hash, session);
                1
            },
            EndSession { hash } => {
                self.sessions.end_by_hash(hash);
                1
            },
            EndedSessions { within } => self.sessions.ended_within(within),
            ReadSnapshot { number, request } => {
                let snapshot = router.snapshots.get(number, Duration::ZERO)?;
                (Output::Response(read_snapshot(&snapshot, request).await?), None)
            },
            HoldSnapshot { number } => router.snapshots.get(number, router.snapshot_lifetime).is_ok(),
            ReleaseSnapshot { number } => router.snapshots.remove(number).is_some(),
            ReadShardSnapshot { number, at, read, lifetime } => {
                let part = router.shard_snapshots.get(number, lifetime);
                part.map_err(|error| Failure::retryable(error.to_string()))?.read(router, at, read).await?
            },
            ReleaseShardSnapshot { number } => router.shard_snapshots.remove(number).is_some(),
            Queue { request } => self.serve_queue(request).await?,
            AwaitTask { request } => self.serve_queue(request).await?,
            LastMetaIndex {} => self.last_meta_index().await,
            AwaitMeta { index } => {
                // The sender polls again after a timeout.
                let _ = timeout(AWAIT_META_TIMEOUT, self.wait_until_applied(index)).await;
                let applied = self.applied();
                if (1..=applied).contains(&index) {
                    self.wait_for_stateless().await;
                }
                applied
            },
        }
    }

    /// The sender repeats each request whose response does not fit.
    async fn handle_batch(&self, requests: &[ByteBuf]) -> Vec<ByteBuf> {
        let responses = join_all(requests.iter().map(|bytes| self.handle_forward(bytes, true))).await;
        let mut bytes = 0;
        let bounded = |response: Vec<u8>| {
            bytes += response.len();
            let too_large = || rpc::encode_failure(&RetryReason::Unbatchable.into());
            ByteBuf::from(if bytes > MAX_BATCH_BYTES {
                too_large()
            } else {
                response
            })
        };
        responses.into_iter().map(bounded).collect()
    }

    async fn handle_forward(&self, bytes: &[u8], is_batched: bool) -> Vec<u8> {
        dispatch! { bytes,
            Forward { group, work, options } => {
                // The sender may already know that the version has risen.
                self.check_upgraded().map_err(|error| Failure::retryable(error.to_string()))?;
                let group = self.router.groups.get(group);
                let is_read = matches!(work.access(options.id), Access::Read);
                if is_batched && !is_read {
                    return Err(RetryReason::Unbatchable.into());
                }
                if let Some(database) = group.database() && is_read {
                    workers::admit(database.blocking().name()).await;
                }
                match work {
                    Work::Declared(DeclaredWork::Call(call)) if call.is_write() => {
                        boxed(|| self.queue_call(group, call, options.consistency)).await?
                    }
                    _ => self.router.replica(&group).execute(work, options).await?,
                }
            },
        }
    }
}
