//! JSON Web Key Sets (RFC 7517): the public keys that verify JWTs.

use std::path::{Path, PathBuf};

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use pliantdb_core::shorten;
use serde::Deserialize;
use serde_json::Value;

use super::jwks_source::Source;
use super::verified_tokens::VerifiedTokens;

const RSA: &[Algorithm] = &[
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
];

/// A JWKS file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("the JWKS file {} cannot be used: {reason}", .path.display())]
pub struct JwksError {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub reason: String,
}

/// The usable signing keys of a file.
#[derive(Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
    /// Describes each unsupported key, without its key material.
    skipped: Vec<String>,
    published: Vec<Value>,
    /// Part of the set, so that a token is verified again after any change of the keys.
    pub(super) verified: VerifiedTokens,
}

struct Key {
    id: Option<String>,
    /// Always asymmetric, so a token cannot turn the public key into an HMAC secret.
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// Keys are parsed one by one, because an unsupported key must not invalidate the set (RFC 7517, section 5).
#[derive(Deserialize)]
struct RawSet {
    keys: Vec<Value>,
}

impl KeySet {
    /// # Errors
    /// [`JwksError`] if the file is unreadable or is not a key set.
    pub(super) fn read(source: &Source) -> Result<Self, JwksError> {
        let parse = |text: String| {
            serde_json::from_str(&text).map_err(|error| format!("it is not a JSON Web Key Set: {error}"))
        };
        let raw = source.read().and_then(parse);
        raw.map(Self::from_raw).map_err(|reason| JwksError {
            path: source.name(),
            reason,
        })
    }

    fn from_raw(raw: RawSet) -> Self {
        let mut set = Self::default();
        for (index, value) in raw.keys.iter().enumerate() {
            match parse_key(value) {
                Ok(key) => set.keys.extend(key),
                Err(reason) => {
                    let id = shorten(value.get("kid").and_then(Value::as_str).unwrap_or_default());
                    set.skipped.push(format!("keys[{index}] (kid {id:?}): {reason}"));
                }
            }
        }
        set.published = raw.keys;
        set
    }

    pub(super) fn has_same_keys(&self, other: &Self) -> bool {
        self.published == other.published
    }

    /// # Errors
    /// [`JwksError`] if no token could ever be verified.
    pub(super) fn require_usable_key(&self, path: &Path) -> Result<(), JwksError> {
        if !self.keys.is_empty() {
            return Ok(());
        }
        let summary = "it has no usable signing key; add an RSA, P-256, P-384 or Ed25519 public key";
        let details = self.skipped.iter().take(5).map(String::as_str);
        Err(JwksError {
            path: path.to_owned(),
            reason: std::iter::once(summary)
                .chain(details)
                .collect::<Vec<_>>()
                .join("; "),
        })
    }

    /// Logs the problems that the `previous` version of the file did not have.
    pub(super) fn log_problems(&self, path: &Path, previous: Option<&Self>) {
        let path = path.display();
        if previous.is_none_or(|previous| previous.skipped != self.skipped) {
            for key in &self.skipped {
                tracing::warn!(%path, key, "Skipping an unsupported key in the JWKS file");
            }
        }
        if self.keys.is_empty() && previous.is_none_or(|previous| !previous.keys.is_empty()) {
            tracing::error!(%path, "The JWKS file has no usable signing key; all JWTs are rejected");
        }
    }

    /// The key for a token's `kid` and `alg`. A token may omit `kid` if the set has one key.
    ///
    /// # Errors
    /// The reason to give to the client.
    pub(super) fn find(&self, id: Option<&str>, algorithm: Algorithm) -> Result<&DecodingKey, &'static str> {
        let is_named = |key: &&Key| match id {
            Some(_) => key.id.as_deref() == id,
            None => self.keys.len() == 1,
        };
        // Keys of different types may share an id (RFC 7517, section 4.5).
        let mut named = self.keys.iter().filter(is_named).peekable();
        named
            .peek()
            .ok_or("no key in the JWKS file matches its \"kid\"")?;
        let key = named.find(|key| key.algorithms.contains(&algorithm));
        key.map(|key| &key.key)
            .ok_or("its key does not allow its algorithm")
    }
}

/// Returns `None` for a key that is not meant for signatures.
fn parse_key(value: &Value) -> Result<Option<Key>, &'static str> {
    const MALFORMED: &str = "the key is malformed";
    let jwk = Jwk::deserialize(value).map_err(|_| MALFORMED)?;
    let (usage, operations) = (&jwk.common.public_key_use, &jwk.common.key_operations);
    let is_signing = |operation| matches!(operation, &KeyOperations::Verify | &KeyOperations::Sign);
    if *usage == Some(PublicKeyUse::Encryption)
        || operations
            .as_ref()
            .is_some_and(|operations| !operations.iter().any(is_signing))
    {
        return Ok(None);
    }
    let mut algorithms = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => RSA.to_vec(),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => vec![Algorithm::ES256],
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => vec![Algorithm::ES384],
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            vec![Algorithm::EdDSA]
        }
        _ => return Err("its \"kty\" or \"crv\" is not supported"),
    };
    if let Some(declared) = jwk.common.key_algorithm {
        let declared = Algorithm::try_from(declared).ok();
        algorithms.retain(|algorithm| Some(*algorithm) == declared);
    }
    if algorithms.is_empty() {
        return Err("its \"alg\" is not supported or does not match its type");
    }
    Ok(Some(Key {
        key: DecodingKey::from_jwk(&jwk).map_err(|_| MALFORMED)?,
        id: jwk.common.key_id,
        algorithms,
    }))
}
