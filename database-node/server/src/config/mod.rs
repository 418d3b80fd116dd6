//! Server settings, from flags, environment variables and a configuration file.

mod clustering;
mod file;
mod identity;
mod inputs;
mod quantity;
pub(crate) mod role;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use pliantdb_cluster_transport::socket::canonical;
use pliantdb_core::shorten;
use pliantdb_core::units::parse_duration;

pub use clustering::{
    Attribute, BootstrapMode, Clustering, Host, InvalidAttribute, InvalidHost, NodeCertificate,
};
pub(crate) use clustering::{SEED_HINT, parse_seed};
pub(crate) use identity::{ClaimSettings, check_provider};
pub use identity::{IdentityInputs, IdentitySettings};
pub use inputs::{Inputs, LogFormat, LogLevel};
pub use quantity::{InvalidQuantity, Quantity};

pub(crate) const MIN_TOKEN_LENGTH: usize = 16;

/// The validated settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The data directory.
    pub data: PathBuf,
    /// The HTTP and WebSocket listen address.
    pub listen: SocketAddr,
    /// The QUIC listen address.
    pub quic_listen: SocketAddr,
    /// The certificate for clients. With `None`, QUIC uses a self-signed certificate and HTTP is plaintext.
    pub certificate: Option<CertificateFiles>,
    /// The listen address for metrics, health checks and the admin API.
    pub admin_listen: SocketAddr,
    /// The admin listener's certificate. `None` disables its TLS.
    pub admin_certificate: Option<CertificateFiles>,
    /// The file with the administrator's bearer token.
    pub token_file: Option<PathBuf>,
    /// The JWKS file with the keys that verify JWTs. `None` discovers them from `jwt_issuer`.
    pub jwks_file: Option<PathBuf>,
    /// The required JWT audience. `None` disables JWT authentication.
    pub jwt_audience: Option<String>,
    /// The required JWT issuer. It must be set together with `jwt_audience`.
    pub jwt_issuer: Option<String>,
    /// The file that receives audit entries in addition to the regular log.
    pub audit_log: Option<PathBuf>,
    /// The file with the master key. With `None`, the key comes from `PLIANT_MASTER_KEY` or encryption is
    /// off.
    pub master_key_file: Option<PathBuf>,
    /// The maximum size of an HTTP body or a QUIC or WebSocket message, in bytes.
    pub max_body_size: usize,
    /// The destinations that clients may back up to, including their subpaths.
    pub backup_destinations: Vec<String>,
    /// The bytes that must stay free on the disk. `None` uses the storage's default.
    pub min_free_space: Option<u64>,
    /// The log format.
    pub log_format: LogFormat,
    /// The minimum level that is logged.
    pub log_level: LogLevel,
    /// The OTLP/HTTP endpoint for spans. The program must pass it to [`crate::logging::start_with_traces`].
    pub otlp_endpoint: Option<String>,
    /// How long requests in flight may take to finish when the server stops.
    pub shutdown_timeout: Duration,
    /// The maximum number of concurrent connections per listener.
    pub max_connections: usize,
    /// The maximum number of in-flight requests per QUIC or WebSocket connection.
    pub max_in_flight: usize,
    /// How long a client may take to send a request's headers, or stay idle between requests.
    pub header_timeout: Duration,
    /// How long a client may take to send a body, and how long a commit may take.
    pub request_timeout: Duration,
    /// The maximum lifetime of a client's snapshot.
    pub snapshot_lifetime: Duration,
    /// The cluster settings. `None` for a standalone node.
    pub clustering: Option<Clustering>,
}

/// The paths of a certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate chain, as PEM.
    pub certificate: PathBuf,
    /// Its private key, as PEM.
    pub key: PathBuf,
}

