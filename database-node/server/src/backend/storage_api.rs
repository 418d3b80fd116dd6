//! What a stateless server or worker asks of a storage node. Releases exchange these types, so add variants only at the end.
//!
//! They travel as a call of the client protocol, over a WebSocket to the node's admin listener.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pliantdb_cluster::meta::Layout;
use pliantdb_cluster::routing::Access;
use pliantdb_core::access::{Accounts, AccountsChange};
use pliantdb_core::protocol::{BackupSummary, DatabaseHandle};
use pliantdb_core::{Body, DatabaseName, Error, Request};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::backend::queue::{QueueRequest, QueueResponse};
use crate::execution::work::{RequestOptions, Served, Work};
use crate::security::login_sessions::SharedSession;
use crate::security::secrets::TokenHash;

#[derive(Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "it is encoded at once")]
pub(crate) enum StorageRequest {
    /// Waits briefly for accounts with another hash.
    Heartbeat {
        accounts: Option<TokenHash>,
        since_last: Duration,
    },
    Execute(DatabaseHandle, Work, RequestOptions),
    Queue(QueueRequest),
    Names,
    Find(DatabaseName),
    ShardCount(DatabaseHandle),
    Create(DatabaseName, Layout),
    Delete(DatabaseName),
    ChangeAccounts(AccountsChange),
    BackUp(String),
    FindSession(TokenHash),
    StoreSession(TokenHash, SharedSession),
    EndSession(TokenHash),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StorageResponse {
    Heartbeat(Heartbeat),
    Done,
    Served(Served),
    Queue(QueueResponse),
    Names(Vec<DatabaseName>),
    Handle(DatabaseHandle),
    Count(usize),
    Backup(BackupSummary),
    Session(Option<SharedSession>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// With their hash, if they have changed.
    pub(crate) accounts: Option<(TokenHash, Accounts)>,
    pub(crate) ended_sessions: Vec<TokenHash>,
    pub(crate) apply_version: u16,
    pub(crate) now_ms: u64,
    /// Whether the node is out of contact with the meta leader, so that another node may serve better.
    pub(crate) is_isolated: bool,
}

impl StorageRequest {
    /// Whether it is a small request that can wait for an event.
    pub(crate) fn is_long_poll(&self) -> bool {
        matches!(
            self,
            Self::Heartbeat { .. }
                | Self::Execute(_, Work::Request(Request::Changes { .. }), _)
                | Self::Queue(QueueRequest::Get { .. } | QueueRequest::Poll(_))
        )
    }

    pub(super) fn access(&self) -> Access {
        match self {
            Self::Execute(_, work, options) => work.access(options.id),
            Self::Names | Self::Find(_) | Self::ShardCount(_) | Self::FindSession(_) => Access::Read,
            Self::Create(..) | Self::Delete(_) | Self::ChangeAccounts(_) | Self::BackUp(_) => {
                Access::NonIdempotent
            }
            _ => Access::Idempotent,
        }
    }
}

/// A call's body is JSON, so the binary encoding becomes a string.
pub(crate) fn encode(value: &impl Serialize) -> Result<Body, Error> {
    let mut text = String::from('"');
    STANDARD.encode_string(postcard::to_stdvec(value).map_err(Error::invalid)?, &mut text);
    text.push('"');
    Ok(Body::from_checked(text))
}

pub(crate) fn decode<T: DeserializeOwned>(body: &Body) -> Result<T, Error> {
    let bytes = STANDARD.decode(body.as_str().trim_matches('"')).ok();
    let value = bytes.and_then(|bytes| postcard::from_bytes(&bytes).ok());
    value.ok_or_else(|| {
        Error::Unavailable(
            "the server and the storage node run incompatible versions; finish the upgrade".to_owned(),
        )
    })
}
