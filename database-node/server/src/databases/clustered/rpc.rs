//! The messages that the servers of a cluster exchange.

use std::time::Duration;

use bytes::Bytes;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::wire::ChunkData;
use pliantdb_cluster_transport::MAX_RESPONSE;
use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::{
    CollectionName, Consistency, Error, GroupId, Message, Operation, Outcome, Position, Rejection, Request,
    RequestId, Response,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::login_sessions::SharedSession;
use crate::patch::Patch;

/// The format version that precedes every message.
const VERSION: u8 = 1;

/// A request from one server to another. Add variants only at the end, because they are encoded by index.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum PeerRequest {
    /// Executes a forwarded request that the sender has already authorized. [`PeerResponse::Done`].
    Forward(ForwardedRequest),
    /// Gets a group's read index from its leader. It covers every acknowledged write. [`PeerResponse::ReadIndex`].
    ReadIndex { group: GroupId },
    /// Delivers a message to the node's subscribers. [`PeerResponse::Count`].
    Publish { group: GroupId, message: Message },
    /// Gets the last index of the node's meta log, whether applied or not. [`PeerResponse::Applied`].
    LastMetaIndex,
    /// Waits until the node has applied the meta log up to `index`. [`PeerResponse::Applied`].
    Apply { index: u64 },
    /// Proposes an operation that was prepared on the sender. [`PeerResponse::Proposed`].
    Propose { group: GroupId, operation: Operation },
    /// Looks up a live session by its token hash. [`PeerResponse::Session`].
    Session { hash: [u8; 32] },
    /// Stores a session that was created on the sender. [`PeerResponse::Count`].
    StoreSession { hash: [u8; 32], session: SharedSession },
    /// Ends a session. [`PeerResponse::Count`].
    EndSession { hash: [u8; 32] },
    /// Reads from a snapshot that the node holds. [`PeerResponse::Done`].
    ReadSnapshot { number: u64, request: Request },
    /// Releases that snapshot. [`PeerResponse::Count`].
    ReleaseSnapshot { number: u64 },
    /// Confirms that the sender received the snapshot's number, so that it is held for its full lifetime.
    /// [`PeerResponse::Count`].
    HoldSnapshot { number: u64 },
    /// Notifies the node's subscribers that they missed this many messages. [`PeerResponse::Count`].
    MessagesLost { group: GroupId, messages: u64 },
    /// Like [`PeerRequest::ReadIndex`], confirmed by a majority. [`PeerResponse::ReadIndex`].
    QuorumReadIndex { group: GroupId },
    /// Opens an up-to-date snapshot of the node's replica for a backup. [`PeerResponse::BackupSnapshot`].
    OpenBackupSnapshot { group: GroupId },
    /// Reads a chunk of that snapshot. [`PeerResponse::BackupChunk`].
    ReadBackupChunk {
        number: u64,
        /// The cursor of the previous chunk; empty for the first.
        after: Vec<u8>,
    },
    /// Releases that snapshot. [`PeerResponse::Count`].
    CloseBackupSnapshot { number: u64 },
}

impl PeerRequest {
    pub(super) fn class(&self) -> RequestClass {
        match self {
            Self::Forward(forwarded) if forwarded.work.waits_for_changes() => RequestClass::LongPoll,
            Self::Forward(_)
            | Self::Propose { .. }
            | Self::Publish { .. }
            | Self::ReadSnapshot { .. }
            | Self::OpenBackupSnapshot { .. }
            | Self::ReadBackupChunk { .. }
            | Self::Apply { .. } => RequestClass::Bulk,
            _ => RequestClass::Control,
        }
    }

    /// Whether it is safe to retry after an unknown outcome.
    pub(super) fn is_idempotent(&self) -> bool {
        match self {
            Self::Forward(forwarded) => forwarded.work.is_idempotent(forwarded.id),
            Self::Propose { .. } | Self::Publish { .. } | Self::MessagesLost { .. } => false,
            _ => true,
        }
    }
}

/// Each class has its own concurrency limit, so that slow requests do not block fast ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestClass {
    /// Small and fast.
    Control,
    /// Possibly large or slow.
    Bulk,
    /// Waits for an event.
    LongPoll,
}

/// Work that is forwarded to another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ForwardedRequest {
    pub(super) group: GroupId,
    pub(super) work: Work,
    /// Deduplicates a retried write.
    pub(super) id: Option<RequestId>,
    pub(super) consistency: Consistency,
}

/// Work that a replica of the database executes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are requests")]
pub(super) enum Work {
    Request(Request),
    /// Sets the database's schema.
    Define(SchemaOffer),
    /// Gets the database's schema.
    Schema,
    /// Takes a snapshot and holds it for the sender.
    Snapshot,
    /// Lists the collections that hold documents.
    Collections,
    Patch(Patch),
}

