//! What the servers of a cluster say to each other.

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

use crate::access::SharedSession;
use crate::patch::Patch;

/// The version of what is asked and answered.
const VERSION: u8 = 1;

/// What one asks another. New kinds are added at the end: the position is the encoding.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Question {
    /// To do something that this one cannot. Whoever asks has been allowed to. [`Told::Done`].
    Do(Errand),
    /// How far a group has come, by its leader: whoever has applied that has everything that anybody was told of before.
    /// [`Told::Mark`].
    Mark {
        /// The group.
        group: GroupId,
    },
    /// To hand a message to those who subscribe to it there. [`Told::Count`].
    Publish {
        /// The group of the database in which it was published.
        group: GroupId,
        /// The message.
        message: Message,
    },
    /// How far the meta group's log goes there, applied or not. [`Told::Applied`].
    Written,
    /// To wait until so much of it is. [`Told::Applied`].
    Apply {
        /// How much.
        index: u64,
    },
    /// To have an operation carried out that was made on another node. [`Told::Proposed`].
    Propose {
        /// The group.
        group: GroupId,
        /// The operation.
        operation: Operation,
    },
    /// For the session that is known by that, if it goes on there. [`Told::Session`].
    Session {
        /// By what it is known.
        hash: [u8; 32],
    },
    /// To keep a session that has begun elsewhere. [`Told::Count`].
    KeepSession {
        /// By what it is known.
        hash: [u8; 32],
        /// The session.
        session: SharedSession,
    },
    /// To end a session. [`Told::Count`].
    EndSession {
        /// By what it is known.
        hash: [u8; 32],
    },
    /// To read from a snapshot that is held there. [`Told::Done`].
    ReadSnapshot {
        /// Which.
        number: u64,
        /// What.
        request: Request,
    },
    /// To let go of it. [`Told::Count`].
    EndSnapshot {
        /// Which.
        number: u64,
    },
    /// To hold it for as long as it may live, for whoever asked for it has heard of it. [`Told::Count`].
    HoldSnapshot {
        /// Which.
        number: u64,
    },
    /// To tell those who subscribe there that so many messages could not be handed to that node. [`Told::Count`].
    Lose {
        /// The group of the database in which they were published.
        group: GroupId,
        /// How many.
        messages: u64,
    },
    /// The same as [`Question::Mark`], which a majority confirms. [`Told::Mark`].
    ConfirmedMark {
        /// The group.
        group: GroupId,
    },
    /// Opens an up-to-date snapshot of the node's replica for a backup. [`Told::BackupSnapshot`].
    OpenBackupSnapshot {
        /// The database's group.
        group: GroupId,
    },
    /// Reads a chunk of that snapshot. [`Told::BackupChunk`].
    ReadBackupChunk {
        /// The snapshot.
        number: u64,
        /// The cursor of the previous chunk; empty for the first.
        after: Vec<u8>,
    },
    /// Releases that snapshot. [`Told::Count`].
    CloseBackupSnapshot {
        /// The snapshot.
        number: u64,
    },
}

impl Question {
    /// With which others it has to share.
    pub(super) fn pace(&self) -> Pace {
        match self {
            Self::Do(errand) if errand.work.waits_for_changes() => Pace::Waiting,
            Self::Do(_)
            | Self::Propose { .. }
            | Self::Publish { .. }
            | Self::ReadSnapshot { .. }
            | Self::OpenBackupSnapshot { .. }
            | Self::ReadBackupChunk { .. }
            | Self::Apply { .. } => Pace::Busy,
            _ => Pace::Urgent,
        }
    }

    /// Whether it may be asked again when nobody knows what came of it.
    pub(super) fn can_be_repeated(&self) -> bool {
        match self {
            Self::Do(errand) => errand.work.can_be_repeated(errand.id),
            Self::Propose { .. } | Self::Publish { .. } | Self::Lose { .. } => false,
            _ => true,
        }
    }
}

/// How long a question takes. Those of one kind wait for each other, and not for the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// It is small, and soon answered.
    Urgent,
    /// It may be large, or take a while.
    Busy,
    /// It waits until something has happened.
    Waiting,
}

