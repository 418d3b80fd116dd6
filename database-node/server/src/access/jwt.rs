//! Verifies externally issued JSON Web Tokens (RFC 7519) against the public keys in a JWKS file (RFC 7517).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use jsonwebtoken::{Validation, decode, decode_header};
use pliantdb_core::protocol::Secret;
use pliantdb_core::sync::RwLock;
use serde_json::{Map, Value};

use super::claims::{Claims, LEEWAY_S};
use super::jwks::{JwksError, KeySet};
use super::jwks_source::Source;
use crate::config::{ClaimSettings, Settings};

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// How often a URL is fetched while it responds and every token finds its key.
const FETCH_INTERVAL: Duration = Duration::from_secs(300);

pub(crate) struct JwtVerifier {
    source: Source,
    /// Set when the keys may be outdated, so that a URL is fetched at the next reload.
    is_stale: AtomicBool,
    audience: String,
    issuer: String,
    claims: ClaimSettings,
    keys: RwLock<Arc<KeySet>>,
}

impl JwtVerifier {
    /// `None` if the settings do not enable JWTs.
    pub(super) fn from_settings(
        settings: &Settings,
        claims: ClaimSettings,
    ) -> Result<Option<Self>, JwksError> {
        let (Some(issuer), Some(audience)) = (&settings.jwt_issuer, &settings.jwt_audience) else {
            return Ok(None);
        };
        let source = match &settings.jwks_file {
            Some(path) => Source::new(path),
            None => Source::issuer(issuer),
        };
        Self::open(source, audience, issuer, claims).map(Some)
    }

    fn open(source: Source, audience: &str, issuer: &str, claims: ClaimSettings) -> Result<Self, JwksError> {
        // An embedding program may enable several crypto providers. If it has installed one, that one stays.
        let _ = jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER.install_default();
        let name = source.name();
        let read = KeySet::read(&source).and_then(|keys| keys.require_usable_key(&name).map(|()| keys));
        let is_stale = AtomicBool::new(read.is_err());
        let keys = match read {
            Ok(keys) => {
                keys.log_problems(&name, None);
                keys
            }
            // An outage of the identity provider must not keep the database from starting.
            Err(error) if source.is_remote() => {
                tracing::error!(%error, "Cannot fetch the JWKS; JWTs are rejected until a retry succeeds");
                KeySet::default()
            }
            Err(error) => return Err(error),
        };
        Ok(Self {
            source,
            is_stale,
            audience: audience.to_owned(),
            issuer: issuer.to_owned(),
            claims,
            keys: RwLock::new(Arc::new(keys)),
        })
    }

    /// Checks a token's signature, validity period, issuer and claims. The error is the reason to give to the client.
    pub(super) fn verify(&self, token: &Secret) -> Result<Arc<Claims>, String> {
        let (token, keys) = (token.expose(), Arc::clone(&self.keys.read()));
        keys.verified
            .get_or_verify(token, super::now_s(), || self.verify_with(&keys, token))
    }

    fn verify_with(&self, keys: &KeySet, token: &str) -> Result<Claims, String> {
        let header = decode_header(token).map_err(|error| error.to_string())?;
        let key = keys.find(header.kid.as_deref(), header.alg);
        let key = key.inspect_err(|_| self.is_stale.store(true, Ordering::Relaxed))?;
        // The key was selected only if it allows this algorithm.
        let mut validation = Validation::new(header.alg);
        validation.leeway = LEEWAY_S;
        validation.validate_nbf = true;
        // `Claims::check` checks the audience, which can be in another claim.
        validation.validate_aud = false;
        validation.set_issuer(&[&self.issuer]);
        validation.set_required_spec_claims(&["exp", "iss"]);
        let token =
            decode::<Map<String, Value>>(token, key, &validation).map_err(|error| error.to_string())?;
        Claims::check(token.claims, &self.audience, &self.claims)
    }

    /// Reloads the file periodically and never returns. The last valid keys stay in use while it is missing or
    /// malformed.
    pub(super) async fn watch(&self) {
        let (mut is_failing, mut read_at) = (false, Instant::now());
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let is_due = self.is_stale.swap(false, Ordering::Relaxed) || read_at.elapsed() >= FETCH_INTERVAL;
            if self.source.is_remote() && !is_due && !is_failing {
                continue;
            }
            read_at = Instant::now();
            let source = self.source.clone();
            match tokio::task::spawn_blocking(move || KeySet::read(&source)).await {
                Ok(Ok(keys)) => {
                    is_failing = false;
                    self.replace_keys(keys);
                }
                Ok(Err(error)) if !is_failing => {
                    is_failing = true;
                    tracing::error!(%error, "Failed to reload the JWKS file; keeping the previous keys");
                }
                _ => {}
            }
        }
    }

    /// Takes over a well-formed set even if it has no usable key, so that withdrawn keys stop working.
    fn replace_keys(&self, keys: KeySet) {
        let keys = Arc::new(keys);
        let mut current = self.keys.write();
        if current.has_same_keys(&keys) {
            return;
        }
        let previous = std::mem::replace(&mut *current, Arc::clone(&keys));
        drop(current);
        keys.log_problems(&self.source.name(), Some(&previous));
    }
}

#[cfg(test)]
mod tests;
