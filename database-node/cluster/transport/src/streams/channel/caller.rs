//! The side of a connection's channels that sends requests.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;

use pliantdb_core::sync::Mutex;
use quinn::{Connection, RecvStream, VarInt};
use tokio::sync::oneshot;

use super::{Frame, FrameQueue, FrameReader, HEADER, Kind, malformed};
use crate::connection::tls::REQUEST_STREAMS;
use crate::streams::framing::StreamKind;
use crate::streams::pool::Pool;
use crate::streams::reader::CloseReason;
use crate::streams::response::{self, Outcome, SHUTTING_DOWN};

/// Abandoned requests free their permits but stay queued, so a node that stops reading needs this limit.
const MAX_QUEUED_BYTES: usize = 64 << 20;
const CONNECTION_LOST: &str = "the connection was lost";

#[derive(Default)]
pub(crate) struct Channels {
    requests: Channel,
    read_indexes: Channel,
}

#[derive(Default)]
struct Channel {
    queue: FrameQueue,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    last_tag: u64,
    waiting: HashMap<u64, oneshot::Sender<Reply>>,
    /// Why the channel takes no more requests.
    closed_because: Option<&'static str>,
}

enum Reply {
    Small(Result<Outcome, String>),
    Large(RecvStream),
}

impl Channels {
    pub(crate) fn is_open(&self) -> bool {
        self.requests.calls.lock().closed_because.is_none()
    }

    /// Sends a request. After an error, it may have been executed. Dropping the future cancels it.
    pub(crate) async fn call(&self, pool: Pool, request: &[u8]) -> Result<Outcome, String> {
        let channel = match pool {
            Pool::ReadIndex => &self.read_indexes,
            _ => &self.requests,
        };
        let (sender, reply) = oneshot::channel();
        let _call = match channel.send(request, sender) {
            Ok(tag) => Call { channel, tag },
            Err(reason) => return Ok(Outcome::Refused(reason.to_owned())),
        };
        match reply.await.map_err(|_| CONNECTION_LOST)? {
            Reply::Small(outcome) => outcome,
            Reply::Large(mut stream) => response::read(&mut stream).await,
        }
    }

    /// Runs until the connection has closed, and all responses that it had received are delivered.
    pub(crate) async fn run(self: Arc<Self>, connection: Connection) {
        connection.set_max_concurrent_uni_streams(VarInt::from_u32(REQUEST_STREAMS));
        tokio::join!(
            self.requests.run(&connection, StreamKind::Channel),
            self.read_indexes.run(&connection, StreamKind::ReadIndexChannel),
            self.accept_large_responses(&connection),
        );
        for channel in [&self.requests, &self.read_indexes] {
            let mut calls = channel.calls.lock();
            calls.closed_because = Some(CONNECTION_LOST);
            calls.waiting.clear();
        }
    }

    async fn accept_large_responses(&self, connection: &Connection) {
        while let Ok(mut stream) = connection.accept_uni().await {
            let mut header = [0; HEADER];
            // It fails if the request was cancelled.
            if stream.read_exact(&mut header).await.is_ok() {
                let [kind, tag @ ..] = header;
                let channel = match StreamKind::from_byte(kind) {
                    Some(StreamKind::ReadIndexChannel) => &self.read_indexes,
                    _ => &self.requests,
                };
                channel.deliver(u64::from_be_bytes(tag), Reply::Large(stream));
            }
        }
    }
}

impl Channel {
    /// Returns the request's tag.
    fn send(&self, request: &[u8], reply: oneshot::Sender<Reply>) -> Result<u64, &'static str> {
        // The frame is queued under this lock, so that tags increase along the stream.
        let mut calls = self.calls.lock();
        if let Some(reason) = calls.closed_because {
            return Err(reason);
        }
        if self.queue.bytes() > MAX_QUEUED_BYTES {
            return Err("it is not reading its requests");
        }
        calls.last_tag += 1;
        let tag = calls.last_tag;
        calls.waiting.insert(tag, reply);
        self.queue.push(Kind::Request, tag, request);
        Ok(tag)
    }

    async fn run(&self, connection: &Connection, kind: StreamKind) {
        let Ok((mut send, receive)) = connection.open_bi().await else {
            return;
        };
        let writing = async {
            if send.write_all(&[kind as u8]).await.is_ok() {
                self.queue.write_to(&mut send, kind).await;
            }
            // Responses may still be unread.
            pending().await
        };
        let result = tokio::select! {
            result = self.read(FrameReader::new(receive)) => result,
            never = writing => never,
        };
        if let Err((code, reason)) = result
            && connection.close_reason().is_none()
        {
            connection.close(code.into(), reason.as_bytes());
        }
    }

    async fn read(&self, mut frames: FrameReader) -> Result<(), CloseReason> {
        while let Some(Frame { kind, tag, payload }) = frames.next().await? {
            let outcome = match kind {
                Kind::Response => Ok(Outcome::Response(payload)),
                Kind::Refusal => Ok(Outcome::Refused(String::from_utf8_lossy(&payload).into_owned())),
                Kind::Failure => Err("its handler failed".to_owned()),
                Kind::Closing => {
                    self.refuse_after(tag);
                    continue;
                }
                Kind::Request | Kind::Cancel => {
                    return Err(malformed("a channel's responder sent a request"));
                }
            };
            self.deliver(tag, Reply::Small(outcome));
        }
        match self.calls.lock().closed_because {
            Some(_) => Ok(()),
            // This closes the connection if it is still open, so that the waiting calls fail.
            None => Err(malformed("a channel ended unexpectedly")),
        }
    }

    fn deliver(&self, tag: u64, reply: Reply) {
        let waiting = self.calls.lock().waiting.remove(&tag);
        if let Some(caller) = waiting {
            // Fails only if the call was cancelled.
            let _ = caller.send(reply);
        }
    }

    fn refuse_after(&self, last_tag: u64) {
        let mut calls = self.calls.lock();
        calls.closed_because = Some(SHUTTING_DOWN);
        for (_, caller) in calls.waiting.extract_if(|tag, _| *tag > last_tag) {
            let _ = caller.send(Reply::Small(Ok(Outcome::Refused(SHUTTING_DOWN.to_owned()))));
        }
    }
}

/// Dropping this cancels the request, unless its response has arrived.
struct Call<'c> {
    channel: &'c Channel,
    tag: u64,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.channel.calls.lock().waiting.remove(&self.tag).is_some() {
            self.channel.queue.push(Kind::Cancel, self.tag, &[]);
        }
    }
}