/// Something to do by another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Errand {
    /// The group of the database.
    pub(super) group: GroupId,
    /// What.
    pub(super) work: Work,
    /// By what a write is known.
    pub(super) id: Option<RequestId>,
    /// How fresh what is read has to be.
    pub(super) consistency: Consistency,
}

/// What is done by one node of the group.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are requests")]
pub(super) enum Work {
    /// A request.
    Request(Request),
    /// To give the database a schema.
    Define(SchemaOffer),
    /// To say which schema it has.
    Schema,
    /// To take a snapshot, and hold it for whoever asks.
    Snapshot,
    /// To list the collections that hold documents.
    Collections,
    /// To patch a document.
    Patch(Patch),
}

impl Work {
    /// Whether only the node that leads can do it.
    pub(super) fn is_led(&self) -> bool {
        match self {
            Self::Request(request) => {
                request.is_write() || matches!(request, Request::DeleteMatching(_) | Request::Call { .. })
            }
            Self::Define(_) | Self::Patch(_) => true,
            Self::Schema | Self::Snapshot | Self::Collections => false,
        }
    }

    /// Whether the proposal itself tells that this node leads.
    pub(super) fn is_one_write(&self) -> bool {
        matches!(self, Self::Request(request) if request.is_write()) || matches!(self, Self::Patch(_))
    }

    /// Whether it goes on until something has changed.
    pub(super) fn waits_for_changes(&self) -> bool {
        matches!(self, Self::Request(Request::Changes { wait, .. }) if !wait.is_zero())
    }

    /// The same, of which a feed waits for changes no longer than that.
    pub(super) fn waiting_at_most(mut self, most: Duration) -> Self {
        if let Self::Request(Request::Changes { wait, .. }) = &mut self {
            *wait = most.min(*wait);
        }
        self
    }

    /// Whether it may be done again when nobody knows whether it was done.
    pub(super) fn can_be_repeated(&self, id: Option<RequestId>) -> bool {
        match self {
            Self::Request(request) if request.is_write() => id.is_some(),
            Self::Request(request) => request.can_be_repeated(),
            Self::Patch(_) => id.is_some(),
            Self::Define(_) | Self::Schema | Self::Snapshot | Self::Collections => true,
        }
    }
}

/// What came of some work.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are responses")]
pub(super) enum Product {
    Response(Response),
    Defined,
    Schema(Option<SchemaOffer>),
    /// Which node holds it, and under which number.
    Snapshot(NodeId, u64),
    Collections(Vec<CollectionName>),
}

/// What is answered. New kinds are added at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are products")]
pub(super) enum Told {
    Done(Result<Product, Error>, Option<Position>),
    Mark(LogPosition),
    Count(u64),
    Applied(u64),
    /// Another leads, as far as is known. It was not done.
    Elsewhere(Option<NodeId>),
    /// Not now, and why. It was not done.
    Later(String),
    /// Nobody knows whether it was done.
    Unknown(String),
    Proposed(Result<Outcome, Rejection>),
    Session(Option<SharedSession>),
    /// The session was ended: whoever still has it has not heard of that.
    SessionEnded,
    /// The number of the opened snapshot.
    BackupSnapshot(u64),
    BackupChunk(ChunkData),
}

/// That an answer is too large for the way between nodes.
pub(super) fn answer_too_large(length: usize) -> Error {
    Error::AnswerTooLarge {
        length: length as u64,
        limit: MAX_RESPONSE as u64,
    }
}

/// As bytes, with the version before.
pub(super) fn encode(value: &impl Serialize) -> Result<Bytes, Error> {
    postcard::to_stdvec(&(VERSION, value))
        .map(Bytes::from)
        .map_err(Error::invalid)
}

