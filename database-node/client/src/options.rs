//! Connection options.

use std::path::PathBuf;
use std::time::Duration;

use pliantdb_core::protocol::Credentials;

/// Options for connecting to a server.
#[derive(Debug, Clone)]
pub struct Options {
    /// Credentials to authenticate with; `None` connects anonymously.
    pub credentials: Option<Credentials>,
    /// How to verify the server's certificate. Ignored in browsers, which verify it themselves.
    pub trust: Trust,
    /// Timeout for establishing a connection.
    pub connect_timeout: Duration,
    /// Timeout for a request, including retries; `None` waits forever. The wait time of a long poll (a change feed) is
    /// added to it.
    pub answer_timeout: Option<Duration>,
    /// Whether the client discovers the other nodes of a cluster, to send writes to the leader and to fail over. If
    /// `false`, it uses only the given addresses. Turn it off when the client cannot reach the nodes at their
    /// advertised addresses.
    pub finds_nodes: bool,
}

impl Default for Options {
    /// Anonymous, system trust store, 10 s connect timeout, 30 s request timeout, node discovery on.
    fn default() -> Self {
        Self {
            credentials: None,
            trust: Trust::System,
            connect_timeout: Duration::from_secs(10),
            answer_timeout: Some(Duration::from_secs(30)),
            finds_nodes: true,
        }
    }
}

/// How the client verifies a server's certificate. Verification cannot be turned off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// The certificate must chain to a CA in the system trust store and match the host name.
    System,
    /// The certificate must chain to a CA in this PEM file and match the host name.
    Authorities(PathBuf),
    /// The certificate must have this SHA-256 digest: 64 hexadecimal digits, which the server prints at startup.
    Fingerprint(String),
}
