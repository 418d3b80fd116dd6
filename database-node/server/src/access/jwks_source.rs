//! Where the keys that verify JWTs come from: a file, or the identity provider's URL.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ureq::tls::{Certificate, TlsConfig};

/// In bytes.
const MAX_SIZE: u64 = 1 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) enum Source {
    File(PathBuf),
    Url(String, ureq::Agent),
}

impl Source {
    /// `location` is the setting `jwksFile`.
    pub(super) fn new(location: &Path) -> Self {
        let is_url = |text: &&str| text.starts_with("https://") || text.starts_with("http://");
        let Some(url) = location.to_str().filter(is_url) else {
            return Self::File(location.to_owned());
        };
        let authorities = rustls_native_certs::load_native_certs().certs;
        let authorities = authorities
            .iter()
            .map(|found| Certificate::from_der(found).to_owned());
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .root_certs(authorities.collect::<Vec<_>>().into());
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(REQUEST_TIMEOUT))
            // A redirect must not leave TLS.
            .https_only(url.starts_with("https:"))
            .tls_config(tls.build());
        Self::Url(url.to_owned(), config.build().into())
    }

    /// The location for messages. The user information and the query of a URL may hold credentials.
    pub(super) fn name(&self) -> PathBuf {
        match self {
            Self::File(path) => path.clone(),
            Self::Url(url, _) => {
                let url = url.split('?').next().unwrap_or_default();
                url.rsplit('@').next().unwrap_or_default().into()
            }
        }
    }

    /// Blocks while it reads. The error is the reason.
    pub(super) fn read(&self) -> Result<String, String> {
        let source: Box<dyn Read> = match self {
            Self::File(path) => Box::new(std::fs::File::open(path).map_err(|error| error.to_string())?),
            Self::Url(url, agent) => {
                let response = agent.get(url).call().map_err(|error| error.to_string())?;
                Box::new(response.into_body().into_reader())
            }
        };
        let mut text = String::new();
        let read = source.take(MAX_SIZE + 1).read_to_string(&mut text);
        match read.map_err(|error| error.to_string())? as u64 {
            ..=MAX_SIZE => Ok(text),
            _ => Err(format!("it is larger than {MAX_SIZE} bytes")),
        }
    }
}
