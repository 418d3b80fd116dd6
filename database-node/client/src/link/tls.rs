//! TLS configuration and server certificate verification.

use std::sync::Arc;

use aws_lc_rs::digest;
use pliantdb_core::Error;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs as provider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::address::Address;
use crate::options::{Options, Trust};

/// Fails with [`Error::Invalid`] if the CA certificates cannot be read or the fingerprint is malformed.
pub(super) fn config(address: &Address, options: &Options, alpn: &[u8]) -> Result<ClientConfig, Error> {
    let provider = Arc::new(provider::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(Error::invalid)?;
    let fingerprint = match (&address.fingerprint, &options.trust) {
        (Some(fingerprint), _) | (None, Trust::Fingerprint(fingerprint)) => Some(fingerprint),
        (None, Trust::System | Trust::Authorities(_)) => None,
    };
    let mut config = match fingerprint {
        Some(fingerprint) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PinnedVerifier {
                fingerprint: parse_fingerprint(fingerprint)?,
                provider,
            }))
            .with_no_client_auth(),
        None => builder
            .with_root_certificates(authorities(&options.trust)?)
            .with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(config)
}

fn authorities(trust: &Trust) -> Result<RootCertStore, Error> {
    let mut store = RootCertStore::empty();
    let Trust::Authorities(path) = trust else {
        let found = rustls_native_certs::load_native_certs();
        store.add_parsable_certificates(found.certs);
        return if store.is_empty() {
            Err(Error::Invalid(
                "the system trust store has no CA certificates; use Trust::Authorities or Trust::Fingerprint"
                    .to_owned(),
            ))
        } else {
            Ok(store)
        };
    };
    let invalid = |reason: String| {
        Error::Invalid(format!(
            "cannot load CA certificates from {}: {reason}",
            path.display()
        ))
    };
    let found = CertificateDer::pem_file_iter(path).map_err(|error| invalid(error.to_string()))?;
    for certificate in found {
        let certificate = certificate.map_err(|error| invalid(error.to_string()))?;
        store
            .add(certificate)
            .map_err(|error| invalid(error.to_string()))?;
    }
    if store.is_empty() {
        Err(invalid("the file contains no PEM certificate".to_owned()))
    } else {
        Ok(store)
    }
}

fn parse_fingerprint(fingerprint: &str) -> Result<[u8; 32], Error> {
    let digits: Vec<_> = fingerprint
        .chars()
        .filter(|c| *c != ':')
        .map(|c| c.to_digit(16))
        .collect();
    let bytes = digits.chunks_exact(2).map(|pair| match pair {
        [Some(high), Some(low)] => u8::try_from(high * 16 + low).ok(),
        _ => None,
    });
    let bytes: Option<Vec<u8>> = bytes.collect();
    // `chunks_exact` ignores a trailing odd digit.
    let bytes = bytes.filter(|_| digits.len().is_multiple_of(2));
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| {
        Error::Invalid(format!(
            "invalid fingerprint {:?}: expected the 64 hexadecimal digits that the server prints at startup",
            pliantdb_core::shorten(fingerprint)
        ))
    })
}

/// Accepts only the certificate with this fingerprint. The handshake signature is still verified.
#[derive(Debug)]
struct PinnedVerifier {
    fingerprint: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if digest::digest(&digest::SHA256, end_entity).as_ref() == self.fingerprint {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(rustls::Error::General(
                "the server's certificate does not match the pinned fingerprint".to_owned(),
            ))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
