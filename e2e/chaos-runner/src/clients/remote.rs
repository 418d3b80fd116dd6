//! A WebSocket or QUIC client. The Rust client reconnects and retries by itself. When it gives up, this wrapper moves
//! to the next node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_client::protocol::{Credentials, Secret};
use pliantdb_client::{
    AsyncClient, AsyncRemoteDatabase, Body, Change, ChangeAction, ChangeOutcome, Error, Expiry, KeyAction,
    KeyCondition, Number, Options, Precondition, Rejection, Request, Response, StorageConnection,
};
use serde_json::json;

use super::Shared;
use super::command::{Command, CommandError, Condition, DATABASE, DOCUMENTS, LEDGER, NUMBERS, Reply};
use crate::history::Protocol;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF: Duration = Duration::from_millis(50);

/// Connects to a node over `protocol` and opens the database.
///
/// # Errors
/// Any [`Error`].
pub async fn connect(shared: &Shared, protocol: Protocol, node: usize) -> Result<AsyncRemoteDatabase, Error> {
    let endpoint = shared
        .endpoint(node)
        .ok_or_else(|| Error::Invalid("no such node".to_owned()))?;
    let options = Options {
        credentials: Some(Credentials::Token(Secret::new(shared.token.clone()))),
        connect_timeout: CONNECT_TIMEOUT,
        answer_timeout: Some(shared.operation_timeout),
        // Disable node discovery, so that the history shows the responses of this node.
        finds_nodes: false,
        ..Options::default()
    };
    let address = match protocol {
        Protocol::Quic => endpoint.quic(),
        Protocol::Http | Protocol::WebSocket => endpoint.websocket(),
    };
    let client = AsyncClient::connect(&address, options).await?;
    client.database::<()>(DATABASE).await
}

/// A Rust client that rotates through the nodes.
pub struct RemoteClient {
    shared: Arc<Shared>,
    protocol: Protocol,
    node: usize,
    database: Option<AsyncRemoteDatabase>,
}

impl RemoteClient {
    /// Creates a client that tries `node` first.
    #[must_use]
    pub fn new(shared: Arc<Shared>, protocol: Protocol, node: usize) -> Self {
        Self {
            shared,
            protocol,
            node,
            database: None,
        }
    }

    /// The index of the current target node.
    #[must_use]
    pub fn node(&self) -> usize {
        self.node % self.shared.endpoints.len().max(1)
    }

    /// Returns the database handle, connecting if necessary.
    ///
    /// # Errors
    /// If the node is unreachable. The next call tries the next node.
    pub async fn database(&mut self) -> Result<AsyncRemoteDatabase, Error> {
        if let Some(database) = &self.database {
            return Ok(database.clone());
        }
        match connect(&self.shared, self.protocol, self.node).await {
            Ok(database) => Ok(self.database.insert(database).clone()),
            Err(error) => {
                self.node += 1;
                Err(error)
            }
        }
    }

    /// Disconnects and moves to the next node.
    pub fn next_node(&mut self) {
        self.database = None;
        self.node += 1;
    }

    /// Executes a command. Beyond the Rust client's own retries, definite failures are retried until the operation
    /// timeout.
    ///
    /// # Errors
    /// If the command gets no reply.
    pub async fn execute(&mut self, command: &Command) -> Result<Reply, CommandError> {
        let began = Instant::now();
        let request = request(command).map_err(|error| CommandError::Failed(error.to_string()))?;
        // The client has its own timeout. This outer one detects a hung client.
        let limit = self.shared.operation_timeout * 2 + Duration::from_secs(5);
        loop {
            let attempt = async {
                let database = self.database().await?;
                database.execute(request.clone()).await
            };
            let result = match tokio::time::timeout(limit, attempt).await {
                Ok(result) => classify(command, result),
                Err(_) => Err(CommandError::Unknown(format!("the client hung for {limit:?}"))),
            };
            let last_error = match result {
                Ok(reply) => return Ok(reply),
                Err(CommandError::Failed(reason)) => reason,
                Err(unknown) => {
                    self.next_node();
                    return Err(unknown);
                }
            };
            self.next_node();
            if began.elapsed() + BACKOFF >= self.shared.operation_timeout {
                return Err(CommandError::Failed(last_error));
            }
            tokio::time::sleep(BACKOFF).await;
        }
    }
}

