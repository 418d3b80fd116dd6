//! The server's TLS certificate: self-signed, or loaded from files that are reloaded when they change.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use pliantdb_core::sync::RwLock;
use rustls::crypto::aws_lc_rs as provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::config::CertificateFiles;

pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The subdirectory of the data directory that holds the self-signed certificate.
const FOLDER: &str = "tls";

/// A certificate cannot be used. The message never contains key material.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file cannot be read or written.
    #[error("cannot {action} {}: {reason}", .path.display())]
    File {
        /// The attempted operation, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// The certificate and the key do not match, or their algorithm is unsupported.
    #[error("the certificate {} with the key {} cannot be used: {reason}", .certificate.display(), .key.display())]
    Unusable {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// A certificate or TLS configuration could not be generated.
    #[error("cannot generate a certificate: {0}")]
    Making(String),
}

/// The most recently loaded certificate. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Certificate {
    files: CertificateFiles,
    current: Arc<RwLock<Loaded>>,
}

#[derive(Debug, Clone)]
struct Loaded {
    key: Arc<CertifiedKey>,
    /// The contents of the certificate file and the key file.
    pem: Arc<(Vec<u8>, Vec<u8>)>,
}

impl Certificate {
    pub(crate) fn open(files: CertificateFiles) -> Result<Self, CertificateError> {
        let loaded = load(&files)?;
        Ok(Self {
            files,
            current: Arc::new(RwLock::new(loaded)),
        })
    }

    /// Loads the self-signed certificate from the data directory, generating it on first use.
    pub(crate) fn self_signed(data: &Path) -> Result<Self, CertificateError> {
        let files = own_files(data);
        if !files.certificate.exists() {
            generate(&data.join(FOLDER), &files)?;
        }
        Self::open(files)
    }

    /// The SHA-256 of the certificate in hex, which clients can pin.
    pub(crate) fn fingerprint(&self) -> String {
        let current = self.current.read();
        current
            .key
            .cert
            .first()
            .map(|certificate| fingerprint(certificate))
            .unwrap_or_default()
    }

    /// Derives a secret from the private key. It is stable until the key changes.
    pub(crate) fn secret(&self, purpose: &str) -> [u8; 32] {
        let current = self.current.read();
        let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &current.pem.1);
        let tag = aws_lc_rs::hmac::sign(&key, purpose.as_bytes());
        let mut secret = [0; 32];
        secret
            .iter_mut()
            .zip(tag.as_ref())
            .for_each(|(to, from)| *to = *from);
        secret
    }

    /// Reloads the files periodically and never returns. The last valid certificate stays in use while the files are
    /// missing, invalid or half updated.
    pub(crate) async fn watch(self) {
        let mut is_failing = false;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let files = self.files.clone();
            match tokio::task::spawn_blocking(move || load(&files)).await {
                Ok(Ok(loaded)) => {
                    is_failing = false;
                    let changed = {
                        let mut current = self.current.write();
                        let changed = current.pem != loaded.pem;
                        *current = loaded;
                        changed
                    };
                    if changed {
                        let fingerprint = self.fingerprint();
                        tracing::info!(fingerprint, "Reloaded the certificate; new connections use it");
                    }
                }
                Ok(Err(error)) if !is_failing => {
                    is_failing = true;
                    tracing::error!(%error, "Failed to reload the certificate; keeping the previous one");
                }
                _ => {}
            }
        }
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.current.read();
        Some(Arc::clone(&current.key))
    }
}

/// Returns the paths of the node's self-signed certificate and its key.
#[must_use]
pub fn own_files(data: &Path) -> CertificateFiles {
    let folder = data.join(FOLDER);
    CertificateFiles {
        certificate: folder.join("certificate.pem"),
        key: folder.join("key.pem"),
    }
}

/// Replaces the node's self-signed certificate and key. A running node loads them within seconds.
///
/// # Errors
/// [`CertificateError`] if the data directory does not exist or a file cannot be written.
pub fn renew(data: &Path) -> Result<(), CertificateError> {
    fs::metadata(data).map_err(|error| file_error("use the data directory", data, error))?;
    generate(&data.join(FOLDER), &own_files(data))
}

/// Returns the SHA-256, in hex, of the certificate in a PEM file.
///
/// # Errors
/// [`CertificateError::File`] if the file contains no certificate.
pub fn fingerprint_of(file: &Path) -> Result<String, CertificateError> {
    let certificate = CertificateDer::from_pem_file(file).map_err(|error| file_error("use", file, error))?;
    Ok(fingerprint(&certificate))
}

/// Builds a TLS 1.3 server configuration that negotiates one of the `alpn` protocols.
pub(crate) fn tls(
    certificate: &Certificate,
    alpn: &[&[u8]],
    allow_tls12: bool,
) -> Result<rustls::ServerConfig, CertificateError> {
    let versions: &[_] = if allow_tls12 {
        &[&rustls::version::TLS13, &rustls::version::TLS12]
    } else {
        &[&rustls::version::TLS13]
    };
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(provider::default_provider()))
        .with_protocol_versions(versions)
        .map_err(|error| CertificateError::Making(error.to_string()))?;
    let mut config = config
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificate.clone()));
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    // 0-RTT data can be replayed.
    config.max_early_data_size = 0;
    Ok(config)
}

