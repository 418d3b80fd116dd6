//! A raw QUIC peer that does not use this crate, so it can send anything.

use std::sync::Arc;
use std::time::SystemTime;

use pliantdb_cluster::wire::Peer;
use pliantdb_core::protocol::framed;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, RecvStream, SendStream, ServerConfig};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

use crate::testbed::{DAY, Testbed, any_port};

pub const NODE: &[u8] = b"pliantdb-node/1";
pub const JOIN: &[u8] = b"pliantdb-join/1";

/// A certificate and key for a raw peer.
pub struct TestCertificate {
    chain: Vec<CertificateDer<'static>>,
    key: Vec<u8>,
}

/// The properties of a test certificate.
pub struct CertificateSpec {
    pub uri: Option<&'static str>,
    pub has_client_auth: bool,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

impl Default for CertificateSpec {
    /// A valid node certificate.
    fn default() -> Self {
        Self {
            uri: Some("pliantdb://node"),
            has_client_auth: true,
            not_before: SystemTime::now() - DAY,
            not_after: SystemTime::now() + DAY,
        }
    }
}

impl CertificateSpec {
    pub fn expired() -> Self {
        Self {
            not_before: SystemTime::now() - 3 * DAY,
            not_after: SystemTime::now() - DAY,
            ..Self::default()
        }
    }

    pub fn not_yet_valid() -> Self {
        Self {
            not_before: SystemTime::now() + DAY,
            not_after: SystemTime::now() + 2 * DAY,
            ..Self::default()
        }
    }

    pub fn for_client() -> Self {
        Self {
            uri: Some("pliantdb://client"),
            ..Self::default()
        }
    }
}

impl Testbed {
    /// Issues a certificate from this testbed's CA.
    pub fn issue_custom(&self, spec: &CertificateSpec) -> TestCertificate {
        let folder = self.path().join("authority");
        let read = |name| std::fs::read_to_string(folder.join(name)).unwrap();
        let key = KeyPair::from_pem(&read("authority-key.pem")).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&read("authority.pem"), key).unwrap();
        let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let uri = spec.uri.map(|uri| SanType::URI(uri.try_into().unwrap()));
        parameters.subject_alt_names.extend(uri);
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if spec.has_client_auth {
            parameters
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        (parameters.not_before, parameters.not_after) = (spec.not_before.into(), spec.not_after.into());
        let key = KeyPair::generate().unwrap();
        let certificate = parameters.signed_by(&key, &issuer).unwrap();
        TestCertificate {
            chain: vec![certificate.der().clone()],
            key: key.serialize_der(),
        }
    }
}

impl TestCertificate {
    fn key(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.key.clone()).into()
    }

    /// Starts a server endpoint that presents this certificate.
    pub fn listen(&self) -> Endpoint {
        let config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap();
        let mut config = config
            .with_no_client_auth()
            .with_single_cert(self.chain.clone(), self.key())
            .unwrap();
        config.alpn_protocols = vec![NODE.to_vec(), JOIN.to_vec()];
        let config = QuicServerConfig::try_from(config).unwrap();
        Endpoint::server(ServerConfig::with_crypto(Arc::new(config)), any_port()).unwrap()
    }
}

/// Connects without verifying the server.
pub async fn connect(
    certificate: Option<&TestCertificate>,
    protocol: &[u8],
    to: std::net::SocketAddr,
) -> Result<RawConnection, ConnectionError> {
    let config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(NoVerifier));
    let mut config = match certificate {
        Some(certificate) => config
            .with_client_auth_cert(certificate.chain.clone(), certificate.key())
            .unwrap(),
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap()));
    let endpoint = Endpoint::client(any_port()).unwrap();
    let connection = endpoint.connect_with(config, to, "anybody").unwrap().await?;
    Ok(RawConnection {
        _endpoint: endpoint,
        connection,
    })
}

pub struct RawConnection {
    _endpoint: Endpoint,
    pub connection: Connection,
}

impl RawConnection {
    /// Sends a `Hello` and waits for the `Welcome`.
    pub async fn handshake(&self, cluster: u128, peer: Peer, process: u64) -> Option<Vec<u8>> {
        let hello = postcard::to_extend(&(cluster, peer, process), vec![1]).unwrap();
        let (_, mut receive) = self.send_first(&hello).await?;
        let welcome = receive.read_to_end(1 << 20).await.ok()?;
        (!welcome.is_empty()).then_some(welcome)
    }

    /// Sends `first` as the handshake message.
    pub async fn send_first(&self, first: &[u8]) -> Option<(SendStream, RecvStream)> {
        let (mut send, receive) = self.connection.open_bi().await.ok()?;
        let mut bytes = Vec::new();
        framed(first, &mut bytes).unwrap();
        send.write_all(&bytes).await.ok()?;
        send.finish().ok()?;
        Some((send, receive))
    }

    /// Waits for the connection to close, and returns the code and reason.
    pub async fn closed(&self) -> (u64, String) {
        match self.connection.closed().await {
            ConnectionError::ApplicationClosed(close) => (
                close.error_code.into_inner(),
                String::from_utf8_lossy(&close.reason).into_owned(),
            ),
            error => panic!("{error}"),
        }
    }
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

#[derive(Debug)]
struct NoVerifier;

impl ServerCertVerifier for NoVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
