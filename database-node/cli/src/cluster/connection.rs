//! An HTTP client for a node's admin API.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pliantdb_client::Credentials;
use pliantdb_core::admin::{self, ClusterStatus};
use rustls::crypto::aws_lc_rs as provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::http::Uri;
use ureq::tls::{Certificate, TlsConfig};

use crate::failure::{Failure, Kind};
use crate::target::TargetArgs;

/// Long enough for the node to find the meta leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Enough for the parallel requests of a backup, a restore or an archiver.
const MAX_IDLE_CONNECTIONS: usize = 16;

const DEFAULT_PORT: u16 = 6483;

/// A block of a backup can hold the largest possible transaction.
const MAX_RESPONSE_BYTES: u64 = 256 << 20;

/// Address and credentials for the admin API.
#[derive(Debug, clap::Args)]
pub(crate) struct AdminArgs {
    /// Admin listener of any cluster node: http://HOST[:6483], or https:// if it uses TLS
    #[arg(
        long,
        env = "PLIANT_ADMIN",
        value_name = "URL",
        default_value = "http://127.0.0.1:6483",
        help_heading = "Connection"
    )]
    admin: String,

    #[command(flatten)]
    access: AccessArgs,
}

/// Trust and credentials for the admin API.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct AccessArgs {
    /// PEM file with the CA certificates to trust for https [default: the system's trust store]
    #[arg(
        long,
        env = "PLIANT_ADMIN_AUTHORITY",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    admin_authority: Option<PathBuf>,

    /// File containing the authentication token; alternatively set PLIANT_TOKEN
    #[arg(
        long,
        env = "PLIANT_TOKEN_FILE",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    token_file: Option<PathBuf>,

    /// User to authenticate as; prompts for the password unless PLIANT_PASSWORD is set
    #[arg(long, env = "PLIANT_USER", value_name = "NAME", help_heading = "Connection")]
    user: Option<String>,
}

pub(crate) struct AdminClient {
    agent: ureq::Agent,
    base_url: String,
    /// The prefix of all paths.
    root: &'static str,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
}

pub(crate) enum AdminResponse {
    /// The body of a 2xx response.
    Success(Vec<u8>),
    /// Any other HTTP status, with the problem document's `detail`.
    Problem { status: u16, detail: String },
}

impl AdminArgs {
    /// Builds the client and reads the credentials, without sending a request.
    pub(super) fn connect(&self) -> Result<AdminClient, Failure> {
        self.connect_under(admin::PATH)
    }

    /// Like [`Self::connect`], for the routes with another prefix.
    pub(crate) fn connect_under(&self, root: &'static str) -> Result<AdminClient, Failure> {
        let base_url = base_url(&self.admin, "--admin (PLIANT_ADMIN)")?;
        self.access.load()?.client(base_url, root)
    }
}

impl AccessArgs {
    pub(crate) fn load(&self) -> Result<Access, Failure> {
        let mut target = TargetArgs::default();
        target.token_file.clone_from(&self.token_file);
        target.user.clone_from(&self.user);
        Access::new(self.admin_authority.clone(), target)
    }
}

/// Builds clients with the same trust and credentials.
pub(crate) struct Access {
    authority: Option<PathBuf>,
    target: TargetArgs,
    credentials: Option<Credentials>,
}

impl Access {
    /// May prompt for a password.
    pub(crate) fn new(authority: Option<PathBuf>, target: TargetArgs) -> Result<Self, Failure> {
        Ok(Self {
            authority,
            credentials: target.credentials()?,
            target,
        })
    }

    /// Reads the CA file and the token file again, because they may have been rotated. A pipe can be read only once.
    pub(crate) fn client(&self, base_url: String, root: &'static str) -> Result<AdminClient, Failure> {
        let reread = match (&self.credentials, &self.target.token_file) {
            (Some(Credentials::Token(_)), Some(file)) if file.is_file() => self.target.credentials()?,
            _ => None,
        };
        AdminClient::new(
            base_url,
            root,
            self.authority.as_deref(),
            reread.as_ref().or(self.credentials.as_ref()),
        )
    }
}

/// Validates the URL of an admin listener. `flag` names its origin in the error.
pub(crate) fn base_url(text: &str, flag: &str) -> Result<String, Failure> {
    let invalid = || {
        let text = pliantdb_core::shorten(text);
        Failure::usage(format!(
            "invalid {flag} {text:?}: expected http://HOST:PORT or https://HOST:PORT, such \
             as http://db-1:6483"
        ))
    };
    let url = text.parse::<Uri>().map_err(|_| invalid())?;
    let is_bare = url.path_and_query().is_none_or(|path| path.as_str() == "/");
    match (url.scheme_str(), url.authority()) {
        (Some(scheme @ ("http" | "https")), Some(authority))
            if is_bare && !authority.as_str().contains('@') =>
        {
            let port = authority.port_u16().unwrap_or(DEFAULT_PORT);
            Ok(format!("{scheme}://{}:{port}", authority.host()))
        }
        _ => Err(invalid()),
    }
}

