//! The protocol between the child process and the test: one JSON report per line.

use std::io::Write;
use std::time::Duration;

use pliantdb_core::{
    Body, ChangeOutcome, CollectionName, DatabaseName, DocumentAction, DocumentChange, DocumentId, Expiry,
    KeyAction, KeyCondition, KeyName, NamespaceName, Number, Operation, Outcome, Precondition, Rejection,
    RequestId, Revision, SlotCount, WriteAction,
};
use serde::{Deserialize, Serialize};

/// The workload, which the parent generates and passes to the child.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) path: std::path::PathBuf,
    /// The master key file, if the directory is encrypted.
    pub(super) key: Option<std::path::PathBuf>,
    /// Seeds the writers' RNGs.
    pub(super) seed: u64,
    /// Unique per run, which makes the tokens in its writes unique.
    pub(super) number: u64,
    /// The number of threads that write their own documents. With 0, the storage is only opened and closed.
    pub(super) writers: usize,
    /// The number of threads that increment a shared counter.
    pub(super) counters: usize,
    /// Whether a thread writes documents with views.
    pub(super) views: bool,
    /// `None` for the default, which the benchmarks use. A small limit causes many flushes and compactions.
    pub(super) memory_limit: Option<u64>,
    /// Milliseconds after opening at which to close the storage, while the writers still run.
    pub(super) close_after: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Report {
    /// The storage is open.
    Opened,
    /// The thread is about to submit this attempt.
    Try(usize, Attempt),
    /// The response to the thread's oldest pending attempt.
    WriteResult(usize, WriteResult),
    /// A thread read this value from the shared document.
    Counted(u64),
    /// The storage is about to be closed.
    Closing,
    Closed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Attempt {
    /// Creates the thread's database with this number.
    Create(u64),
    /// Changes the thread's documents atomically.
    Transact(Vec<Change>),
    /// Writes this value to the shared counter document.
    Count(u64, Condition),
    /// Increments the shared key, once per request id.
    Increment(RequestId),
    /// Sets the thread's key with this number, or deletes it.
    Key(u8, Option<Value>),
    /// Removes the thread's expired keys.
    Expire,
}

/// A key's value: a token that identifies the write, and its TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Value {
    pub(super) token: u64,
    pub(super) lifetime: Lifetime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Lifetime {
    Forever,
    /// Longer than any test.
    Long,
    /// A TTL in milliseconds.
    Short(u64),
}

/// Keys per thread.
pub(super) const KEYS: u8 = 12;

/// A change to one of the thread's documents. Without `text`, it is a delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) id: u8,
    pub(super) text: Option<Text>,
    pub(super) condition: Condition,
}

