//! Unvalidated settings. Flags, environment variables and the configuration file share the same set.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde::Deserialize;

use super::Quantity;
use super::clustering::{Attribute, from_mapping};

/// Settings before validation. All are optional.
///
/// The doc comments are the text of `pliant-node serve --help`.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Inputs {
    /// The data directory; created if missing [default: pliantdb-data]
    #[arg(long, env = "PLIANT_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,

    /// The HTTP listen address. A non-loopback address requires a token file, JWTs or users [default:
    /// 127.0.0.1:6480]
    #[arg(long, env = "PLIANT_LISTEN", value_name = "IP:PORT")]
    pub listen: Option<String>,

    /// The QUIC (UDP) listen address. A non-loopback address requires a token file, JWTs or users [default:
    /// 127.0.0.1:6481]
    #[arg(long, env = "PLIANT_QUIC_LISTEN", value_name = "IP:PORT")]
    pub quic_listen: Option<String>,

    /// A PEM file with the certificate chain for QUIC and HTTPS. Reloaded when it changes [default: a self-signed
    /// certificate for QUIC, and plain HTTP]
    #[arg(long, env = "PLIANT_CERTIFICATE_FILE", value_name = "FILE")]
    pub certificate_file: Option<PathBuf>,

    /// A PEM file with the certificate's private key
    #[arg(long, env = "PLIANT_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,

    /// The listen address for /metrics, /healthz, /readyz and the admin API. A non-loopback address requires a token
    /// file, JWTs or users [default: 127.0.0.1:6483]
    #[arg(long, env = "PLIANT_ADMIN_LISTEN", value_name = "IP:PORT")]
    pub admin_listen: Option<String>,

    /// A PEM file with the TLS certificate for --admin-listen. Reloaded when it changes [default: no TLS]
    #[arg(long, env = "PLIANT_ADMIN_CERTIFICATE_FILE", value_name = "FILE")]
    pub admin_certificate_file: Option<PathBuf>,

    /// A PEM file with the admin certificate's private key
    #[arg(long, env = "PLIANT_ADMIN_KEY_FILE", value_name = "FILE")]
    pub admin_key_file: Option<PathBuf>,

    /// A file with the administrator's bearer token. Reloaded when it changes. Without it, JWTs or users,
    /// authentication is off [default: none]
    #[arg(long, env = "PLIANT_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,

    /// A JWKS file with the public keys that verify JWTs, or its https:// URL. Reloaded when it changes [default:
    /// discovered from the issuer]
    #[arg(long, env = "PLIANT_JWKS_FILE", value_name = "FILE")]
    pub jwks_file: Option<PathBuf>,

    /// The required JWT audience [default: JWTs are not accepted]
    #[arg(long, env = "PLIANT_JWT_AUDIENCE", value_name = "TEXT")]
    pub jwt_audience: Option<String>,

    /// The required JWT issuer (iss). Without a JWKS file, also the URL for OpenID Connect discovery [default: JWTs
    /// are not accepted]
    #[arg(long, env = "PLIANT_JWT_ISSUER", value_name = "TEXT")]
    pub jwt_issuer: Option<String>,

    /// A file for the audit log, as JSON lines: logins, denied requests, and changes to databases, users and roles
    /// [default: the regular log only]
    #[arg(long, env = "PLIANT_AUDIT_LOG", value_name = "FILE")]
    pub audit_log: Option<PathBuf>,

    /// A file with the master key (64 hex digits) that encrypts the data directory. Encryption must be enabled when the
    /// directory is created. Alternatively, set PLIANT_MASTER_KEY to the key itself [default: no encryption]
    #[arg(long, env = "PLIANT_MASTER_KEY_FILE", value_name = "FILE")]
    pub master_key_file: Option<PathBuf>,

    /// The maximum size of an HTTP body or a QUIC or WebSocket message [default: 16Mi, or 1/32 of the memory if that is
    /// less]
    #[arg(long, env = "PLIANT_MAX_BODY_SIZE", value_name = "BYTES")]
    pub max_body_size: Option<Quantity>,

    /// The destinations that clients may back up to, including their subpaths: directories, or URLs such as
    /// s3://bucket/path [default: none]
    #[arg(
        long,
        env = "PLIANT_BACKUP_DESTINATIONS",
        value_name = "DESTINATION,…",
        value_delimiter = ','
    )]
    pub backup_destinations: Option<Vec<String>>,

    /// Refuse writes when the free disk space drops below this [default: 5% of the disk, from 64Mi to 1Gi]
    #[arg(long, env = "PLIANT_MIN_FREE_SPACE", value_name = "BYTES")]
    pub min_free_space: Option<Quantity>,

    /// The log format [default: text]
    #[arg(long, env = "PLIANT_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,

    /// The minimum level to log [default: info]
    #[arg(long, env = "PLIANT_LOG_LEVEL", value_name = "LEVEL")]
    pub log_level: Option<LogLevel>,

    /// The OpenTelemetry collector to export spans to (OTLP over HTTP), such as http://collector:4318 [default: no
    /// export]
    #[arg(long, env = "PLIANT_OTLP_ENDPOINT", value_name = "URL")]
    pub otlp_endpoint: Option<String>,

    /// How long requests in flight may take to finish on SIGTERM [default: 20s]
    #[arg(long, env = "PLIANT_SHUTDOWN_TIMEOUT", value_name = "DURATION")]
    pub shutdown_timeout: Option<String>,

    /// The maximum number of concurrent connections per listener [default: 1024]
    #[arg(long, env = "PLIANT_MAX_CONNECTIONS", value_name = "NUMBER")]
    pub max_connections: Option<usize>,

    /// The maximum number of in-flight requests per QUIC or WebSocket connection [default: 256]
    #[arg(long, env = "PLIANT_MAX_IN_FLIGHT", value_name = "NUMBER")]
    pub max_in_flight: Option<usize>,

    /// How long a new connection may take to send its first headers. An idle one stays for 620s, or up to
    /// twice this long at the connection limit [default: 30s]
    #[arg(long, env = "PLIANT_HEADER_TIMEOUT", value_name = "DURATION")]
    pub header_timeout: Option<String>,

    /// The timeout that applies separately to waiting for memory, receiving a body and committing [default: 30s]
    #[arg(long, env = "PLIANT_REQUEST_TIMEOUT", value_name = "DURATION")]
    pub request_timeout: Option<String>,

    /// The maximum lifetime of a client's snapshot [default: 1h]
    #[arg(long, env = "PLIANT_SNAPSHOT_LIFETIME", value_name = "DURATION")]
    pub snapshot_lifetime: Option<String>,

    /// The UDP listen address for traffic between cluster nodes, which uses mutual TLS. The port defaults to 6482
    /// [default: none, the node runs standalone]
    #[arg(long, env = "PLIANT_NODES_LISTEN", value_name = "IP:PORT")]
    pub nodes_listen: Option<String>,

    /// The host name or IP address at which other nodes and clients reach this node [default: the address of
    /// nodesListen]
    #[arg(long, env = "PLIANT_ADVERTISE", value_name = "HOST")]
    pub advertise: Option<String>,

    /// The node's name, unique within the cluster [default: the host name]
    #[arg(long, env = "PLIANT_NODE_NAME", value_name = "NAME")]
    pub node_name: Option<String>,

    /// How often the cluster verifies and compares all replicas. Give every node the same value [default: 168h]
    #[arg(long, env = "PLIANT_SCRUB_INTERVAL", value_name = "DURATION")]
    pub scrub_interval: Option<String>,

    /// An attribute of the node, such as zone=berlin-1; can be repeated [default: none]
    #[arg(
        long,
        env = "PLIANT_NODE_ATTRIBUTES",
        value_name = "NAME=VALUE",
        value_delimiter = ','
    )]
    #[serde(default, deserialize_with = "from_mapping")]
    pub node_attributes: Option<Vec<Attribute>>,

    /// Seed nodes of the cluster to join. A member uses them to find nodes whose addresses have changed [default: none,
    /// the node bootstraps a cluster]
    #[arg(long, env = "PLIANT_JOIN", value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub join: Option<Vec<String>>,

    /// A file with the join token from `pliant-node cluster join`, which the node exchanges for its certificate.
    /// Alternatively, set PLIANT_JOIN_TOKEN to the token itself
    #[arg(long, env = "PLIANT_JOIN_TOKEN_FILE", value_name = "FILE")]
    pub join_token_file: Option<PathBuf>,

    /// Wait for an instruction on --admin-listen to bootstrap or join a cluster; ignored once the node is a member
    /// [default: false]
    #[arg(
        long,
        env = "PLIANT_AWAIT_BOOTSTRAP",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    pub await_bootstrap: Option<bool>,

    /// The name of the cluster, if this node bootstraps it [default: pliantdb]
    #[arg(long, env = "PLIANT_CLUSTER_NAME", value_name = "NAME")]
    pub cluster_name: Option<String>,

    /// A PEM file with the certificate for traffic between nodes. Reloaded when it changes [default: issued by the
    /// cluster's built-in CA]
    #[arg(long, env = "PLIANT_NODES_CERTIFICATE_FILE", value_name = "FILE")]
    pub nodes_certificate_file: Option<PathBuf>,

    /// A PEM file with the node certificate's private key
    #[arg(long, env = "PLIANT_NODES_KEY_FILE", value_name = "FILE")]
    pub nodes_key_file: Option<PathBuf>,

    /// A PEM file with the CA certificate that verifies the nodes' certificates
    #[arg(long, env = "PLIANT_NODES_AUTHORITY_FILE", value_name = "FILE")]
    pub nodes_authority_file: Option<PathBuf>,
}

