//! The client-server wire protocol, which is the same over QUIC and WebSocket.
//!
//! The client opens with a [`Hello`], and the server responds with a [`Greeting`]. After that the client sends
//! [`FromClient`] and the server sends [`FromServer`] messages, in any order. The client numbers each
//! [`RequestEnvelope`], and all messages that result from it carry that number. Messages are [`encode`]d as
//! MessagePack. Framing depends on the transport:
//! - WebSocket: each message is one binary WebSocket message.
//! - QUIC: the client opens one bidirectional stream of length-prefixed messages, the [`Lane`]. A message of more than
//!   [`LANE_MESSAGE`] bytes uses its own unidirectional stream, so that it does not block small ones. It is
//!   length-prefixed there too, so that the receiver can reserve memory first. Messages to subscribers must stay in
//!   order, so they use the lane whatever their size.

mod accounts;
mod encoding;
mod lane;
mod routes;
mod secret;
mod shards;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    Consistency, DatabaseName, Error, Message, Position, Request, RequestId, Response, SchemaName, Schematic,
    TopicPattern, ViewDefinition,
};

pub use accounts::{AccountsReply, AccountsRequest, ApiKeyInfo, RoleInfo, UserInfo, WhoAmI};
pub use encoding::{Malformed, WireMessage, decode, encode};
pub use lane::{LANE_MESSAGE, LENGTH, Lane, TooLong, framed, length_of, prefix};
pub use routes::{ROUTE_API, RouteHint, RouteQuery};
pub use secret::Secret;
pub use shards::{SHARDS_API, ShardLeader, ShardLeaders};

/// The protocol version of this build.
pub const PROTOCOL_VERSION: u16 = 3;

/// The ALPN protocol ID of QUIC connections (RFC 7301).
pub const ALPN: &[u8] = b"pliantdb";

/// The subprotocol of WebSocket connections (RFC 6455).
pub const WEBSOCKET_PROTOCOL: &str = "pliantdb";

/// The path of WebSocket connections.
pub const WEBSOCKET_PATH: &str = "/v1/_websocket";

/// A built-in API that returns the collection names as a JSON array. Protocol version 3 has no request for this.
pub const COLLECTIONS_API: &str = "pliantdb.collections";

/// The maximum size of a client's first message, in bytes. It is small because the client is not authenticated yet.
pub const MAX_HELLO: usize = 16 << 10;

/// The maximum size of a server's message, in bytes.
pub const MAX_SERVER_MESSAGE: usize = 256 << 20;

/// A client's first message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest protocol version that the client supports.
    pub oldest: u16,
    /// The newest protocol version that the client supports.
    pub newest: u16,
    /// The client's credentials, or `None` for an anonymous client.
    pub credentials: Option<Credentials>,
    /// The client's program name, for logs.
    pub agent: String,
}

/// A client's credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credentials {
    /// A bearer token: a session token, an API key or a JWT.
    Token(Secret),
    /// A user's name and password.
    Password {
        /// The user's name.
        user: String,
        /// The password.
        password: Secret,
    },
}

/// The server's response to [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Greeting {
    /// The connection is accepted.
    Welcome(Welcome),
    /// The connection is refused, and then closed.
    Refused(Error),
}

/// The parameters of an accepted connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The negotiated protocol version: the newest that both sides support.
    pub version: u16,
    /// The server's time in milliseconds since the Unix epoch. The client bases its [`RequestId`]s on it.
    pub now_ms: u64,
    /// The maximum size of a client's message, in bytes.
    pub max_message: u64,
    /// The maximum number of requests in flight. At this limit the server stops reading until one completes.
    pub max_in_flight: u32,
    /// A session token for reconnecting, if the client sent a password.
    pub session: Option<Secret>,
    /// The server's program name, for logs.
    pub agent: String,
}

/// A message from a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all messages are requests, so boxing would only add cost"
)]
pub enum FromClient {
    /// A request.
    Ask(RequestEnvelope),
    /// Cancels the request, subscription or snapshot with this number. An unknown number is ignored, because it has
    /// already ended.
    Stop(u64),
}

/// A request with its number and options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestEnvelope {
    /// The request's number, unique within the connection.
    pub number: u64,
    /// How long the client waits for the response.
    pub deadline: Option<Duration>,
    /// For a write, the ID that makes retries idempotent.
    pub request_id: Option<RequestId>,
    /// The consistency level of a read.
    pub consistency: Consistency,
    /// The request.
    pub ask: ServerRequest,
}

