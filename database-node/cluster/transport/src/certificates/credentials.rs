//! A node's certificate, key and trusted CAs, reloaded when their files change.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use pliantdb_core::sync::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::time::ASN1Time;

use super::error::CertificateError;
use super::files;
use super::fingerprint::Fingerprint;
use super::trust::{Role, Trust, provider};

/// How far new certificates are backdated, to tolerate a verifier's slow clock.
pub(super) const BACKDATE: Duration = Duration::from_secs(10 * 60);

/// The paths of a node's PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The node's certificate, followed by any intermediates.
    pub certificate: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
    /// The CA certificate, or several during a CA rotation.
    pub authority: PathBuf,
}

impl CertificateFiles {
    /// `certificate.pem`, `key.pem` and `authority.pem` in `folder`. It must differ from the CA key's folder, so that
    /// wiping one leaves the other.
    #[must_use]
    pub fn in_folder(folder: &Path) -> Self {
        Self {
            certificate: folder.join("certificate.pem"),
            key: folder.join("key.pem"),
            authority: folder.join("authority.pem"),
        }
    }

    /// Saves a PEM certificate issued for the existing key, and the CA certificate.
    ///
    /// # Errors
    /// [`CertificateError::File`].
    pub fn save(&self, certificate: &str, authority: &str) -> Result<(), CertificateError> {
        // Write the certificate last, so that its presence implies that of the other files.
        for (path, pem) in [(&self.authority, authority), (&self.certificate, certificate)] {
            files::write(path, pem.as_bytes(), files::PUBLIC)
                .map_err(|error| CertificateError::file("write", path, error))?;
        }
        Ok(())
    }
}

/// A node's current certificate, key and trusted CAs. Clones share them.
#[derive(Debug, Clone)]
pub struct Credentials {
    files: CertificateFiles,
    current: Arc<RwLock<Arc<Loaded>>>,
}

/// The parsed contents of the files.
pub(crate) struct Loaded {
    pub(crate) key: Arc<CertifiedKey>,
    /// `key` with the CA certificate appended, for joining nodes that know only its fingerprint.
    pub(crate) key_with_authority: Arc<CertifiedKey>,
    pub(crate) trust: Trust,
    authorities: Vec<Fingerprint>,
    /// A secret derived from the private key, and stable as long as the key is.
    pub(crate) secret: [u8; 32],
    not_before: SystemTime,
    expires: SystemTime,
    fingerprint: Fingerprint,
    /// Digests of the three files, to detect changes.
    file_digests: [Fingerprint; 3],
}

impl std::fmt::Debug for Loaded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loaded")
            .field("fingerprint", &self.fingerprint)
            .field("expires", &self.expires)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Loads the files. They must match each other, and the certificate must currently be valid for peers.
    ///
    /// # Errors
    /// [`CertificateError`], which names the file and the problem.
    pub fn open(files: CertificateFiles) -> Result<Self, CertificateError> {
        let loaded = load(&files)?;
        Ok(Self {
            files,
            current: Arc::new(RwLock::new(Arc::new(loaded))),
        })
    }

    /// Reloads the files and returns whether they changed. Only new connections are affected.
    ///
    /// # Errors
    /// [`CertificateError`]. The previous credentials stay in use.
    pub fn reload(&self) -> Result<bool, CertificateError> {
        let loaded = load(&self.files)?;
        let mut current = self.current.write();
        let has_changed = current.file_digests != loaded.file_digests;
        *current = Arc::new(loaded);
        Ok(has_changed)
    }

    /// Reloads the files periodically until dropped. While they are missing, invalid or partly updated, the last valid
    /// credentials stay in use.
    pub async fn reload_periodically(self, interval: Duration) {
        let mut last_error = None;
        loop {
            tokio::time::sleep(interval).await;
            let credentials = self.clone();
            let Ok(reloaded) = tokio::task::spawn_blocking(move || credentials.reload()).await else {
                continue;
            };
            match reloaded {
                Ok(has_changed) => {
                    last_error = None;
                    if has_changed {
                        let fingerprint = self.fingerprint();
                        tracing::info!(%fingerprint, "reloaded the node's certificate; new connections use it");
                    }
                }
                Err(error) => {
                    if last_error.as_ref() != Some(&error) {
                        tracing::error!(%error, "cannot reload the node's certificate; keeping the last valid one");
                    }
                    last_error = Some(error);
                }
            }
        }
    }

    /// Returns the fingerprint of the node's certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.current().fingerprint
    }

    /// Returns when the node's certificate expires.
    #[must_use]
    pub fn expires(&self) -> SystemTime {
        self.current().expires
    }

    /// Returns when to renew the certificate: after two thirds of its lifetime.
    #[must_use]
    pub fn renew_at(&self) -> SystemTime {
        let current = self.current();
        // Certificates are backdated, so add that back to get the time of issue.
        let issued_at = current.not_before + BACKDATE;
        let lifetime = current.expires.duration_since(issued_at).unwrap_or_default();
        issued_at + lifetime * 2 / 3
    }

    /// Returns the fingerprint of the trusted CA, if there is exactly one.
    #[must_use]
    pub fn authority(&self) -> Option<Fingerprint> {
        let current = self.current();
        match current.authorities.as_slice() {
            [authority] => Some(*authority),
            _ => None,
        }
    }

    /// Returns the file paths.
    #[must_use]
    pub fn files(&self) -> &CertificateFiles {
        &self.files
    }

    pub(crate) fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.read())
    }
}

