//! The client side of joining: requests a certificate with a join token.

use std::net::SocketAddr;
use std::time::Duration;

use quinn::{ClientConfig, Connection, Endpoint};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::protocol::{JoinRequest, JoinResponse, MAX_BYTES};
use super::token::JoinToken;
use crate::certificates::verifiers::PinnedCaVerifier;
use crate::certificates::{CertificateError, CertificateFiles, Credentials, Fingerprint, NodeKey};
use crate::connection::address;
use crate::connection::codes::CloseCode;
use crate::connection::tls;
use crate::streams::framing;

/// Timeout per address.
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);

/// An error obtaining a certificate.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token is invalid, or none of the contacted nodes can redeem it.
    #[error("the join token was refused: {0}")]
    Refused(String),
    /// At least one address did not respond. A retry may succeed.
    #[error("cannot obtain a certificate from any node: {0}")]
    Unreachable(String),
    /// A local key or certificate file is unusable.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// A socket could not be opened.
    #[error("cannot open a socket to request a certificate: {0}")]
    Socket(#[from] std::io::Error),
}

/// Exchanges a join token for a node certificate at one of `addresses` (`host:port`), and saves it. The key is saved
/// first, so that a retry after a crash requests a certificate for the same key.
///
/// The token's secret is sent only to a node whose certificate was issued by the token's CA.
///
/// # Errors
/// [`JoinError`]. Retry after [`JoinError::Unreachable`].
pub async fn obtain_certificate(
    addresses: &[String],
    token: &JoinToken,
    files: CertificateFiles,
) -> Result<Credentials, JoinError> {
    let paths = files.clone();
    let key = tokio::task::spawn_blocking(move || NodeKey::open_or_create(&paths.key)).await;
    let request = key.map_err(std::io::Error::other)??.signing_request()?;
    let tls = tls::joiner(PinnedCaVerifier(token.authority))?;
    let (mut not_here, mut failures) = (Vec::new(), Vec::new());
    for address in addresses {
        let result =
            tokio::time::timeout(JOIN_TIMEOUT, request_certificate(address, token, &request, &tls)).await;
        match result.unwrap_or_else(|_| Err("the request timed out".to_owned())) {
            Ok(JoinResponse::Issued {
                certificate,
                authority,
            }) => return save(certificate, authority, token, files).await,
            // A definite refusal: no other node would accept the request.
            Ok(JoinResponse::Refused(reason)) => {
                return Err(JoinError::Refused(format!("{address}: {reason}")));
            }
            Ok(JoinResponse::NotHere(reason)) => not_here.push(format!("{address}: {reason}")),
            Err(reason) => failures.push(format!("{address}: {reason}")),
        }
    }
    let is_refused = failures.is_empty() && !not_here.is_empty();
    not_here.append(&mut failures);
    let reasons = not_here.join("; ");
    Err(if is_refused {
        JoinError::Refused(reasons)
    } else {
        JoinError::Unreachable(reasons)
    })
}

async fn request_certificate(
    address: &str,
    token: &JoinToken,
    request: &[u8],
    tls: &ClientConfig,
) -> Result<JoinResponse, String> {
    let resolved = address::resolve(address).await?;
    let (endpoint, connection) = address::connect_any(resolved, |to| connect(to, tls.clone())).await?;
    let (mut send, mut receive) = connection.open_bi().await.map_err(|error| error.to_string())?;
    let join_request = JoinRequest {
        secret: token.secret,
        csr: request.to_vec(),
    };
    framing::write_one(&mut send, &join_request).await?;
    let response = framing::read_one(&mut receive, MAX_BYTES).await?;
    connection.close(CloseCode::Done.into(), b"");
    endpoint.wait_idle().await;
    Ok(response)
}

async fn connect(to: SocketAddr, tls: ClientConfig) -> Result<(Endpoint, Connection), String> {
    let endpoint = Endpoint::client(address::wildcard_for(to)).map_err(|error| error.to_string())?;
    let connecting = endpoint.connect_with(tls, to, tls::JOINER_SNI);
    let connection = connecting.map_err(|error| error.to_string())?.await;
    Ok((endpoint, connection.map_err(|error| error.to_string())?))
}

async fn save(
    certificate: String,
    authority: String,
    token: &JoinToken,
    files: CertificateFiles,
) -> Result<Credentials, JoinError> {
    let unusable = |reason: &str| {
        CertificateError::Generation(format!("the received certificate is unusable: {reason}"))
    };
    let ca_certificate = CertificateDer::from_pem_slice(authority.as_bytes());
    let ca_certificate = ca_certificate.map_err(|error| unusable(&error.to_string()))?;
    if Fingerprint::of(&ca_certificate) != token.authority {
        return Err(unusable("its CA does not match the join token").into());
    }
    let saved = tokio::task::spawn_blocking(move || {
        files.save(&certificate, &authority)?;
        Credentials::open(files)
    });
    Ok(saved.await.map_err(std::io::Error::other)??)
}