pub(crate) fn https(certificate: &Certificate) -> Result<TlsAcceptor, CertificateError> {
    tls(certificate, &[b"http/1.1"], true).map(|config| TlsAcceptor::from(Arc::new(config)))
}

/// The SHA-256 of `bytes` in hex.
pub(crate) fn fingerprint(bytes: &[u8]) -> String {
    let digest = digest::digest(&digest::SHA256, bytes);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn load(files: &CertificateFiles) -> Result<Loaded, CertificateError> {
    let CertificateFiles { certificate, key } = files;
    let read = |path: &Path| fs::read(path).map_err(|error| file_error("read", path, error));
    let pem = (read(certificate)?, read(key)?);
    let unusable = |reason: String| CertificateError::Unusable {
        certificate: certificate.clone(),
        key: key.clone(),
        reason,
    };
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&pem.0)
        .collect::<Result<_, _>>()
        .map_err(|error| file_error("use", certificate, error))?;
    if chain.is_empty() {
        return Err(file_error(
            "use",
            certificate,
            "it contains no certificate in PEM format",
        ));
    }
    // Discard the library's error, so that no part of the key file can end up in a message.
    let private = PrivateKeyDer::from_pem_slice(&pem.1)
        .map_err(|_| file_error("use", key, "it contains no private key in PEM format"))?;
    let certified = CertifiedKey::from_der(chain, private, &provider::default_provider())
        .map_err(|error| unusable(error.to_string()))?;
    certified
        .keys_match()
        .map_err(|error| unusable(error.to_string()))?;
    Ok(Loaded {
        key: Arc::new(certified),
        pem: Arc::new(pem),
    })
}

/// Generates a self-signed certificate for this host's names. Only the owner can read the key.
fn generate(folder: &Path, files: &CertificateFiles) -> Result<(), CertificateError> {
    let generation_error = |error: rcgen::Error| CertificateError::Making(error.to_string());
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    let host = rustix::system::uname();
    let host = host.nodename().to_string_lossy();
    if !host.is_empty() && !names.contains(&host.to_string()) {
        names.push(host.into_owned());
    }
    let key = rcgen::KeyPair::generate().map_err(generation_error)?;
    let mut parameters = rcgen::CertificateParams::new(names).map_err(generation_error)?;
    let mut name = rcgen::DistinguishedName::new();
    name.push(rcgen::DnType::CommonName, "PliantDB node");
    parameters.distinguished_name = name;
    let certificate = parameters.self_signed(&key).map_err(generation_error)?;
    // A cluster node gets here first, so this also creates its data directory.
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.map_err(|error| file_error("create", folder, error))?;
    // Write the certificate last: its presence implies that the key exists.
    write(&files.key, key.serialize_pem().as_bytes(), 0o600)?;
    write(&files.certificate, certificate.pem().as_bytes(), 0o644)?;
    File::open(folder)
        .and_then(|folder| folder.sync_all())
        .map_err(|error| file_error("sync", folder, error))
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), CertificateError> {
    // Write to a temporary file and rename it, so that the update is atomic.
    let temporary = path.with_extension("new");
    let written = || {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    written().map_err(|error: io::Error| file_error("write", path, error))
}

fn file_error(action: &'static str, path: &Path, reason: impl ToString) -> CertificateError {
    CertificateError::File {
        action,
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn self_signed_certificate_is_generated_once() {
        let data = tempfile::tempdir().unwrap();
        let first = Certificate::self_signed(data.path()).unwrap();
        let again = Certificate::self_signed(data.path()).unwrap();
        assert_eq!(first.fingerprint(), again.fingerprint());
        assert_eq!(first.fingerprint().len(), 64);
        assert_eq!(first.secret("a"), again.secret("a"));
        assert_ne!(first.secret("a"), first.secret("b"));
        let key = fs::metadata(data.path().join("tls/key.pem")).unwrap();
        assert_eq!(
            std::os::unix::fs::PermissionsExt::mode(&key.permissions()) & 0o777,
            0o600
        );
    }

    #[test]
    fn rejects_mismatched_or_invalid_files() {
        let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        Certificate::self_signed(a.path()).unwrap();
        Certificate::self_signed(b.path()).unwrap();
        let mixed = CertificateFiles {
            certificate: a.path().join("tls/certificate.pem"),
            key: b.path().join("tls/key.pem"),
        };
        let error = Certificate::open(mixed.clone()).unwrap_err().to_string();
        assert!(
            error.contains("certificate.pem") && error.contains("key.pem"),
            "{error}"
        );
        fs::write(&mixed.key, "not a key").unwrap();
        let error = Certificate::open(mixed.clone()).unwrap_err().to_string();
        assert!(
            error.contains("no private key") && !error.contains("not a key"),
            "{error}"
        );
        fs::write(&mixed.certificate, "").unwrap();
        assert!(
            Certificate::open(mixed)
                .unwrap_err()
                .to_string()
                .contains("no certificate")
        );
    }
}