/// The settings are invalid or cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {reason}", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// The file cannot be parsed.
    #[error("the configuration file {} is not valid: {reason}", .path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The parse error, with its location.
        reason: String,
    },
    /// A setting has an invalid value.
    #[error("{setting} is {value}, which is invalid; {right}")]
    Impossible {
        /// The setting's key.
        setting: &'static str,
        /// The value.
        value: String,
        /// How to fix it.
        right: &'static str,
    },
    /// A setting requires another that is missing, such as a certificate without a key.
    #[error("{given} is set and {missing} is not: set both, or neither")]
    Half {
        /// The setting that is set.
        given: &'static str,
        /// The setting that is missing.
        missing: &'static str,
    },
    /// A listener is reachable from other hosts, but no authentication is configured.
    #[error(
        "{setting} is {address}, which other hosts can reach, but no authentication is configured: set \
         tokenFile (--token-file, PLIANT_TOKEN_FILE) to a file with a token of at least {} characters, create \
         a user first, or listen on 127.0.0.1",
        MIN_TOKEN_LENGTH
    )]
    Unprotected {
        /// The setting's key.
        setting: &'static str,
        /// Its value.
        address: SocketAddr,
    },
}

impl Settings {
    /// Merges the settings and validates them. `given` (flags and environment variables) takes precedence over the
    /// configuration file, which takes precedence over the defaults.
    ///
    /// # Errors
    /// [`ConfigError`], which names the setting.
    pub fn load(given: Inputs, file: Option<&Path>) -> Result<Self, ConfigError> {
        let stored = file.map(file::read).transpose()?.unwrap_or_default();
        if let Some(path) = file
            && stored.identity != IdentityInputs::default()
        {
            return Err(ConfigError::Invalid {
                path: path.to_owned(),
                reason: format!(
                    "this program supports none of {}; remove them, or call Settings::load_with_identity",
                    file::IDENTITY_KEYS.join(", ")
                ),
            });
        }
        Self::check(given.or(stored.inputs))
    }

    /// Like [`Settings::load`], and also loads the JWT claim and proxy settings. Pass those to
    /// [`crate::Builder::identity`].
    ///
    /// # Errors
    /// [`ConfigError`], which names the setting.
    pub fn load_with_identity(
        given: Inputs,
        identity: IdentityInputs,
        file: Option<&Path>,
    ) -> Result<(Self, IdentitySettings), ConfigError> {
        let stored = file.map(file::read).transpose()?.unwrap_or_default();
        let settings = Self::check(given.or(stored.inputs))?;
        let identity = identity.or(stored.identity).check(&settings)?;
        Ok((settings, identity))
    }

    fn check(inputs: Inputs) -> Result<Self, ConfigError> {
        let settings = Self {
            clustering: clustering::check(&inputs)?,
            data: inputs.data.unwrap_or_else(|| PathBuf::from("pliantdb-data")),
            listen: address("listen", inputs.listen, 6480)?,
            quic_listen: address("quicListen", inputs.quic_listen, 6481)?,
            certificate: certificate(
                ("certificateFile", inputs.certificate_file),
                ("keyFile", inputs.key_file),
            )?,
            admin_listen: address("adminListen", inputs.admin_listen, 6483)?,
            admin_certificate: certificate(
                ("adminCertificateFile", inputs.admin_certificate_file),
                ("adminKeyFile", inputs.admin_key_file),
            )?,
            token_file: inputs.token_file,
            jwks_file: inputs.jwks_file,
            jwt_audience: inputs.jwt_audience,
            jwt_issuer: inputs.jwt_issuer,
            audit_log: inputs.audit_log,
            master_key_file: inputs.master_key_file,
            max_body_size: body_size(inputs.max_body_size.unwrap_or_else(default_body_size))?,
            backup_destinations: inputs.backup_destinations.unwrap_or_default(),
            min_free_space: inputs.min_free_space.map(Quantity::bytes),
            log_format: inputs.log_format.unwrap_or(LogFormat::Text),
            log_level: inputs.log_level.unwrap_or(LogLevel::Info),
            otlp_endpoint: inputs
                .otlp_endpoint
                .as_deref()
                .map(parse_otlp_endpoint)
                .transpose()?,
            shutdown_timeout: duration("shutdownTimeout", inputs.shutdown_timeout, 20)?,
            max_connections: in_range("maxConnections", inputs.max_connections.unwrap_or(1024), 100_000)?,
            max_in_flight: in_range("maxInFlight", inputs.max_in_flight.unwrap_or(256), 65_536)?,
            header_timeout: duration("headerTimeout", inputs.header_timeout, 30)?,
            request_timeout: duration("requestTimeout", inputs.request_timeout, 30)?,
            snapshot_lifetime: lifetime("snapshotLifetime", inputs.snapshot_lifetime, HOUR)?,
        };
        check_provider(&settings)?;
        // An existing data directory or the cluster being joined may have users, so those cases are checked later.
        let clustering = settings.clustering.as_ref();
        let joins =
            clustering.is_some_and(|clustering| matches!(clustering.bootstrap_mode, BootstrapMode::Join(_)));
        if !settings.has_authentication() && !joins && !settings.data.exists() {
            settings.check_loopback()?;
        }
        Ok(settings)
    }

