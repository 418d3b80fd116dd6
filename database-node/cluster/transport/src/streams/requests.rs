//! Request/response RPC between nodes.
//!
//! Small requests share a `channel`. A large one has a stream of its own, so that it delays no other.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pliantdb_cluster::NodeId;
use pliantdb_core::protocol::{LENGTH, length_of, prefix};
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::connection::codes::CloseCode;
use crate::connection::remote::Remote;
use crate::shared::Shared;
use crate::streams::channel;
use crate::streams::channel::caller::Channels;
use crate::streams::channel::responder::Responder;
use crate::streams::framing::{self, StreamKind};
use crate::streams::pool::Pool;
use crate::streams::reader::CloseReason;
use crate::streams::response::{self, MAX_RESPONSE, NO_HANDLER, Outcome, SHUTTING_DOWN};

/// The maximum request size: the largest write (64 MiB) plus overhead.
pub const MAX_REQUEST: usize = 80 << 20;
/// How long an incoming request may wait for memory and take to arrive.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a request received no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request exceeds [`MAX_REQUEST`]. It was not executed.
    #[error("the request to another node is {length} bytes, but the limit is {MAX_REQUEST}")]
    TooLarge {
        /// The request size in bytes.
        length: usize,
    },
    /// The response exceeds [`MAX_RESPONSE`]. The request was executed.
    #[error("the response from node {node} is {length} bytes, but the limit between nodes is {MAX_RESPONSE}")]
    ResponseTooLarge {
        /// The target node.
        node: NodeId,
        /// The response size in bytes.
        length: usize,
    },
    /// The node has no known address. The request was not executed.
    #[error("node {0} has no known address")]
    UnknownNode(NodeId),
    /// There is no connection to the node. The request was not executed.
    #[error("node {node} cannot be reached: {reason}")]
    Unreachable {
        /// The target node.
        node: NodeId,
        /// The connection error.
        reason: String,
    },
    /// The deadline passed while waiting for a permit or a connection. The request was not executed.
    #[error("timed out before the request to node {0} could be sent")]
    NotSent(NodeId),
    /// The node refused the request without executing it.
    #[error("node {node} refused the request: {reason}")]
    Refused {
        /// The target node.
        node: NodeId,
        /// The node's reason.
        reason: String,
    },
    /// The deadline passed or the connection was lost after sending. The request may have been executed.
    #[error("node {node} did not respond: {reason}; the request may or may not have been executed")]
    Unknown {
        /// The target node.
        node: NodeId,
        /// Why no response arrived.
        reason: String,
    },
}

/// What carries a request.
enum Carrier {
    Channel(Arc<Channels>),
    Stream(SendStream, RecvStream),
}

/// Sends a request and waits for the response until the deadline. Dropping the future cancels the request on the peer.
pub(crate) async fn call(
    shared: &Shared,
    node: NodeId,
    request: Bytes,
    deadline: Duration,
    pool: Pool,
) -> Result<Bytes, RequestError> {
    let result = call_inner(shared, node, request, Instant::now() + deadline, pool).await;
    shared.counters.request_sent(result.is_ok());
    result
}

async fn call_inner(
    shared: &Shared,
    node: NodeId,
    request: Bytes,
    deadline: Instant,
    pool: Pool,
) -> Result<Bytes, RequestError> {
    let length = request.len();
    if length > MAX_REQUEST {
        return Err(RequestError::TooLarge { length });
    }
    let remote = shared.remote(node).ok_or(RequestError::UnknownNode(node))?;
    let opened = timeout_at(deadline, open(&remote, length, pool)).await;
    let opened = opened.map_err(|_| RequestError::NotSent(node))?;
    let (_permit, carrier) = opened.map_err(|reason| RequestError::Unreachable { node, reason })?;
    let exchanging = async {
        match carrier {
            Carrier::Channel(channels) => channels.call(pool, &request).await,
            Carrier::Stream(send, receive) => exchange(send, receive, request).await,
        }
    };
    let exchanged = timeout_at(deadline, exchanging).await;
    match exchanged.unwrap_or_else(|_| Err("the deadline was exceeded".to_owned())) {
        Ok(Outcome::Response(response)) => Ok(response),
        Ok(Outcome::Refused(reason)) => Err(RequestError::Refused { node, reason }),
        Ok(Outcome::TooLarge(length)) => Err(RequestError::ResponseTooLarge { node, length }),
        Err(reason) => Err(RequestError::Unknown { node, reason }),
    }
}

