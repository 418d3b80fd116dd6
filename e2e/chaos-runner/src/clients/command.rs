//! Protocol-independent commands and replies.

use std::sync::Arc;

use super::Shared;
use super::http::HttpClient;
use super::remote::RemoteClient;
use crate::history::{Kind, Protocol};

/// The database under test.
pub const DATABASE: &str = "default";
/// The collection of documents that are overwritten repeatedly.
pub const DOCUMENTS: &str = "documents";
/// The collection of documents that are written once.
pub const LEDGER: &str = "ledger";
/// The namespace of numbers.
pub const NUMBERS: &str = "numbers";

/// The precondition of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// No precondition.
    Always,
    /// The document must not exist.
    Absent,
    /// The document must be at this revision.
    At(String),
}

/// An operation to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Read a document.
    Get {
        id: String,
    },
    /// Write a document.
    Put {
        id: String,
        /// Its contents.
        value: i64,
        /// The precondition.
        condition: Condition,
    },
    /// Delete a document.
    Delete {
        id: String,
        /// The precondition.
        condition: Condition,
    },
    Read {
        key: String,
    },
    Set {
        key: String,
        value: i64,
    },
    Add {
        key: String,
        /// The increment.
        by: i64,
    },
    /// Insert ledger documents in one transaction.
    Append {
        /// Their ids.
        ids: Vec<String>,
        /// The contents of each.
        value: i64,
    },
}

impl Command {
    /// The command's type in the history.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Get { .. } => Kind::Get,
            Self::Put { .. } => Kind::Put,
            Self::Delete { .. } => Kind::Delete,
            Self::Read { .. } => Kind::Read,
            Self::Set { .. } => Kind::Set,
            Self::Add { .. } => Kind::Add,
            Self::Append { .. } => Kind::Append,
        }
    }
}

/// The definite result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The document's revision and contents, if it exists.
    Document(Option<(String, i64)>),
    /// The document's new revision.
    Written(String),
    /// The document was deleted.
    Deleted,
    /// The document to delete did not exist.
    Missing,
    /// The precondition failed. Holds the current revision, if the document exists.
    Conflict(Option<String>),
    /// The number if it exists, or the result of an increment.
    Number(Option<i64>),
    /// The number was set.
    Done,
}

/// Why a command has no reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandError {
    /// The command may have been applied.
    Unknown(String),
    /// The command was not applied.
    Failed(String),
}

/// A client for one protocol.
pub enum Client {
    Http(HttpClient),
    /// WebSocket or QUIC.
    Remote(RemoteClient),
}

impl Client {
    /// Creates a client that tries `node` first.
    #[must_use]
    pub fn new(shared: &Arc<Shared>, protocol: Protocol, node: usize) -> Self {
        match protocol {
            Protocol::Http => Self::Http(HttpClient::new(Arc::clone(shared), node)),
            Protocol::WebSocket | Protocol::Quic => {
                Self::Remote(RemoteClient::new(Arc::clone(shared), protocol, node))
            }
        }
    }

    /// The index of the current target node.
    #[must_use]
    pub fn node(&self) -> usize {
        match self {
            Self::Http(client) => client.node(),
            Self::Remote(client) => client.node(),
        }
    }

    /// Executes a command, with retries on other nodes where the protocol allows.
    ///
    /// # Errors
    /// If there is no reply within the operation timeout.
    pub async fn execute(&mut self, command: &Command) -> Result<Reply, CommandError> {
        match self {
            Self::Http(client) => client.execute(command).await,
            Self::Remote(client) => client.execute(command).await,
        }
    }
}