impl Work {
    pub(super) fn requires_leader(&self) -> bool {
        match self {
            Self::Request(request) => {
                request.is_write() || matches!(request, Request::DeleteMatching(_) | Request::Call { .. })
            }
            Self::Define(_) | Self::Patch(_) => true,
            Self::Schema | Self::Snapshot | Self::Collections => false,
        }
    }

    /// Whether the work is a single proposal, whose success already proves leadership.
    pub(super) fn is_single_write(&self) -> bool {
        matches!(self, Self::Request(request) if request.is_write()) || matches!(self, Self::Patch(_))
    }

    /// Whether this is a long poll of the change feed.
    pub(super) fn waits_for_changes(&self) -> bool {
        matches!(self, Self::Request(Request::Changes { wait, .. }) if !wait.is_zero())
    }

    /// Caps the wait of a long poll.
    pub(super) fn with_max_wait(mut self, max_wait: Duration) -> Self {
        if let Self::Request(Request::Changes { wait, .. }) = &mut self {
            *wait = max_wait.min(*wait);
        }
        self
    }

    /// Whether it is safe to retry after an unknown outcome.
    pub(super) fn is_idempotent(&self, id: Option<RequestId>) -> bool {
        match self {
            Self::Request(request) if request.is_write() => id.is_some(),
            Self::Request(request) => request.can_be_repeated(),
            Self::Patch(_) => id.is_some(),
            Self::Define(_) | Self::Schema | Self::Snapshot | Self::Collections => true,
        }
    }
}

/// The result of [`Work`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are responses")]
pub(super) enum WorkOutput {
    Response(Response),
    Defined,
    Schema(Option<SchemaOffer>),
    /// The node that holds the snapshot, and its number there.
    Snapshot(NodeId, u64),
    Collections(Vec<CollectionName>),
}

/// The response to a [`PeerRequest`]. Add variants only at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are work outputs")]
pub(super) enum PeerResponse {
    Done(Result<WorkOutput, Error>, Option<Position>),
    ReadIndex(LogPosition),
    Count(u64),
    Applied(u64),
    /// Not executed. Carries the leader, if known.
    NotLeader(Option<NodeId>),
    /// Not executed, for this reason. A retry may succeed.
    Retryable(String),
    /// The request may or may not have been executed.
    UnknownOutcome(String),
    Proposed(Result<Outcome, Rejection>),
    Session(Option<SharedSession>),
    /// The session was logged out. Any node that still has it missed the logout.
    SessionEnded,
    /// The number of the opened snapshot.
    BackupSnapshot(u64),
    BackupChunk(ChunkData),
}

/// The error for a response that exceeds the transport's size limit.
pub(super) fn response_too_large(length: usize) -> Error {
    Error::AnswerTooLarge {
        length: length as u64,
        limit: MAX_RESPONSE as u64,
    }
}

