//! The side of a channel that serves requests.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use pliantdb_cluster::NodeId;
use quinn::{Connection, RecvStream, SendStream};
use tokio::task::JoinSet;

use super::{Frame, FrameQueue, FrameReader, Kind, MAX_RESPONSE, malformed};
use crate::shared::Shared;
use crate::streams::framing::StreamKind;
use crate::streams::reader::CloseReason;
use crate::streams::response::{self, NO_HANDLER};

pub(crate) struct Responder {
    shared: Arc<Shared>,
    connection: Connection,
    from: NodeId,
    kind: StreamKind,
    queue: FrameQueue,
}

impl Responder {
    pub(crate) fn new(
        shared: Arc<Shared>,
        connection: Connection,
        from: NodeId,
        kind: StreamKind,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared,
            connection,
            from,
            kind,
            queue: FrameQueue::default(),
        })
    }

    /// Serves requests until the connection closes, or until the node drains and the peer has received all responses.
    pub(crate) async fn serve(
        self: Arc<Self>,
        mut send: SendStream,
        receive: RecvStream,
    ) -> Result<(), CloseReason> {
        let _in_flight = self.shared.track_request();
        let handling = async {
            let result = self.handle_frames(FrameReader::new(receive)).await;
            self.queue.close();
            result
        };
        let (result, ()) = tokio::join!(handling, self.queue.write_to(&mut send, self.kind));
        result?;
        let _ = send.stopped().await;
        Ok(())
    }

    async fn handle_frames(self: &Arc<Self>, mut frames: FrameReader) -> Result<(), CloseReason> {
        let (mut tasks, mut running, mut tags) = (JoinSet::new(), HashMap::new(), HashMap::new());
        // A token of its own, because every poll of a token takes its lock.
        let mut draining = pin!(self.shared.draining.child_token().cancelled_owned());
        let (mut is_closing, mut last_tag) = (false, 0);
        while !(is_closing && tasks.is_empty()) {
            tokio::select! {
                biased;
                () = &mut draining, if !is_closing => {
                    is_closing = true;
                    self.queue.push(Kind::Closing, last_tag, &[]);
                }
                Some(ended) = tasks.join_next_with_id() => {
                    let tag = tags.remove(&ended.as_ref().map_or_else(|error| error.id(), |(id, ())| *id));
                    if let Some(tag) = tag.filter(|tag| running.remove(tag).is_some() && ended.is_err()) {
                        self.queue.push(Kind::Failure, tag, &[]);
                    }
                }
                frame = frames.next() => match frame? {
                    Some(Frame { kind: Kind::Request, .. }) if is_closing => {}
                    Some(Frame { kind: Kind::Request, tag, payload }) => {
                        let task = tasks.spawn(Arc::clone(self).respond(tag, payload));
                        tags.insert(task.id(), tag);
                        running.insert(tag, task);
                        last_tag = tag;
                    }
                    Some(Frame { kind: Kind::Cancel, tag, .. }) => {
                        if let Some(task) = running.remove(&tag) {
                            task.abort();
                        }
                    }
                    Some(_) => return Err(malformed("a channel's caller sent a response")),
                    None => break,
                },
            }
        }
        Ok(())
    }

    async fn respond(self: Arc<Self>, tag: u64, request: Bytes) {
        let Some(handler) = self.shared.request_handler() else {
            return self.queue.push(Kind::Refusal, tag, NO_HANDLER.as_bytes());
        };
        let response = handler(self.from, request).await;
        self.shared.counters.request_served();
        if response.len() <= MAX_RESPONSE {
            self.queue.push(Kind::Response, tag, &response);
        } else if let Ok(mut stream) = self.connection.open_uni().await {
            let header = [&[self.kind as u8], tag.to_be_bytes().as_slice()].concat();
            // Fails only if the connection has closed.
            let _ = stream.write_all(&header).await;
            response::write(stream, Ok(response)).await;
        }
    }
}