impl Inputs {
    /// Fills unset settings from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            data: self.data.or(other.data),
            listen: self.listen.or(other.listen),
            quic_listen: self.quic_listen.or(other.quic_listen),
            certificate_file: self.certificate_file.or(other.certificate_file),
            key_file: self.key_file.or(other.key_file),
            admin_listen: self.admin_listen.or(other.admin_listen),
            admin_certificate_file: self.admin_certificate_file.or(other.admin_certificate_file),
            admin_key_file: self.admin_key_file.or(other.admin_key_file),
            token_file: self.token_file.or(other.token_file),
            jwks_file: self.jwks_file.or(other.jwks_file),
            jwt_audience: self.jwt_audience.or(other.jwt_audience),
            jwt_issuer: self.jwt_issuer.or(other.jwt_issuer),
            audit_log: self.audit_log.or(other.audit_log),
            master_key_file: self.master_key_file.or(other.master_key_file),
            max_body_size: self.max_body_size.or(other.max_body_size),
            backup_destinations: self.backup_destinations.or(other.backup_destinations),
            min_free_space: self.min_free_space.or(other.min_free_space),
            log_format: self.log_format.or(other.log_format),
            log_level: self.log_level.or(other.log_level),
            otlp_endpoint: self.otlp_endpoint.or(other.otlp_endpoint),
            shutdown_timeout: self.shutdown_timeout.or(other.shutdown_timeout),
            max_connections: self.max_connections.or(other.max_connections),
            max_in_flight: self.max_in_flight.or(other.max_in_flight),
            header_timeout: self.header_timeout.or(other.header_timeout),
            request_timeout: self.request_timeout.or(other.request_timeout),
            snapshot_lifetime: self.snapshot_lifetime.or(other.snapshot_lifetime),
            nodes_listen: self.nodes_listen.or(other.nodes_listen),
            advertise: self.advertise.or(other.advertise),
            scrub_interval: self.scrub_interval.or(other.scrub_interval),
            node_name: self.node_name.or(other.node_name),
            node_attributes: self.node_attributes.or(other.node_attributes),
            join: self.join.or(other.join),
            join_token_file: self.join_token_file.or(other.join_token_file),
            await_bootstrap: self.await_bootstrap.or(other.await_bootstrap),
            cluster_name: self.cluster_name.or(other.cluster_name),
            nodes_certificate_file: self.nodes_certificate_file.or(other.nodes_certificate_file),
            nodes_key_file: self.nodes_key_file.or(other.nodes_key_file),
            nodes_authority_file: self.nodes_authority_file.or(other.nodes_authority_file),
        }
    }
}

/// The log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

/// The minimum level that is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Errors only
    Error,
    /// Also warnings
    Warn,
    /// Also startup, shutdown and other rare events
    Info,
    /// Also every request
    Debug,
    /// Everything
    Trace,
}