fn request(command: &Command) -> Result<Request, Error> {
    let body = |value: i64| Body::of(&json!({ "value": value })).map_err(Error::invalid);
    let document = |action| {
        Ok::<_, Error>(Request::Transact(vec![Change {
            collection: DOCUMENTS.parse().map_err(Error::invalid)?,
            action,
        }]))
    };
    let number = |key: &str, action| {
        Ok::<_, Error>(Request::ChangeKey {
            namespace: NUMBERS.parse().map_err(Error::invalid)?,
            key: key.parse().map_err(Error::invalid)?,
            action,
        })
    };
    match command {
        Command::Get { id } => Ok(Request::Get {
            collection: DOCUMENTS.parse().map_err(Error::invalid)?,
            ids: vec![id.parse().map_err(Error::invalid)?],
        }),
        Command::Put { id, value, condition } => document(ChangeAction::Put {
            id: id.parse().map_err(Error::invalid)?,
            body: body(*value)?,
            precondition: precondition(condition)?,
        }),
        Command::Delete { id, condition } => document(ChangeAction::Delete {
            id: id.parse().map_err(Error::invalid)?,
            precondition: precondition(condition)?,
        }),
        Command::Read { key } => Ok(Request::GetKey {
            namespace: NUMBERS.parse().map_err(Error::invalid)?,
            key: key.parse().map_err(Error::invalid)?,
        }),
        Command::Set { key, value } => {
            let action = KeyAction::Set {
                value: Number::from(*value).to_json(),
                expiry: Expiry::Never,
                condition: KeyCondition::Always,
            };
            number(key, action)
        }
        Command::Add { key, by } => {
            let by = Number::from(*by);
            number(key, KeyAction::Increment { by })
        }
        Command::Append { ids, value } => {
            let changes = ids.iter().map(|id| {
                Ok::<_, Error>(Change {
                    collection: LEDGER.parse().map_err(Error::invalid)?,
                    action: ChangeAction::Insert {
                        id: Some(id.parse().map_err(Error::invalid)?),
                        body: body(*value)?,
                    },
                })
            });
            Ok(Request::Transact(changes.collect::<Result<_, _>>()?))
        }
    }
}

fn precondition(condition: &Condition) -> Result<Precondition, Error> {
    Ok(match condition {
        Condition::Always => Precondition::None,
        Condition::Absent => Precondition::Absent,
        Condition::At(revision) => Precondition::Revision(revision.parse().map_err(Error::invalid)?),
    })
}

/// Classifies a result as a reply, a definite failure or an unknown outcome.
fn classify(command: &Command, result: Result<Response, Error>) -> Result<Reply, CommandError> {
    let error = match result {
        Ok(response) => {
            let unexpected = || CommandError::Unknown(format!("unexpected response: {response:?}"));
            return parse_reply(&response).ok_or_else(unexpected);
        }
        Err(error) => error,
    };
    if let Error::Rejected(rejection) = &error {
        match rejection {
            Rejection::PreconditionFailed { current, .. } => {
                return Ok(Reply::Conflict(current.map(|revision| revision.to_string())));
            }
            Rejection::UnknownDocument { .. } if matches!(command, Command::Delete { .. }) => {
                return Ok(Reply::Missing);
            }
            _ => {}
        }
    }
    let may_be_applied = matches!(
        &error,
        Error::TimedOut
            | Error::Disconnected(_)
            | Error::UnknownOutcome(_)
            | Error::Storage(_)
            | Error::Corrupt(_)
            // This attempt changed nothing, but an earlier one may have.
            | Error::Rejected(Rejection::RequestExpired { .. })
    );
    if may_be_applied && command.kind().is_write() {
        Err(CommandError::Unknown(error.to_string()))
    } else {
        Err(CommandError::Failed(error.to_string()))
    }
}

fn parse_reply(response: &Response) -> Option<Reply> {
    let number = |body: &Body| match Number::from_json(body.as_str()) {
        Some(Number::Integer(number)) => Some(number),
        _ => None,
    };
    Some(match response {
        Response::Documents(documents) => match documents.first() {
            None => Reply::Document(None),
            Some(document) => {
                let contents: serde_json::Value = document.body.read().ok()?;
                Reply::Document(Some((
                    document.revision.to_string(),
                    contents.get("value")?.as_i64()?,
                )))
            }
        },
        Response::Transacted(outcomes) => match outcomes.first()? {
            ChangeOutcome::Written { revision, .. } => Reply::Written(revision.to_string()),
            ChangeOutcome::Deleted => Reply::Deleted,
            ChangeOutcome::Checked => return None,
        },
        Response::Value(None) => Reply::Number(None),
        Response::Value(Some(body)) => Reply::Number(Some(number(body)?)),
        Response::Key(outcome) => Reply::Number(outcome.current.as_ref().and_then(number)),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put() -> Command {
        Command::Put {
            id: "a".to_owned(),
            value: 7,
            condition: Condition::Always,
        }
    }

    #[test]
    fn distinguishes_unknown_from_failed_outcomes() {
        let classify_error = |command: &Command, error| classify(command, Err(error));
        let get = Command::Get { id: "a".to_owned() };
        assert!(matches!(
            classify_error(&put(), Error::TimedOut),
            Err(CommandError::Unknown(_))
        ));
        assert!(matches!(
            classify_error(&get, Error::TimedOut),
            Err(CommandError::Failed(_))
        ));
        for error in [Error::Busy, Error::Closed, Error::Unreachable("gone".to_owned())] {
            assert!(matches!(
                classify_error(&put(), error),
                Err(CommandError::Failed(_))
            ));
        }
    }

    #[test]
    fn every_command_converts_to_a_request() {
        let (id, key) = ("a".to_owned(), "a".to_owned());
        let ids = vec!["a".to_owned(), "b".to_owned()];
        for command in [
            put(),
            Command::Get { id: id.clone() },
            Command::Delete {
                id,
                condition: Condition::At("01a1fc69ce4f0000".to_owned()),
            },
            Command::Read { key: key.clone() },
            Command::Set {
                key: key.clone(),
                value: 1,
            },
            Command::Add { key, by: 1 },
            Command::Append { ids, value: 7 },
        ] {
            assert!(request(&command).is_ok(), "{command:?}");
        }
    }
}
