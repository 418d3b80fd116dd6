//! The trusted CAs, and the checks that a node certificate must pass.

use std::fmt;
use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError as Fault, RootCertStore};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::fingerprint::Fingerprint;

/// The URI subject alternative name that marks a node certificate, as opposed to a client certificate from the same CA.
pub const NODE_URI: &str = "pliantdb://node";

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// The side of a connection that presents a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Client,
    Server,
}

/// Why a certificate was rejected, and how to fix it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Rejection(pub(super) String);

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Same as `Display`, because rustls formats the cause of an error with `Debug`.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Rejection {}

impl From<Rejection> for rustls::Error {
    fn from(refused: Rejection) -> Self {
        let other = rustls::OtherError(Arc::new(refused));
        Self::InvalidCertificate(Fault::Other(other))
    }
}

/// The trusted CAs.
#[derive(Debug)]
pub(crate) struct Trust {
    roots: Arc<RootCertStore>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    fingerprints: String,
}

impl Trust {
    pub(crate) fn new(authorities: &[CertificateDer<'_>]) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots
                .add(authority.clone().into_owned())
                .map_err(|error| error.to_string())?;
        }
        let roots = Arc::new(roots);
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms;
        let client_verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider);
        let fingerprints: Vec<_> = authorities
            .iter()
            .map(|authority| Fingerprint::of(authority).to_string())
            .collect();
        Ok(Self {
            roots,
            client_verifier: client_verifier.build().map_err(|error| error.to_string())?,
            algorithms,
            fingerprints: fingerprints.join(" or "),
        })
    }

    /// Verifies that the certificate belongs to a node of this cluster and is valid at `now`.
    pub(crate) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        let chain = match role {
            Role::Client => self
                .client_verifier
                .verify_client_cert(certificate, intermediates, now)
                .map(drop),
            Role::Server => ParsedCertificate::try_from(certificate).and_then(|parsed| {
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )
            }),
        };
        chain.map_err(|error| self.describe(certificate, &error))?;
        if has_node_uri(certificate) {
            return Ok(());
        }
        Err(Rejection(format!(
            "not a node certificate: it lacks the subject alternative name {NODE_URI}; client certificates \
             cannot be used for nodes"
        )))
    }

    fn describe(&self, certificate: &CertificateDer<'_>, error: &rustls::Error) -> Rejection {
        let validity = X509Certificate::from_der(certificate).map(|(_, parsed)| parsed.validity().clone());
        let validity = validity.ok();
        let format_time =
            |at: Option<x509_parser::time::ASN1Time>| at.map(|at| at.to_string()).unwrap_or_default();
        let rustls::Error::InvalidCertificate(fault) = error else {
            return Rejection(error.to_string());
        };
        Rejection(match fault {
            Fault::Expired | Fault::ExpiredContext { .. } => format!(
                "the certificate expired at {}; renew it, or check this node's clock",
                format_time(validity.map(|validity| validity.not_after))
            ),
            Fault::NotValidYet | Fault::NotValidYetContext { .. } => format!(
                "the certificate is not valid before {}; check the clocks of its issuer and of this node",
                format_time(validity.map(|validity| validity.not_before))
            ),
            Fault::UnknownIssuer | Fault::BadSignature => format!(
                "the certificate was not issued by this cluster's CA (SHA-256 {}); give the node a \
                 certificate from that CA",
                self.fingerprints
            ),
            Fault::InvalidPurpose | Fault::InvalidPurposeContext { .. } => {
                "the certificate has the wrong extended key usage; a node certificate needs both serverAuth \
                 and clientAuth"
                    .to_owned()
            }
            other => format!("the certificate cannot be used: {other}"),
        })
    }
}

fn has_node_uri(certificate: &[u8]) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return false;
    };
    let Ok(Some(names)) = parsed.subject_alternative_name() else {
        return false;
    };
    let mut names = names.value.general_names.iter();
    names.any(|name| matches!(name, GeneralName::URI(uri) if *uri == NODE_URI))
}
