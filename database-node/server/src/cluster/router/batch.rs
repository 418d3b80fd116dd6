//! Forwards a group's small writes in batches, because a call for each costs more than the write itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster_transport::Pool;
use pliantdb_core::sync::Mutex;
use serde_bytes::ByteBuf;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Group, Router, rpc};

const MAX_WRITES: usize = 128;
/// The largest request in a batch.
const MAX_REQUEST_BYTES: usize = 16 << 10;
/// The limit for all responses of a batch. A small write can return a large previous value.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// How long writes wait for the previous batch to complete.
const MAX_DELAY: Duration = Duration::from_millis(5);

/// Items for a task that exists only while there are any.
pub(super) struct Queue<T>(Mutex<Option<Vec<T>>>);

impl<T> Queue<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Adds an item. Returns whether the caller must start the task.
    pub(super) fn push(&self, item: T) -> bool {
        let mut items = self.0.lock();
        let is_idle = items.is_none();
        items.get_or_insert_default().push(item);
        is_idle
    }

    /// Takes the oldest items. After `None`, the task must end.
    pub(super) fn take(&self, limit: usize) -> Option<Vec<T>> {
        let mut items = self.0.lock();
        items.take_if(|items| items.is_empty());
        items
            .as_mut()
            .map(|items| items.drain(..limit.min(items.len())).collect())
    }
}

pub(super) struct QueuedWrite {
    node: NodeId,
    /// An encoded [`rpc::Forward`].
    request: ByteBuf,
    response: oneshot::Sender<Result<Bytes, Failure>>,
}

pub(super) fn accepts(request: &[u8]) -> bool {
    request.len() <= MAX_REQUEST_BYTES
}

/// Sends an encoded write in the group's next batch, and returns the encoded response.
pub(super) async fn forward(
    router: &Arc<Router>,
    group: &Arc<Group>,
    (node, pool): (NodeId, Pool),
    request: Vec<u8>,
) -> Result<Bytes, Failure> {
    let (response, received) = oneshot::channel();
    if group.forwarded(pool).push(QueuedWrite {
        node,
        request: request.into(),
        response,
    }) {
        tokio::spawn(drain(Arc::clone(router), Arc::clone(group), pool));
    }
    received
        .await
        .unwrap_or_else(|_| Err(Failure::Ambiguous(format!("node {node} did not respond"))))
}

async fn drain(router: Arc<Router>, group: Arc<Group>, pool: Pool) {
    while let Some(writes) = group.forwarded(pool).take(MAX_WRITES) {
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for write in writes {
            by_node.entry(write.node).or_default().push(write);
        }
        for (node, writes) in by_node {
            let max_delay = if writes.len() == MAX_WRITES {
                Duration::ZERO
            } else {
                MAX_DELAY
            };
            // The batch continues after the timeout.
            let _ = timeout(
                max_delay,
                tokio::spawn(send(Arc::clone(&router), node, pool, writes)),
            )
            .await;
        }
    }
}

async fn send(router: Arc<Router>, node: NodeId, pool: Pool, writes: Vec<QueuedWrite>) {
    let (requests, callers): (_, Vec<_>) = writes
        .into_iter()
        .map(|write| (write.request, write.response))
        .unzip();
    let responses: Vec<_> = match router.peers.send_batch(node, pool, requests).await {
        Ok(responses) => responses
            .into_iter()
            .map(|response| Ok(response.into_vec().into()))
            .collect(),
        Err(failure) => vec![Err(failure); callers.len()],
    };
    for (caller, response) in callers.into_iter().zip(responses) {
        // Fails only if the caller has abandoned the attempt.
        let _ = caller.send(response);
    }
}

/// Runs the writes of a batch concurrently. A response that does not fit is replaced with an ambiguous failure, so the sender repeats
/// that write under its request id and gets the recorded outcome.
pub(crate) async fn serve_batch<F: Future<Output = Vec<u8>>>(
    writes: impl Iterator<Item = F>,
) -> Vec<ByteBuf> {
    let too_large = || {
        rpc::encode_failure(&Failure::Ambiguous(
            "the response is too large for a batch".to_owned(),
        ))
    };
    let mut budget = MAX_RESPONSE_BYTES;
    let bounded = |response: Vec<u8>| {
        let Some(left) = budget.checked_sub(response.len()) else {
            return too_large();
        };
        budget = left;
        response
    };
    join_all(writes)
        .await
        .into_iter()
        .map(bounded)
        .map(ByteBuf::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[test]
    fn queue_needs_a_new_task_only_after_it_was_found_empty() {
        let queue = Queue::new();
        assert_eq!([1, 2, 3].map(|item| queue.push(item)), [true, false, false]);
        assert_eq!((queue.take(2), queue.take(2)), (Some(vec![1, 2]), Some(vec![3])));
        assert!(!queue.push(4));
        assert_eq!((queue.take(2), queue.take(2)), (Some(vec![4]), None));
        assert!(queue.push(5));
    }

    #[tokio::test]
    async fn large_response_is_left_to_a_retry() {
        let responses =
            serve_batch([ready(vec![0; MAX_RESPONSE_BYTES + 1]), ready(vec![7])].into_iter()).await;
        assert!(matches!(
            rpc::decode_response::<rpc::Forward>(&responses[0]),
            Err(Failure::Ambiguous(_))
        ));
        assert_eq!(responses[1].as_slice(), [7]);
    }
}
