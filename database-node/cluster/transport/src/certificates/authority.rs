//! The certificate authority (CA) that issues node certificates.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

use super::credentials::{BACKDATE, CertificateFiles, Credentials};
use super::error::CertificateError;
use super::fingerprint::Fingerprint;
use super::trust::NODE_URI;
use super::{NodeKey, files, key};

const AUTHORITY_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 60 * 60);

/// A cluster's built-in CA, with its private key (ECDSA P-256). Holding the key is enough to admit nodes to the
/// cluster.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    pem: String,
    key_pem: Zeroizing<String>,
}

impl Authority {
    /// Creates a CA with a new key and saves both in `folder`. A key without a certificate is left from an interrupted
    /// call and has issued nothing, so it is replaced.
    ///
    /// # Errors
    /// [`CertificateError`], also if a CA exists: replacing it would invalidate its certificates.
    pub fn create(folder: &Path, cluster: &str, now: SystemTime) -> Result<Self, CertificateError> {
        let (certificate_file, _) = paths(folder);
        if certificate_file.exists() {
            let reason = "it already exists; remove it to give the cluster a new CA";
            return Err(CertificateError::file("create", &certificate_file, reason));
        }
        fs::create_dir_all(folder).map_err(|error| CertificateError::file("create", folder, error))?;
        let key_pair = KeyPair::generate().map_err(CertificateError::generation)?;
        let mut parameters = base_params(now, AUTHORITY_LIFETIME)?;
        parameters.distinguished_name = common_name(&format!("PliantDB cluster {cluster}"));
        // Path length 0: no intermediate CAs.
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = parameters
            .self_signed(&key_pair)
            .map_err(CertificateError::generation)?;
        let authority = Self {
            certificate: certificate.der().clone(),
            pem: certificate.pem(),
            key_pem: Zeroizing::new(key_pair.serialize_pem()),
            issuer: Issuer::new(parameters, key_pair),
        };
        authority.save(folder)?;
        Ok(authority)
    }

    /// Parses a CA from its PEM certificate and key. Use [`Authority::save`] to persist it.
    ///
    /// # Errors
    /// [`CertificateError::Generation`], which never includes the key.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, CertificateError> {
        let key_pair = KeyPair::from_pem(key)
            .map_err(|_| CertificateError::generation("the CA key is not a PEM private key"))?;
        Self::assemble(certificate, key_pair).map_err(CertificateError::Generation)
    }

    fn assemble(pem: &str, key_pair: KeyPair) -> Result<Self, String> {
        let certificate =
            CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| error.to_string())?;
        let (_, parsed) = X509Certificate::from_der(&certificate).map_err(|error| error.to_string())?;
        if *parsed.public_key().subject_public_key.data != *key_pair.der_bytes() {
            return Err("the certificate does not match its key".to_owned());
        }
        if !parsed.is_ca() {
            return Err("it is not a CA certificate".to_owned());
        }
        let key_pem = Zeroizing::new(key_pair.serialize_pem());
        let issuer = Issuer::from_ca_cert_der(&certificate, key_pair).map_err(|error| error.to_string())?;
        Ok(Self {
            issuer,
            certificate,
            pem: pem.to_owned(),
            key_pem,
        })
    }

    /// Saves the certificate and key in `folder`. Only the owner can read the key.
    ///
    /// # Errors
    /// [`CertificateError::File`].
    pub fn save(&self, folder: &Path) -> Result<(), CertificateError> {
        let (certificate_file, key_file) = paths(folder);
        fs::create_dir_all(folder).map_err(|error| CertificateError::file("create", folder, error))?;
        // Write the certificate last, so that its presence implies the key's.
        files::write(&key_file, self.key_pem.as_bytes(), files::SECRET)
            .map_err(|error| CertificateError::file("write", &key_file, error))?;
        files::write(&certificate_file, self.pem.as_bytes(), files::PUBLIC)
            .map_err(|error| CertificateError::file("write", &certificate_file, error))
    }

    /// Loads the CA from `folder`.
    ///
    /// # Errors
    /// [`CertificateError`], which names the file.
    pub fn open(folder: &Path) -> Result<Self, CertificateError> {
        let (certificate_file, key_file) = paths(folder);
        let unusable =
            |reason: &dyn ToString| CertificateError::file("use", &certificate_file, reason.to_string());
        let bytes = files::read(&certificate_file)
            .map_err(|error| CertificateError::file("read", &certificate_file, error))?;
        let pem = String::from_utf8(bytes).map_err(|_| unusable(&"it is not PEM"))?;
        Self::assemble(&pem, key::read(&key_file)?).map_err(|reason| unusable(&reason))
    }

    /// Returns the CA certificate in PEM.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.pem
    }

    /// Returns the private key in PEM, for replicating the CA to another member.
    #[must_use]
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Returns the fingerprint of the CA certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certificate)
    }

    /// Issues a PEM node certificate for a signing request ([`super::NodeKey::signing_request`]). Uses only the
    /// request's public key; the CA sets all other fields.
    ///
    /// # Errors
    /// [`CertificateError::Request`] if the request is malformed or its signature is invalid.
    pub fn issue(
        &self,
        request: &[u8],
        lifetime: Duration,
        now: SystemTime,
    ) -> Result<String, CertificateError> {
        let request = CertificateSigningRequestDer::from(request);
        // Parsing also verifies the signature.
        let mut request = CertificateSigningRequestParams::from_der(&request)
            .map_err(|error| CertificateError::Request(error.to_string()))?;
        let mut parameters = base_params(now, lifetime)?;
        parameters.distinguished_name = common_name("PliantDB node");
        let uri = NODE_URI.try_into().map_err(CertificateError::generation)?;
        parameters.subject_alt_names = vec![SanType::URI(uri)];
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        parameters.use_authority_key_identifier_extension = true;
        request.params = parameters;
        let issued = request
            .signed_by(&self.issuer)
            .map_err(CertificateError::generation)?;
        Ok(issued.pem())
    }
}

impl Authority {
    /// Issues and saves a certificate for the local node, replacing any existing one. Creates the node's key if it is
    /// missing.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn issue_local(
        &self,
        files: CertificateFiles,
        lifetime: Duration,
        now: SystemTime,
    ) -> Result<Credentials, CertificateError> {
        let request = NodeKey::open_or_create(&files.key)?.signing_request()?;
        files.save(&self.issue(&request, lifetime, now)?, &self.pem)?;
        Credentials::open(files)
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("fingerprint", &self.fingerprint())
            .finish_non_exhaustive()
    }
}

fn paths(folder: &Path) -> (PathBuf, PathBuf) {
    (folder.join("authority.pem"), folder.join("authority-key.pem"))
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn base_params(now: SystemTime, lifetime: Duration) -> Result<CertificateParams, CertificateError> {
    let not_before = now.checked_sub(BACKDATE).unwrap_or(now);
    let not_after = now
        .checked_add(lifetime)
        .ok_or_else(|| CertificateError::generation("the certificate lifetime is too long"))?;
    let mut serial = [0; 16];
    aws_lc_rs::rand::fill(&mut serial)
        .map_err(|_| CertificateError::generation("the random number generator failed"))?;
    // Serial numbers must be positive.
    serial
        .iter_mut()
        .take(1)
        .for_each(|byte| *byte = *byte & 0x7f | 0x40);
    let mut parameters = CertificateParams::default();
    parameters.not_before = not_before.into();
    parameters.not_after = not_after.into();
    parameters.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(parameters)
}