/// Identifies a write, and lets the checker regenerate its body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Text {
    pub(super) token: String,
    pub(super) size: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Condition {
    Nothing,
    Absent,
    Exists,
    Revision(Revision),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum WriteResult {
    Done(Outcome),
    Rejected(Rejection),
    /// The storage was already closed.
    Closed,
}

impl WriteResult {
    /// The revision of the write, which all documents of a transaction share.
    pub(super) fn revision(&self) -> Option<Revision> {
        let Self::Done(Outcome::Transacted(outcomes)) = self else {
            return None;
        };
        let mut revisions = outcomes.iter().filter_map(|outcome| match outcome {
            ChangeOutcome::Written { revision, .. } => Some(*revision),
            _ => None,
        });
        let first = revisions.next()?;
        assert!(
            revisions.all(|revision| revision == first),
            "a transaction has one revision"
        );
        Some(first)
    }
}

impl Report {
    /// Sends the report atomically, even if the process is killed: pipe writes below `PIPE_BUF` are not split.
    pub(super) fn send(&self) {
        let mut line = serde_json::to_vec(self).unwrap();
        line.push(b'\n');
        assert!(line.len() < 4096, "the report exceeds PIPE_BUF");
        std::io::stderr().write_all(&line).unwrap();
    }
}

impl Attempt {
    pub(super) fn operation(&self, writer: usize) -> Operation {
        match self {
            Self::Create(number) => Operation::CreateDatabase {
                name: database_name(writer, *number),
                slots: SlotCount::default(),
            },
            Self::Transact(changes) => transact(changes.iter().map(|change| DocumentChange {
                collection: collection(writer),
                id: document(change.id),
                precondition: change.condition.precondition(),
                action: match &change.text {
                    Some(text) => put(text.body()),
                    None => DocumentAction::Delete,
                },
            })),
            Self::Count(to, condition) => transact(std::iter::once(DocumentChange {
                collection: shared(),
                id: counter(),
                precondition: condition.precondition(),
                action: put(Body::parse(to.to_string().into_bytes()).unwrap()),
            })),
            Self::Increment(id) => Operation::Once {
                database: DatabaseName::default_database(),
                id: *id,
                write: WriteAction::ChangeKey {
                    namespace: namespace(),
                    key: key(),
                    action: KeyAction::Increment { by: Number::from(1) },
                },
            },
            Self::Key(id, value) => Operation::ChangeKey {
                database: DatabaseName::default_database(),
                namespace: namespace_of(writer),
                key: key_of(*id),
                action: match value {
                    Some(value) => KeyAction::Set {
                        value: Body::of(value).unwrap(),
                        expiry: value.lifetime.expiry(),
                        condition: KeyCondition::Always,
                    },
                    None => KeyAction::Delete {
                        condition: KeyCondition::Always,
                    },
                },
            },
            Self::Expire => Operation::ExpireKeys {
                database: DatabaseName::default_database(),
                keys: (0..KEYS).map(|id| (namespace_of(writer), key_of(id))).collect(),
            },
        }
    }
}

fn transact(changes: impl Iterator<Item = DocumentChange>) -> Operation {
    Operation::Transact {
        database: DatabaseName::default_database(),
        changes: changes.collect(),
    }
}

fn put(body: Body) -> DocumentAction {
    let emitted = Vec::new();
    DocumentAction::Put { body, emitted }
}

impl Text {
    /// Parses the token and size from a body.
    pub(super) fn of(body: &Body) -> Option<Self> {
        let mut words = body.as_str().strip_prefix('"')?.split(' ');
        let (token, size) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
        Some(Self { token, size })
    }

    /// A pseudo-random body, so that any missing part is detected.
    pub(super) fn body(&self) -> Body {
        let mut text = format!("\"{} {} ", self.token, self.size);
        let mut state = self.token.bytes().fold(self.size as u64, |state, byte| {
            state.wrapping_mul(31).wrapping_add(u64::from(byte))
        });
        while text.len() < self.size {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            text.push_str(&format!("{:016x}", state ^ (state >> 29)));
        }
        text.push('"');
        Body::parse(text.into_bytes()).unwrap()
    }
}

impl Lifetime {
    fn expiry(self) -> Expiry {
        match self {
            Self::Forever => Expiry::Never,
            Self::Long => Expiry::After(Duration::from_secs(24 * 60 * 60)),
            Self::Short(millis) => Expiry::After(Duration::from_millis(millis)),
        }
    }
}

impl Condition {
    fn precondition(self) -> Precondition {
        match self {
            Self::Nothing => Precondition::None,
            Self::Absent => Precondition::Absent,
            Self::Exists => Precondition::Exists,
            Self::Revision(revision) => Precondition::Revision(revision),
        }
    }
}

pub(super) fn collection(writer: usize) -> CollectionName {
    format!("of-{writer}").parse().unwrap()
}

pub(super) fn database_name(writer: usize, number: u64) -> DatabaseName {
    format!("of-{writer}-{number}").parse().unwrap()
}

pub(super) fn document(id: u8) -> DocumentId {
    id.to_string().parse().unwrap()
}

pub(super) fn namespace_of(writer: usize) -> NamespaceName {
    format!("of-{writer}").parse().unwrap()
}

pub(super) fn key_of(id: u8) -> KeyName {
    id.to_string().parse().unwrap()
}

pub(super) fn shared() -> CollectionName {
    "shared".parse().unwrap()
}

pub(super) fn counter() -> DocumentId {
    "counter".parse().unwrap()
}

pub(super) fn namespace() -> NamespaceName {
    "shared".parse().unwrap()
}

pub(super) fn key() -> KeyName {
    "counter".parse().unwrap()
}
