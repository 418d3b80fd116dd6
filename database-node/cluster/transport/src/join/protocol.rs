//! The join protocol, `pliantdb-join/1`: one request and one response on a single stream.

use serde::{Deserialize, Serialize};

/// The maximum size of either message.
pub(super) const MAX_BYTES: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
pub(super) struct JoinRequest {
    /// The token's secret.
    pub(super) secret: [u8; 32],
    /// The certificate signing request (PKCS #10, DER).
    #[serde(with = "serde_bytes")]
    pub(super) csr: Vec<u8>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum JoinResponse {
    /// The node and CA certificates, in PEM.
    Issued { certificate: String, authority: String },
    /// A refusal that applies to every node.
    Refused(String),
    /// This node cannot serve the request, but another may.
    NotHere(String),
}