/// A request to a server. Each variant names its [`Reply`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerRequest {
    /// Lists the names of all databases. Returns [`Reply::Databases`].
    Databases,
    /// Creates a database. Returns [`Reply::Database`].
    CreateDatabase {
        /// The database's name.
        name: DatabaseName,
        /// The database's schema, if any.
        schema: Option<SchemaOffer>,
    },
    /// Opens a database. Returns [`Reply::Database`].
    OpenDatabase {
        /// The database's name.
        name: DatabaseName,
        /// The schema to apply, or `None` to keep the current one.
        schema: Option<SchemaOffer>,
    },
    /// Deletes a database with everything in it. Returns [`Reply::Done`].
    DeleteDatabase {
        /// The database's name.
        name: DatabaseName,
    },
    /// Runs an operation on a database. Returns [`Reply::Response`].
    Request {
        /// The database.
        database: DatabaseHandle,
        /// The operation.
        request: Request,
    },
    /// Subscribes to topics. Returns [`Reply::Done`]. [`FromServer::Message`]s with the request's number follow until
    /// [`FromClient::Stop`], and the first may arrive before the reply.
    Subscribe {
        /// The database.
        database: DatabaseHandle,
        /// The topic patterns.
        patterns: Vec<TopicPattern>,
    },
    /// Takes a snapshot, identified by the request's number. Returns [`Reply::Done`]. The snapshot lasts until
    /// [`FromClient::Stop`].
    Snapshot {
        /// The database.
        database: DatabaseHandle,
    },
    /// Reads from a snapshot. Returns [`Reply::Response`].
    RequestAt {
        /// The snapshot's number.
        snapshot: u64,
        /// The read.
        request: Request,
    },
    /// Manages users, roles and API keys. Returns [`Reply::Accounts`] or [`Reply::Done`].
    Accounts(AccountsRequest),
    /// Backs up all databases while reads and writes continue. Returns [`Reply::Backup`].
    Backup {
        /// The destination: a directory on the server, or the URL of an object store. The server's settings must allow
        /// it.
        to: String,
    },
    /// Lists the cluster's nodes and a database's leader. Every node accepts every request, but the leader needs no
    /// forwarding. Returns [`Reply::Nodes`].
    Nodes {
        /// The database whose leader to report.
        database: Option<DatabaseName>,
    },
}

/// The nodes of a cluster. A standalone server reports none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes {
    /// The nodes, sorted by name.
    pub nodes: Vec<NodeAddress>,
    /// The name of the database's leader, if known.
    pub leader: Option<String>,
}

/// The client addresses of a cluster node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    /// The node's name.
    pub name: String,
    /// Its address for HTTP and WebSocket, as `http://host:port`.
    pub http: Option<String>,
    /// Its address for QUIC, as `host:port`.
    pub quic: Option<String>,
    /// The SHA-256 fingerprint of its self-signed certificate, in hexadecimal. `None` if a CA issued the certificate.
    pub fingerprint: Option<String>,
}

/// The result of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// The backup's ID.
    pub id: String,
    /// The number of files in the backup.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// The number of files that the destination did not have yet.
    pub sent_files: u64,
    /// The total size of those files.
    pub sent_bytes: u64,
}

/// Identifies a database.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DatabaseHandle {
    /// The database's name.
    pub name: DatabaseName,
    /// Distinguishes databases that have had the same name. `None` means the current one.
    pub number: Option<u32>,
}

impl From<DatabaseName> for DatabaseHandle {
    /// Refers to the current database with this name.
    fn from(name: DatabaseName) -> Self {
        Self { name, number: None }
    }
}

/// A client's description of a schema. It omits the views' code, which the server must have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaOffer {
    /// The schema's name.
    pub name: SchemaName,
    /// The definitions of its views.
    pub views: Vec<ViewDefinition>,
}

impl SchemaOffer {
    /// Describes a schema, or returns `None` for the empty schema `()`.
    #[must_use]
    pub fn of(schematic: &Schematic) -> Option<Self> {
        let views = schematic.views().map(|view| view.definition().clone());
        Some(Self {
            name: schematic.name()?.clone(),
            views: views.collect(),
        })
    }
}

/// A message from a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromServer {
    /// The response to a request.
    Answer {
        /// The request's number.
        number: u64,
        /// The result.
        result: Result<Reply, Error>,
        /// The log position of a replicated database. Pass it as [`Consistency::AtLeast`] to read at least this state.
        position: Option<Position>,
    },
    /// A message for a subscriber. [`Error::Lagged`] reports dropped messages, and a final [`Error::Closed`] reports
    /// that the database was closed.
    Message {
        /// The number of the subscribe request.
        number: u64,
        /// The message.
        message: Result<Message, Error>,
    },
    /// The server is shutting down. It completes the requests in flight and accepts no new ones.
    Leaving,
}

/// The result of a successful [`ServerRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The request succeeded and has no further result.
    Done,
    /// The names of all databases, in order.
    Databases(Vec<DatabaseName>),
    /// A database.
    Database(DatabaseHandle),
    /// The response to a database operation.
    Response(Response),
    /// Users, roles or API keys.
    Accounts(AccountsReply),
    /// A completed backup.
    Backup(BackupSummary),
    /// The nodes of the cluster.
    Nodes(Nodes),
}

impl Request {
    /// Whether it is safe to retry after an unknown outcome: it is a read, or a write that a [`RequestId`]
    /// deduplicates.
    #[must_use]
    pub fn can_be_repeated(&self) -> bool {
        !matches!(
            self,
            Self::Publish(_) | Self::Call { .. } | Self::DeleteMatching(_)
        )
    }

    /// Whether it takes a [`RequestId`].
    #[must_use]
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Transact(_) | Self::ChangeKey { .. })
    }
}