/// Trusts the CA certificates in `file`, or the system's.
fn tls_config(file: Option<&Path>) -> Result<TlsConfig, Failure> {
    let authorities = match file {
        Some(file) => {
            match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
                Ok(found) if !found.is_empty() => found,
                found => {
                    let reason = found.err().unwrap_or(pem::Error::NoItemsFound);
                    let file = file.display();
                    return Err(Failure::usage(format!(
                        "cannot load CA certificates from {file} (--admin-authority, \
                         PLIANT_ADMIN_AUTHORITY): {reason}"
                    )));
                }
            }
        }
        None => rustls_native_certs::load_native_certs().certs,
    };
    let authorities = authorities.iter();
    let authorities: Vec<_> = authorities
        .map(|found| Certificate::from_der(found).to_owned())
        .collect();
    Ok(TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(provider::default_provider()))
        .root_certs(authorities.into())
        .build())
}

impl AdminClient {
    fn new(
        base_url: String,
        root: &'static str,
        authority: Option<&Path>,
        credentials: Option<&Credentials>,
    ) -> Result<Self, Failure> {
        let tls = if base_url.starts_with("https:") {
            tls_config(authority)?
        } else {
            TlsConfig::default()
        };
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .timeout_global(Some(REQUEST_TIMEOUT))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .max_idle_connections(MAX_IDLE_CONNECTIONS)
            .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS)
            .proxy(None)
            .max_redirects(0)
            .tls_config(tls)
            .build();
        let authorization = credentials.map(|credentials| match credentials {
            Credentials::Token(token) => format!("Bearer {}", token.expose()),
            Credentials::Password { user, password } => {
                let pair = format!("{user}:{}", password.expose());
                format!("Basic {}", STANDARD.encode(pair))
            }
        });
        Ok(Self {
            agent: config.into(),
            base_url,
            root,
            authorization,
        })
    }

    pub(super) fn status(&self) -> Result<ClusterStatus, Failure> {
        parse_json(&self.send("GET", "", None)?)
    }

    /// Sends a request and returns the response body. A non-2xx status is an error.
    pub(crate) fn send(&self, method: &str, path: &str, body: Option<Value>) -> Result<Vec<u8>, Failure> {
        match self.try_send(method, path, body)? {
            AdminResponse::Success(body) => Ok(body),
            AdminResponse::Problem { status, detail } => Err(failure(status, detail)),
        }
    }

    /// Like [`Self::send`], but returns a non-2xx status to the caller instead of failing.
    pub(crate) fn try_send(
        &self,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<AdminResponse, Failure> {
        let body = body.map(|body| body.to_string());
        self.exchange(method, path, body.as_deref().map(str::as_bytes))
    }

    /// Like [`Self::try_send`], for a body of any type.
    pub(crate) fn exchange(
        &self,
        method: &str,
        path: &str,
        body: Option<&[u8]>,
    ) -> Result<AdminResponse, Failure> {
        let unreachable = |error: ureq::Error| {
            let base_url = &self.base_url;
            let flag = if self.root == admin::PATH {
                " (--admin)"
            } else {
                ""
            };
            Failure::new(
                Kind::Unreachable,
                format!("cannot reach the node at {base_url}{flag}: {error}"),
            )
        };
        let mut request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("{}{}{path}", self.base_url, self.root));
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let invalid_request =
            |error: ureq::http::Error| Failure::usage(format!("cannot build the request: {error}"));
        let response = match body {
            Some(body) => self.agent.run(request.body(body).map_err(invalid_request)?),
            None => self.agent.run(request.body(()).map_err(invalid_request)?),
        };
        let (head, mut stream) = response.map_err(unreachable)?.into_parts();
        // Growing the buffer would copy each block of a backup again.
        let mut body =
            Vec::with_capacity(stream.content_length().unwrap_or(0).min(MAX_RESPONSE_BYTES) as usize);
        let mut reader = stream.with_config().limit(MAX_RESPONSE_BYTES).reader();
        reader
            .read_to_end(&mut body)
            .map_err(|error| unreachable(error.into()))?;
        if head.status.is_success() {
            return Ok(AdminResponse::Success(body));
        }
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        let detail = problem.get("detail").and_then(Value::as_str);
        let detail = detail.map_or_else(
            || format!("the node at {} responded with {}", self.base_url, head.status),
            str::to_owned,
        );
        Ok(AdminResponse::Problem {
            status: head.status.as_u16(),
            detail,
        })
    }
}

/// Maps an HTTP error status to a failure kind.
pub(crate) fn failure(status: u16, detail: String) -> Failure {
    let kind = match status {
        400 => Kind::Usage,
        401 | 403 => Kind::Denied,
        503 => Kind::Unreachable,
        _ => Kind::Failed,
    };
    Failure::new(kind, detail)
}

pub(crate) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body)
        .map_err(|error| Failure::new(Kind::Failed, format!("cannot parse the node's response: {error}")))
}

#[cfg(test)]
mod tests {
    use super::base_url;

    #[test]
    fn validates_admin_url_and_adds_default_port() {
        for (text, url) in [
            ("http://127.0.0.1:7", "http://127.0.0.1:7"),
            ("http://db-1/", "http://db-1:6483"),
            ("http://[::1]", "http://[::1]:6483"),
            ("https://db-1", "https://db-1:6483"),
        ] {
            assert_eq!(base_url(text, "--admin").unwrap(), url);
        }
        for text in ["db-1:6483", "ftp://db-1", "http://a:b@db-1", "http://db-1/x", ""] {
            let error = base_url(text, "PLIANT_ADMIN").unwrap_err().message;
            assert!(
                error.contains("PLIANT_ADMIN") && error.contains("http://db-1:6483"),
                "{error}"
            );
        }
    }
}