/// From bytes that another node has sent.
///
/// # Errors
/// What is wrong with them.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => postcard::from_bytes(rest).map_err(|error| error.to_string()),
        Some((version, _)) => Err(format!("it has version {version}, and this node knows {VERSION}")),
        None => Err("it is empty".to_owned()),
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
        let began = serde_json::json!({"secs": 90, "nanos": 5});
        let idle = serde_json::json!({"secs": 1, "nanos": 0});
        let session = serde_json::json!({"user": "ada", "password": "hash", "age": began, "idle": idle});
        serde_json::from_value(session).unwrap()
    }

    /// One of each kind, in their order.
    fn questions() -> Vec<Question> {
        let group = GroupId::new(7);
        let hash = [3; 32];
        let errand = |work| Errand {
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
            Question::Do(errand(Work::Request(request()))),
            Question::Mark { group },
            Question::Publish { group, message },
            Question::Written,
            Question::Apply { index: 300 },
            Question::Propose {
                group,
                operation: Operation::DeleteDatabase {
                    name: DatabaseName::default_database(),
                },
            },
            Question::Session { hash },
            Question::KeepSession {
                hash,
                session: session(),
            },
            Question::EndSession { hash },
            Question::ReadSnapshot {
                number: 300,
                request: request(),
            },
            Question::EndSnapshot { number: 300 },
            Question::HoldSnapshot { number: 300 },
            Question::Do(errand(Work::Define(offer()))),
            Question::Do(errand(Work::Schema)),
            Question::Do(errand(Work::Snapshot)),
            Question::Lose { group, messages: 300 },
            Question::ConfirmedMark { group },
            Question::OpenBackupSnapshot { group },
            Question::ReadBackupChunk {
                number: 300,
                after: vec![1, 2],
            },
            Question::CloseBackupSnapshot { number: 300 },
            Question::Do(errand(Work::Collections)),
            Question::Do(errand(Work::Patch(Patch {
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

    fn answers() -> Vec<Told> {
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
            Told::Done(Ok(Product::Response(Response::Count(1))), Some(position)),
            Told::Mark(mark),
            Told::Count(1),
            Told::Applied(300),
            Told::Elsewhere(Some(node)),
            Told::Later("later".to_owned()),
            Told::Unknown("unknown".to_owned()),
            Told::Proposed(Err(rejection)),
            Told::Session(Some(session())),
            Told::SessionEnded,
            Told::Done(Ok(Product::Defined), None),
            Told::Done(Ok(Product::Schema(Some(offer()))), None),
            Told::Done(Ok(Product::Snapshot(node, 300)), None),
            Told::Done(Err(Error::Busy), None),
            Told::BackupSnapshot(300),
            Told::BackupChunk(ChunkData {
                bytes: vec![3, 4, 5],
                next: Some(vec![1, 2]),
            }),
            Told::Done(Ok(Product::Collections(vec!["users".parse().unwrap()])), None),
        ]
    }

    /// Nodes of two versions make one cluster while it is upgraded.
    #[test]
    fn questions_and_answers_have_the_bytes_that_they_always_had() {
        let questions = questions()
            .into_iter()
            .map(|question| encode(&question).unwrap().into());
        expect_file!["recorded/questions.txt"].assert_eq(&lines(questions));
        let answers = answers().into_iter().map(|told| encode(&told).unwrap().into());
        expect_file!["recorded/answers.txt"].assert_eq(&lines(answers));
    }

    #[test]
    fn every_request_comes_as_it_was_sent() {
        let mut requests = 0;
        for (ask, _) in examples::table() {
            let ServerRequest::Request { request, .. } = ask else {
                continue;
            };
            let errand = Errand {
                group: GroupId::new(7),
                work: Work::Request(request.clone()),
                id: None,
                consistency: Consistency::default(),
            };
            let read: Question = decode(&encode(&Question::Do(errand)).unwrap()).unwrap();
            assert!(
                matches!(read, Question::Do(Errand { work: Work::Request(read), .. }) if read == request)
            );
            requests += 1;
        }
        assert!(requests > 15);
        assert!(
            decode::<Question>(&[]).is_err()
                && decode::<Question>(&[9, 1]).unwrap_err().contains("version 9")
        );
    }
}