fn load(paths: &CertificateFiles) -> Result<Loaded, CertificateError> {
    let read = |path: &Path| files::read(path).map_err(|error| CertificateError::file("read", path, error));
    let certificate_pem = read(&paths.certificate)?;
    let key_pem = zeroize::Zeroizing::new(read(&paths.key)?);
    let authority_pem = read(&paths.authority)?;
    let chain = certificates(&paths.certificate, &certificate_pem)?;
    let authorities = certificates(&paths.authority, &authority_pem)?;
    // Discard the library's error, so that no content of a key file can leak.
    let key = PrivateKeyDer::from_pem_slice(&key_pem)
        .map_err(|_| CertificateError::file("use", &paths.key, "it contains no private key in PEM format"))?;
    let unusable =
        |reason: &dyn ToString| CertificateError::file("use", &paths.certificate, reason.to_string());
    let provider = provider();
    // This also checks that the key matches the certificate.
    let certified = CertifiedKey::from_der(chain.clone(), key, &provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            let reason = format!("it does not match the key {}", paths.key.display());
            unusable(&reason)
        }
        error => unusable(&error),
    })?;
    let trust =
        Trust::new(&authorities).map_err(|error| CertificateError::file("use", &paths.authority, error))?;
    let (leaf, intermediates) = chain.split_first().ok_or_else(|| unusable(&NO_CERTIFICATE))?;
    for role in [Role::Client, Role::Server] {
        trust
            .check(leaf, intermediates, role, UnixTime::now())
            .map_err(|refused| unusable(&refused))?;
    }
    let (_, parsed) = X509Certificate::from_der(leaf).map_err(|error| unusable(&error))?;
    let to_system_time = |time: ASN1Time| {
        let seconds = u64::try_from(time.timestamp()).unwrap_or_default();
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    };
    let (not_before, expires) = (
        to_system_time(parsed.validity().not_before),
        to_system_time(parsed.validity().not_after),
    );
    let authority_fingerprints = authorities
        .iter()
        .map(|authority| Fingerprint::of(authority))
        .collect();
    let (fingerprint, mut with_authority) = (Fingerprint::of(leaf), chain.clone());
    with_authority.extend(authorities);
    let key_with_authority = CertifiedKey::new(with_authority, Arc::clone(&certified.key));
    let mut secret = [0; 32];
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key_pem), b"stateless reset");
    secret
        .iter_mut()
        .zip(tag.as_ref())
        .for_each(|(to, from)| *to = *from);
    Ok(Loaded {
        secret,
        key: Arc::new(certified),
        key_with_authority: Arc::new(key_with_authority),
        trust,
        not_before,
        expires,
        authorities: authority_fingerprints,
        fingerprint,
        file_digests: [
            Fingerprint::of(&certificate_pem),
            Fingerprint::of(&key_pem),
            Fingerprint::of(&authority_pem),
        ],
    })
}

const NO_CERTIFICATE: &str = "it contains no certificate in PEM format";

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|error| CertificateError::file("use", path, error))?;
    if found.is_empty() {
        Err(CertificateError::file("use", path, NO_CERTIFICATE))
    } else {
        Ok(found)
    }
}