async fn open(remote: &Remote, length: usize, pool: Pool) -> Result<(SemaphorePermit<'_>, Carrier), String> {
    let is_small = length <= channel::MAX_REQUEST;
    // A channel knows when it has closed, so this needs no lock that the connection's driver holds.
    let mut channels = remote
        .link
        .borrow()
        .channels
        .clone()
        .filter(|channels| is_small && channels.is_open());
    if channels.is_none() {
        channels = connected(remote).await?.1.filter(|_| is_small);
    }
    let permit = remote.permits.of(pool, channels.is_some()).acquire().await;
    let permit = permit.map_err(|error| error.to_string())?;
    if let Some(channels) = channels {
        return Ok((permit, Carrier::Channel(channels)));
    }
    let (connection, _) = connected(remote).await?;
    let (send, receive) = connection.open_bi().await.map_err(|error| error.to_string())?;
    Ok((permit, Carrier::Stream(send, receive)))
}

/// Returns the connection to a node, waiting for one connection attempt if necessary.
async fn connected(remote: &Remote) -> Result<(Connection, Option<Arc<Channels>>), String> {
    let mut link = remote.link.subscribe();
    let failures = link.borrow().failures;
    loop {
        {
            let link = link.borrow_and_update();
            let open = link.connection.as_ref();
            if let Some(connection) = open.filter(|connection| connection.close_reason().is_none()) {
                return Ok((connection.clone(), link.channels.clone()));
            }
            if link.failures != failures {
                return Err(link.reason.clone());
            }
        }
        remote.connect_requested.notify_one();
        tokio::select! {
            changed = link.changed() => changed.map_err(|_| "this node is shutting down".to_owned())?,
            () = remote.stop.cancelled() => return Err("the node left the cluster, or this node is shutting down".to_owned()),
        }
    }
}

async fn exchange(mut send: SendStream, mut receive: RecvStream, request: Bytes) -> Result<Outcome, String> {
    let length = prefix(&request).map_err(|error| error.to_string())?;
    let head = Bytes::from([&[StreamKind::Request as u8], length.as_slice()].concat());
    // A peer that refuses the request stops reading, so read its reason even if the write failed.
    if send.write_all_chunks(&mut [head, request]).await.is_ok() {
        let _ = send.finish();
    }
    response::read(&mut receive).await
}

/// Serves a stream that another node has opened: a channel, or one request.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    connection: Connection,
    from: NodeId,
    (send, mut receive): (SendStream, RecvStream),
) -> Result<(), CloseReason> {
    let mut kind = [0];
    if receive.read_exact(&mut kind).await.is_err() {
        return Ok(());
    }
    let handlers = shared.handlers.clone();
    let task = match StreamKind::from_byte(kind[0]) {
        Some(kind @ StreamKind::ReadIndexChannel) => {
            return Responder::new(shared, connection, from, kind)
                .serve(send, receive)
                .await;
        }
        Some(kind @ StreamKind::Channel) => {
            handlers.spawn(Responder::new(shared, connection, from, kind).serve(send, receive))
        }
        Some(StreamKind::Request) => handlers.spawn(async move {
            serve_request(&shared, from, send, receive).await;
            Ok(())
        }),
        _ => return Err((CloseCode::Malformed, format!("unknown request kind {}", kind[0]))),
    };
    // A task that fails drops its streams, which the peer notices.
    AbortOnDropHandle::new(task).await.unwrap_or(Ok(()))
}

async fn serve_request(shared: &Shared, from: NodeId, send: SendStream, mut receive: RecvStream) {
    let (in_flight, cancelled) = (shared.track_request(), pin!(send.stopped()));
    let mut length = [0; LENGTH];
    if receive.read_exact(&mut length).await.is_err() {
        return;
    }
    let response = match (length_of(length, MAX_REQUEST), shared.request_handler()) {
        _ if in_flight.is_none() => Err(SHUTTING_DOWN.to_owned()),
        (Err(error), _) => Err(error.to_string()),
        (_, None) => Err(NO_HANDLER.to_owned()),
        (Ok(length), Some(handler)) => {
            let Some((_memory, request)) = read_request(shared, &mut receive, length).await else {
                return;
            };
            let response = tokio::select! {
                biased;
                _ = cancelled => return,
                response = handler(from, request.into()) => response,
            };
            shared.counters.request_served();
            Ok(response)
        }
    };
    drop(receive);
    response::write(send, response).await;
}

async fn read_request<'s>(
    shared: &'s Shared,
    receive: &mut RecvStream,
    length: usize,
) -> Option<(SemaphorePermit<'s>, Vec<u8>)> {
    // Reserve memory before reading the body. Waiting for it blocks only requests, not envelopes.
    let kib = if length > channel::MAX_REQUEST {
        (length >> 10) + 1
    } else {
        0
    };
    let kib = u32::try_from(kib.min(shared.options.max_request_memory >> 10)).unwrap_or(u32::MAX);
    let reading = async {
        let memory = shared.request_memory.acquire_many(kib).await.ok()?;
        let request = framing::read_exactly(receive, length).await.ok()?;
        Some((memory, request))
    };
    // By this timeout the sender has given up.
    tokio::time::timeout(READ_TIMEOUT, reading).await.ok()?
}
