//! TLS and QUIC configuration.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::certificates::trust::provider;
use crate::certificates::verifiers::{NodeVerifier, PinnedCaVerifier};
use crate::certificates::{CertificateError, Credentials};

/// The protocol between members.
pub(crate) const NODE_ALPN: &[u8] = b"pliantdb-node/1";
/// The protocol for a node that has no certificate yet.
pub(crate) const JOIN_ALPN: &[u8] = b"pliantdb-join/1";

/// The SNI name that a member sends. SNI names are not verified.
pub(crate) const MEMBER_SNI: &str = "pliantdb-node";
/// The SNI name that a joining node sends. It distinguishes that node from a member even if the handshake fails.
pub(crate) const JOINER_SNI: &str = "pliantdb-joiner";

pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the dialer sends keep-alives.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// The round-trip time assumed before the first measurement. Initial packets are retransmitted after about three times
/// this.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// Bidirectional streams per connection: all large requests, the two channels and the handshake. QUIC returns the credit of closed streams only
/// in batches of an eighth, and a request must not wait for that.
pub(crate) const REQUEST_STREAMS: u32 = (crate::streams::pool::STREAMS + 3) * 5 / 4;
/// Envelope streams per connection, one per traffic class.
pub(crate) const ENVELOPE_STREAMS: u32 = 3;
/// The flow control window per stream, in bytes. It limits a move to this much per round trip.
const STREAM_WINDOW: u32 = 4 << 20;
/// The flow control window per connection. It covers all streams, so a stalled stream never blocks another.
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * (REQUEST_STREAMS + ENVELOPE_STREAMS + 1);

/// The largest UDP payload that path MTU discovery tries. Quinn passes ten datagrams to the kernel at once, which refuses more than
/// 65,507 bytes.
pub(crate) const MAX_DATAGRAM: u16 = 6500;

fn transport() -> TransportConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(MAX_DATAGRAM);
    let mut transport = TransportConfig::default();
    transport
        // Allow only the handshake stream until the peer is identified.
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        .datagram_receive_buffer_size(None)
        .mtu_discovery_config(Some(discovery))
        .initial_rtt(INITIAL_RTT)
        .max_idle_timeout(IdleTimeout::try_from(IDLE_TIMEOUT).ok());
    transport
}

/// The configuration for incoming connections.
pub(crate) fn server(credentials: &Credentials) -> Result<ServerConfig, CertificateError> {
    let config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(CertificateError::generation)?;
    let mut config = config
        .with_client_cert_verifier(Arc::new(NodeVerifier(credentials.clone())))
        .with_cert_resolver(Arc::new(ServerCertResolver(credentials.clone())));
    config.alpn_protocols = vec![NODE_ALPN.to_vec(), JOIN_ALPN.to_vec()];
    // Disable resumption so that every connection verifies the certificate, which may have expired or changed CA.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    let tls = QuicServerConfig::try_from(config).map_err(CertificateError::generation)?;
    let mut config = ServerConfig::with_crypto(Arc::new(tls));
    config.transport_config(Arc::new(transport()));
    Ok(config)
}

/// The configuration for a connection to another member, with the current certificate.
pub(crate) fn client(credentials: &Credentials) -> Result<ClientConfig, CertificateError> {
    let config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(CertificateError::generation)?;
    let mut config = config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(NodeVerifier(credentials.clone())))
        .with_client_cert_resolver(Arc::new(ClientCertResolver(Arc::clone(
            &credentials.current().key,
        ))));
    config.alpn_protocols = vec![NODE_ALPN.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    quic_client(config)
}

/// The configuration for joining: no client certificate, and the server is verified by its CA's fingerprint.
pub(crate) fn joiner(verifier: PinnedCaVerifier) -> Result<ClientConfig, CertificateError> {
    let config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(CertificateError::generation)?;
    let mut config = config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![JOIN_ALPN.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    quic_client(config)
}

fn quic_client(config: rustls::ClientConfig) -> Result<ClientConfig, CertificateError> {
    let tls = QuicClientConfig::try_from(config).map_err(CertificateError::generation)?;
    let mut config = ClientConfig::new(Arc::new(tls));
    let mut transport = transport();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_bidi_streams(VarInt::from_u32(0));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

/// Presents the node's certificate. A joining node also gets the CA certificate, since it knows only its fingerprint.
#[derive(Debug)]
struct ServerCertResolver(Credentials);

impl ResolvesServerCert for ServerCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.0.current();
        let is_join = hello
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == JOIN_ALPN));
        Some(Arc::clone(if is_join {
            &current.key_with_authority
        } else {
            &current.key
        }))
    }
}

#[derive(Debug)]
struct ClientCertResolver(Arc<CertifiedKey>);

impl ResolvesClientCert for ClientCertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