    /// Whether callers need credentials even if there are no users.
    pub(crate) fn has_authentication(&self) -> bool {
        self.token_file.is_some() || self.jwt_audience.is_some()
    }

    /// Checks that all listeners are on loopback, as required when authentication is off.
    pub(crate) fn check_loopback(&self) -> Result<(), ConfigError> {
        let listeners = [
            ("listen", self.listen),
            ("quicListen", self.quic_listen),
            ("adminListen", self.admin_listen),
        ];
        match listeners
            .into_iter()
            .find(|(_, address)| !address.ip().is_loopback())
        {
            Some((setting, address)) => Err(ConfigError::Unprotected { setting, address }),
            None => Ok(()),
        }
    }
}

/// 16 MiB, or 1/32 of the memory if that is less. A body is copied several times during a commit, so 16 MiB is too much
/// for a 128 MiB container.
fn default_body_size() -> Quantity {
    Quantity::from_bytes((pliantdb_storage::internal::memory::limit() / 32).min(16 << 20))
}

fn body_size(value: Quantity) -> Result<usize, ConfigError> {
    usize::try_from(value.bytes())
        .ok()
        .filter(|bytes| (1..=256 << 20).contains(bytes))
        .ok_or(ConfigError::Impossible {
            setting: "maxBodySize",
            value: format!("{} bytes", value.bytes()),
            right: "choose 1 to 256Mi",
        })
}

fn in_range(setting: &'static str, value: usize, max: usize) -> Result<usize, ConfigError> {
    if (1..=max).contains(&value) {
        Ok(value)
    } else {
        Err(ConfigError::Impossible {
            setting,
            value: value.to_string(),
            right: match max {
                65_536 => "choose 1 to 65536",
                _ => "choose 1 to 100000",
            },
        })
    }
}

/// Each path is paired with the name of its setting.
fn certificate(
    (certificate_setting, certificate): (&'static str, Option<PathBuf>),
    (key_setting, key): (&'static str, Option<PathBuf>),
) -> Result<Option<CertificateFiles>, ConfigError> {
    let incomplete = |given, missing| Err(ConfigError::Half { given, missing });
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(CertificateFiles { certificate, key })),
        (None, None) => Ok(None),
        (Some(_), None) => incomplete(certificate_setting, key_setting),
        (None, Some(_)) => incomplete(key_setting, certificate_setting),
    }
}

fn address(setting: &'static str, value: Option<String>, default: u16) -> Result<SocketAddr, ConfigError> {
    let Some(value) = value else {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, default)));
    };
    let hint = "use an IP address and a port, such as 127.0.0.1:6480 or [::]:6480";
    value
        .parse()
        .map(canonical)
        .map_err(|_| invalid_value(setting, &value, hint))
}

/// Validates the OTLP endpoint, and appends the default path if it has none.
fn parse_otlp_endpoint(value: &str) -> Result<String, ConfigError> {
    let hint = "use http://HOST:PORT, such as http://collector:4318 (OTLP over HTTP; for TLS, export to a collector \
         next to the node)";
    let parsed = value.parse::<Uri>().ok();
    let is_valid =
        |url: &Uri| url.scheme_str() == Some("http") && url.host().is_some_and(|host| !host.is_empty());
    match parsed.filter(is_valid) {
        Some(url)
            if matches!(
                url.path_and_query().map(PathAndQuery::as_str),
                None | Some("" | "/")
            ) =>
        {
            Ok(format!("{}/v1/traces", value.trim_end_matches('/')))
        }
        Some(_) => Ok(value.to_owned()),
        None => Err(invalid_value("otlpEndpoint", value, hint)),
    }
}

/// An hour, in seconds.
const HOUR: u64 = 3600;

fn duration(setting: &'static str, value: Option<String>, default_s: u64) -> Result<Duration, ConfigError> {
    let hint = "use a duration from 1ms to 1h, such as 500ms, 20s or 1m 30s";
    duration_up_to(HOUR, setting, value, default_s, hint)
}

