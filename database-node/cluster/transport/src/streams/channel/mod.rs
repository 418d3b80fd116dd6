//! Channels: long-lived streams that carry many small requests at once.
//!
//! Each request has a tag, and gets its response as soon as that is ready. A side sends all frames that its ready tasks have
//! queued in one write, so the cost per request falls as the load rises. A large response would delay the others, so it comes on a
//! stream of its own.
//!
//! A connection has two channels: one for read indexes, and one for all other requests.

pub(crate) mod caller;
pub(crate) mod responder;

use std::mem;

use bytes::Bytes;
use pliantdb_core::protocol::{LENGTH, Lane};
use pliantdb_core::sync::Mutex;
use quinn::{RecvStream, SendStream};
use tokio::sync::Notify;

use crate::connection::codes::CloseCode;
use crate::runtime::yield_to_ready_tasks;
use crate::streams::framing::StreamKind;
use crate::streams::reader::CloseReason;

/// The largest request in a channel. The pools' limits bound the total, so these bypass the memory limit.
pub(crate) const MAX_REQUEST: usize = 16 << 10;
/// The largest response in a channel.
const MAX_RESPONSE: usize = 64 << 10;
/// The kind and the tag.
const HEADER: usize = 1 + size_of::<u64>();

/// The first byte of a frame. The tag and the payload follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Request = 0,
    /// The caller no longer waits.
    Cancel = 1,
    Response = 2,
    /// The request was not executed. The payload says why.
    Refusal = 3,
    /// The handler ended without a response.
    Failure = 4,
    /// The node is shutting down, and executes no request with a later tag.
    Closing = 5,
}

struct Frame {
    kind: Kind,
    tag: u64,
    payload: Bytes,
}

impl Frame {
    fn decode(bytes: &[u8]) -> Option<Self> {
        use Kind::{Cancel, Closing, Failure, Refusal, Request, Response};
        let (kind, rest) = bytes.split_first()?;
        let (tag, payload) = rest.split_first_chunk()?;
        let mut kinds = [Request, Cancel, Response, Refusal, Failure, Closing].into_iter();
        Some(Self {
            kind: kinds.find(|known| *known as u8 == *kind)?,
            tag: u64::from_be_bytes(*tag),
            payload: Bytes::copy_from_slice(payload),
        })
    }
}

fn malformed(reason: impl ToString) -> CloseReason {
    (CloseCode::Malformed, reason.to_string())
}

struct FrameReader {
    stream: RecvStream,
    received: Lane,
}

impl FrameReader {
    fn new(stream: RecvStream) -> Self {
        let received = Lane::new(HEADER + MAX_RESPONSE);
        Self { stream, received }
    }

    /// Returns `None` when the stream or its connection has ended. It is cancel safe.
    async fn next(&mut self) -> Result<Option<Frame>, CloseReason> {
        loop {
            if let Some(bytes) = self.received.message().map_err(malformed)? {
                let frame = Frame::decode(bytes).ok_or_else(|| malformed("a channel's frame is invalid"));
                return frame.map(Some);
            }
            match self.stream.read_chunk(MAX_RESPONSE, true).await {
                Ok(Some(chunk)) => self.received.push(&chunk.bytes),
                _ => return Ok(None),
            }
        }
    }
}

/// The frames that wait for the next write.
#[derive(Default)]
struct FrameQueue {
    /// The encoded frames, and whether they are the last.
    state: Mutex<(Vec<u8>, bool)>,
    has_changed: Notify,
}

impl FrameQueue {
    fn push(&self, kind: Kind, tag: u64, payload: &[u8]) {
        let length: [u8; LENGTH] = ((HEADER + payload.len()) as u32).to_be_bytes();
        let (bytes, _) = &mut *self.state.lock();
        if bytes.is_empty() {
            bytes.reserve(LENGTH + HEADER + payload.len());
            self.has_changed.notify_one();
        }
        for part in [&length, &[kind as u8][..], &tag.to_be_bytes(), payload] {
            bytes.extend_from_slice(part);
        }
    }

    fn bytes(&self) -> usize {
        self.state.lock().0.len()
    }

    fn close(&self) {
        self.state.lock().1 = true;
        self.has_changed.notify_one();
    }

    /// Writes frames until the queue is closed and empty, or the stream fails.
    async fn write_to(&self, stream: &mut SendStream, kind: StreamKind) {
        if kind == StreamKind::ReadIndexChannel {
            // The same as control messages. Other requests yield to log replication.
            let _ = stream.set_priority(2);
        }
        loop {
            self.has_changed.notified().await;
            yield_to_ready_tasks().await;
            let (bytes, is_closed) = mem::take(&mut *self.state.lock());
            if stream.write_chunk(bytes.into()).await.is_err() || is_closed {
                let _ = stream.finish();
                return;
            }
        }
    }
}