/// Serializes a message, prefixed with the version.
pub(super) fn encode(value: &impl Serialize) -> Result<Bytes, Error> {
    postcard::to_stdvec(&(VERSION, value))
        .map(Bytes::from)
        .map_err(Error::invalid)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => postcard::from_bytes(rest).map_err(|error| error.to_string()),
        Some((version, _)) => Err(format!(
            "the message has version {version}, but this node supports version {VERSION}"
        )),
        None => Err("the message is empty".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;
    use pliantdb_core::DatabaseName;
    use pliantdb_core::access::examples;
    use pliantdb_core::protocol::ServerRequest;
    use pliantdb_fuzzing::lines;

    use super::*;

    fn request() -> Request {
        Request::GetKey {
            namespace: "carts".parse().unwrap(),
            key: "k".parse().unwrap(),
        }
    }

    fn session() -> SharedSession {
        let age = serde_json::json!({"secs": 90, "nanos": 5});
        let idle = serde_json::json!({"secs": 1, "nanos": 0});
        let session = serde_json::json!({"user": "ada", "password": "hash", "age": age, "idle": idle});
        serde_json::from_value(session).unwrap()
    }

    /// One of each variant, in order.
    fn peer_requests() -> Vec<PeerRequest> {
        let group = GroupId::new(7);
        let hash = [3; 32];
        let forwarded = |work| ForwardedRequest {
            group,
            work,
            id: Some(RequestId::new(1 << 40, 1 << 70)),
            consistency: Consistency::default(),
        };
        let message = Message {
            topic: "news".parse().unwrap(),
            payload: pliantdb_core::Body::parse(b"[1]".to_vec()).unwrap(),
        };
        vec![
            PeerRequest::Forward(forwarded(Work::Request(request()))),
            PeerRequest::ReadIndex { group },
            PeerRequest::Publish { group, message },
            PeerRequest::LastMetaIndex,
            PeerRequest::Apply { index: 300 },
            PeerRequest::Propose {
                group,
                operation: Operation::DeleteDatabase {
                    name: DatabaseName::default_database(),
                },
            },
            PeerRequest::Session { hash },
            PeerRequest::StoreSession {
                hash,
                session: session(),
            },
            PeerRequest::EndSession { hash },
            PeerRequest::ReadSnapshot {
                number: 300,
                request: request(),
            },
            PeerRequest::ReleaseSnapshot { number: 300 },
            PeerRequest::HoldSnapshot { number: 300 },
            PeerRequest::Forward(forwarded(Work::Define(offer()))),
            PeerRequest::Forward(forwarded(Work::Schema)),
            PeerRequest::Forward(forwarded(Work::Snapshot)),
            PeerRequest::MessagesLost { group, messages: 300 },
            PeerRequest::QuorumReadIndex { group },
            PeerRequest::OpenBackupSnapshot { group },
            PeerRequest::ReadBackupChunk {
                number: 300,
                after: vec![1, 2],
            },
            PeerRequest::CloseBackupSnapshot { number: 300 },
            PeerRequest::Forward(forwarded(Work::Collections)),
            PeerRequest::Forward(forwarded(Work::Patch(Patch {
                collection: "users".parse().unwrap(),
                id: "ada".parse().unwrap(),
                body: pliantdb_core::Body::parse(b"{}".to_vec()).unwrap(),
                precondition: pliantdb_core::Precondition::Exists,
                max_size: 300,
            }))),
        ]
    }

    fn offer() -> SchemaOffer {
        SchemaOffer {
            name: "shop".parse().unwrap(),
            views: Vec::new(),
        }
    }

    fn peer_responses() -> Vec<PeerResponse> {
        let node = NodeId::new(2);
        let position = Position {
            group: GroupId::new(7),
            incarnation: [1, 0, 0, 0],
            term: 4,
            index: 300,
        };
        let rejection = Rejection::UnknownDatabase {
            database: DatabaseName::default_database(),
        };
        let mark = LogPosition {
            incarnation: pliantdb_cluster::Incarnation::FIRST,
            term: 4,
            index: 300,
        };
        vec![
            PeerResponse::Done(Ok(WorkOutput::Response(Response::Count(1))), Some(position)),
            PeerResponse::ReadIndex(mark),
            PeerResponse::Count(1),
            PeerResponse::Applied(300),
            PeerResponse::NotLeader(Some(node)),
            PeerResponse::Retryable("later".to_owned()),
            PeerResponse::UnknownOutcome("unknown".to_owned()),
            PeerResponse::Proposed(Err(rejection)),
            PeerResponse::Session(Some(session())),
            PeerResponse::SessionEnded,
            PeerResponse::Done(Ok(WorkOutput::Defined), None),
            PeerResponse::Done(Ok(WorkOutput::Schema(Some(offer()))), None),
            PeerResponse::Done(Ok(WorkOutput::Snapshot(node, 300)), None),
            PeerResponse::Done(Err(Error::Busy), None),
            PeerResponse::BackupSnapshot(300),
            PeerResponse::BackupChunk(ChunkData {
                bytes: vec![3, 4, 5],
                next: Some(vec![1, 2]),
            }),
            PeerResponse::Done(Ok(WorkOutput::Collections(vec!["users".parse().unwrap()])), None),
        ]
    }

    /// A cluster runs two versions during a rolling upgrade.
    #[test]
    fn encoding_is_stable() {
        let peer_requests = peer_requests()
            .into_iter()
            .map(|request| encode(&request).unwrap().into());
        expect_file!["recorded/requests.txt"].assert_eq(&lines(peer_requests));
        let peer_responses = peer_responses()
            .into_iter()
            .map(|response| encode(&response).unwrap().into());
        expect_file!["recorded/responses.txt"].assert_eq(&lines(peer_responses));
    }

    #[test]
    fn every_request_round_trips() {
        let mut requests = 0;
        for (command, _) in examples::table() {
            let ServerRequest::Request { request, .. } = command else {
                continue;
            };
            let forwarded = ForwardedRequest {
                group: GroupId::new(7),
                work: Work::Request(request.clone()),
                id: None,
                consistency: Consistency::default(),
            };
            let read: PeerRequest = decode(&encode(&PeerRequest::Forward(forwarded)).unwrap()).unwrap();
            assert!(
                matches!(read, PeerRequest::Forward(ForwardedRequest { work: Work::Request(read), .. }) if read == request)
            );
            requests += 1;
        }
        assert!(requests > 15);
        assert!(
            decode::<PeerRequest>(&[]).is_err()
                && decode::<PeerRequest>(&[9, 1]).unwrap_err().contains("version 9")
        );
    }
}