/// Like [`duration`], with a higher limit for things that outlive a request.
fn lifetime(setting: &'static str, value: Option<String>, default_s: u64) -> Result<Duration, ConfigError> {
    let hint = "use a duration from 1ms to 168h, such as 20s, 10m or 2h";
    duration_up_to(168 * HOUR, setting, value, default_s, hint)
}

fn duration_up_to(
    max_s: u64,
    setting: &'static str,
    value: Option<String>,
    default_s: u64,
    hint: &'static str,
) -> Result<Duration, ConfigError> {
    let Some(value) = value else {
        return Ok(Duration::from_secs(default_s));
    };
    let range = Duration::from_millis(1)..=Duration::from_secs(max_s);
    parse_duration(&value)
        .ok()
        .filter(|duration| range.contains(duration))
        .ok_or_else(|| invalid_value(setting, &value, hint))
}

fn invalid_value(setting: &'static str, value: &str, hint: &'static str) -> ConfigError {
    ConfigError::Impossible {
        setting,
        value: shorten(value).into_owned(),
        right: hint,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn load(file: &str) -> Result<Settings, String> {
        let path = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(path.path(), file).unwrap();
        Settings::load(Inputs::default(), Some(path.path())).map_err(|error| error.to_string())
    }

    #[test]
    fn has_defaults() {
        let settings = load("# nothing\n").unwrap();
        assert_eq!(settings, Settings::load(Inputs::default(), None).unwrap());
        assert_eq!(settings.listen.to_string(), "127.0.0.1:6480");
        assert_eq!(settings.admin_listen.to_string(), "127.0.0.1:6483");
        let memory = usize::try_from(pliantdb_storage::internal::memory::limit()).unwrap();
        assert_eq!(settings.max_body_size, (memory / 32).min(16 << 20));
        assert_eq!(settings.shutdown_timeout, Duration::from_secs(20));
    }

    #[test]
    fn an_ipv4_mapped_loopback_address_needs_no_token() {
        let settings = load("listen: '[::ffff:127.0.0.1]:1'").unwrap();
        assert_eq!(settings.listen.to_string(), "127.0.0.1:1");
    }

    #[test]
    fn reads_every_key() {
        let file = "
            data: /d
            listen: 0.0.0.0:1
            quicListen: 0.0.0.0:3
            certificateFile: /c
            keyFile: /p
            adminListen: '[::1]:2'
            adminCertificateFile: /ac
            adminKeyFile: /ak
            tokenFile: /t
            jwksFile: /j
            jwtAudience: us
            jwtIssuer: them
            auditLog: /a
            masterKeyFile: /k
            maxBodySize: 1Mi
            backupDestinations: [/backups, s3://bucket/db]
            minFreeSpace: 5000
            logFormat: json
            logLevel: debug
            otlpEndpoint: http://collector:4318
            shutdownTimeout: 1m 30s
            maxConnections: 7
            maxInFlight: 9
            headerTimeout: 500ms
            requestTimeout: 1h
            snapshotLifetime: 72h
        ";
        assert_eq!(
            load(file).unwrap(),
            Settings {
                data: "/d".into(),
                listen: "0.0.0.0:1".parse().unwrap(),
                quic_listen: "0.0.0.0:3".parse().unwrap(),
                certificate: Some(CertificateFiles {
                    certificate: "/c".into(),
                    key: "/p".into(),
                }),
                admin_listen: "[::1]:2".parse().unwrap(),
                admin_certificate: Some(CertificateFiles {
                    certificate: "/ac".into(),
                    key: "/ak".into(),
                }),
                token_file: Some("/t".into()),
                jwks_file: Some("/j".into()),
                jwt_audience: Some("us".to_owned()),
                jwt_issuer: Some("them".to_owned()),
                audit_log: Some("/a".into()),
                master_key_file: Some("/k".into()),
                max_body_size: 1 << 20,
                backup_destinations: vec!["/backups".to_owned(), "s3://bucket/db".to_owned()],
                min_free_space: Some(5000),
                log_format: LogFormat::Json,
                log_level: LogLevel::Debug,
                otlp_endpoint: Some("http://collector:4318/v1/traces".to_owned()),
                shutdown_timeout: Duration::from_secs(90),
                max_connections: 7,
                max_in_flight: 9,
                header_timeout: Duration::from_millis(500),
                request_timeout: Duration::from_secs(3600),
                snapshot_lifetime: Duration::from_secs(72 * 3600),
                clustering: None,
            }
        );
    }

    #[test]
    fn errors_name_the_setting_and_the_fix() {
        for (file, parts) in [
            ("lissten: 127.0.0.1:1", &["lissten", "listen"][..]),
            ("listen: localhost", &["listen is localhost", "127.0.0.1:6480"]),
            ("adminListen: 6483", &["adminListen is 6483", "a port"]),
            (
                "otlpEndpoint: https://collector:4318",
                &["otlpEndpoint is https://", "http://collector:4318"],
            ),
            ("otlpEndpoint: collector:4318", &["otlpEndpoint is collector"]),
            ("requestTimeout: 20", &["requestTimeout is 20", "20s"]),
            ("snapshotLifetime: 200h", &["snapshotLifetime is 200h", "168h"]),
            ("maxBodySize: 16MB", &["16MB", "16Mi"]),
            ("maxBodySize: 0", &["maxBodySize", "0 bytes", "256Mi"]),
            ("maxConnections: 0", &["maxConnections", "0"]),
            ("shutdownTimeout: 0s", &["shutdownTimeout", "0s", "1h"]),
            ("headerTimeout: -1s", &["headerTimeout", "1s"]),
            ("logLevel: loud", &["loud", "debug"]),
            ("listen: 10.0.0.1:6480", &["listen is 10.0.0.1:6480", "tokenFile"]),
            (
                "adminListen: 0.0.0.0:6483",
                &["adminListen is 0.0.0.0:6483", "PLIANT_TOKEN_FILE"],
            ),
            ("jwksFile: /j", &["jwksFile", "jwtAudience"]),
            (
                "adminKeyFile: /k",
                &["adminKeyFile is set and adminCertificateFile is not"],
            ),
            ("- a", &["not valid"]),
        ] {
            let error = load(file).unwrap_err();
            for part in parts {
                assert!(error.contains(part), "{file}: {error}");
            }
            assert_eq!(error.lines().count(), 1, "{error}");
        }
        assert!(load(&"#".repeat(2 << 20)).unwrap_err().contains("larger than"));
        let missing = Settings::load(Inputs::default(), Some(Path::new("/not/there"))).unwrap_err();
        assert!(missing.to_string().contains("/not/there"), "{missing}");
    }

    #[test]
    fn flags_override_the_file() {
        let path = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(path.path(), "maxConnections: 7\nlogLevel: warn").unwrap();
        let given = Inputs {
            max_connections: Some(8),
            ..Inputs::default()
        };
        let settings = Settings::load(given, Some(path.path())).unwrap();
        assert_eq!(
            (settings.max_connections, settings.log_level),
            (8, LogLevel::Warn)
        );
    }

    #[test]
    fn fuzz_config_file() {
        let seeds = [
            "data: /var/lib/pliantdb\nlisten: 127.0.0.1:1\nmaxBodySize: 16Mi\n",
            "shutdownTimeout: 1m 30s\nmaxConnections: 7\nlogFormat: json\nminFreeSpace: 0\n",
            "{jwtIssuer: 'http://a', jwtAudience: b, jwtRequiredClaims: {c.d: 1}, trustedProxies: ['::1/64']}",
            "a: &a [*a, *a]\n",
            "{listen: \"[::1]:0\", tokenFile: t, requestTimeout: 5s}",
            "{nodesListen: \"[::]:7\", advertise: db-1.example.com, nodeAttributes: {zone: a}, join: [\"db-0:6482\"]}",
        ];
        let seeds = seeds.map(|seed| seed.as_bytes().to_vec());
        bolero::check!()
            .with_iterations(pliantdb_fuzzing::RUNS)
            .with_type()
            .for_each(|input| {
                let bytes = pliantdb_fuzzing::bytes(input, &seeds);
                let Ok(text) = str::from_utf8(&bytes) else { return };
                if let Ok(stored) = file::parse(text)
                    && let Err(error) =
                        Settings::check(stored.inputs).and_then(|settings| stored.identity.check(&settings))
                {
                    assert!(error.to_string().len() < 4000);
                }
                let _ = text.parse::<Quantity>();
            });
    }
}
