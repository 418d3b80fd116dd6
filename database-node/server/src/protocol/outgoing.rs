//! The send queue of a QUIC or WebSocket connection.

use std::sync::Arc;

use bytes::Bytes;
use pliantdb_core::Error;
use pliantdb_core::protocol::{FromServer, MAX_SERVER_MESSAGE, encode};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;

use crate::dispatch::Outcome;
use crate::limits::memory::{Account, Reservation};

/// What even the smallest queued response takes, in bytes.
const MIN_MEMORY: usize = 1 << 10;

/// An encoded message that is queued for sending.
pub(crate) struct Outgoing {
    /// They keep their memory reserved.
    pub(crate) bytes: Bytes,
    /// Whether it must be delivered after earlier messages.
    pub(crate) is_ordered: bool,
    /// Released after sending, which applies backpressure to a client that does not read.
    _permit: Option<OwnedSemaphorePermit>,
}

/// Items are boxed because a channel preallocates 32 slots and most connections are idle.
pub(crate) type Sender = mpsc::Sender<Box<Outgoing>>;

/// Clones share the queue.
#[derive(Clone)]
pub(super) struct Outbox {
    sender: Sender,
    /// `None` for a peer. In an `Arc`, because cloning a token takes its lock.
    disconnect: Option<Arc<CancellationToken>>,
}

impl Outbox {
    /// A peer is a stateless server or a worker. It is never disconnected, because one slow tenant must not affect its others.
    pub(super) fn new(sender: Sender, is_peer: bool) -> Self {
        let disconnect = (!is_peer).then(Arc::default);
        Self { sender, disconnect }
    }

    pub(super) fn disconnect(&self) -> Option<&CancellationToken> {
        self.disconnect.as_deref()
    }

    pub(super) fn evicted(&self) -> impl Future<Output = ()> + Send + use<> {
        let disconnect = self.disconnect.clone();
        async move {
            match disconnect {
                Some(disconnect) => disconnect.cancelled().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Queues a response. Unless it has memory of its own, it counts against `account`, which is that of its request. Unread
    /// responses thereby delay further requests.
    pub(super) async fn respond(
        &self,
        account: &Account,
        number: u64,
        result: Result<Outcome, Error>,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let encoded = self
            .encode_response(account, number, result)
            .or_else(|error| self.encode_response(account, number, Err(error)));
        self.send(encoded, false, permit).await;
    }

    fn encode_response(
        &self,
        account: &Account,
        number: u64,
        result: Result<Outcome, Error>,
    ) -> Result<Bytes, Error> {
        let (result, position, memory) = match result {
            Ok(outcome) => (Ok(outcome.reply), outcome.position, outcome.memory),
            Err(error) => (Err(error), None, None),
        };
        let bytes = encode(&FromServer::Answer {
            number,
            result,
            position,
        })?;
        let length = bytes.len();
        if length > MAX_SERVER_MESSAGE {
            return Err(Error::Invalid(format!(
                "the response has {length} bytes; the limit is {MAX_SERVER_MESSAGE}: request less data at a time"
            )));
        }
        let length = length.max(MIN_MEMORY);
        let memory = match memory {
            // A peer's response is never dropped. One of an earlier release would send its write again.
            None if self.disconnect.is_none() => account.record(length),
            reserved => account.hold_response(length, reserved)?,
        };
        Ok(Arc::new(memory).attach(bytes, self.disconnect()))
    }

    /// Queues an ordered message, waiting while the queue is full. Returns whether the connection is still open.
    pub(super) async fn send_ordered(&self, message: FromServer, memory: Option<Reservation>) -> bool {
        let encoded = encode(&message).map(|bytes| match memory {
            Some(memory) => Arc::new(memory).attach(bytes, self.disconnect()),
            None => bytes.into(),
        });
        drop(message);
        self.send(encoded, true, None).await
    }

    async fn send(
        &self,
        encoded: Result<Bytes, Error>,
        is_ordered: bool,
        permit: Option<OwnedSemaphorePermit>,
    ) -> bool {
        let Ok(bytes) = encoded.inspect_err(|error| tracing::error!(%error, "Failed to encode a response"))
        else {
            return true;
        };
        let outgoing = Outgoing {
            bytes,
            is_ordered,
            _permit: permit,
        };
        self.sender.send(Box::new(outgoing)).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pliantdb_core::protocol::{Reply, decode};
    use pliantdb_core::{Body, Response};

    use super::*;
    use crate::limits::memory::MemoryBudget;

    #[tokio::test]
    async fn peer_gets_the_response_to_its_write_although_memory_is_exhausted() {
        let account = MemoryBudget::new(0, Duration::ZERO).requests(None, ());
        let _held = Vec::from_iter(std::iter::from_fn(|| account.hold_response(1 << 20, None).ok()));
        for is_peer in [true, false] {
            let (sender, mut queue) = mpsc::channel(1);
            let response = Response::Value(Some(Body::of(&"x".repeat(2 << 20)).unwrap()));
            let outcome = Ok(Reply::Response(response).into());
            Outbox::new(sender, is_peer)
                .respond(&account, 1, outcome, None)
                .await;
            let sent: FromServer = decode(&queue.recv().await.unwrap().bytes).unwrap();
            assert_eq!(matches!(sent, FromServer::Answer { result: Ok(_), .. }), is_peer);
        }
    }
}
