//! Password hashing with Argon2id, with bounded concurrency.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Algorithm, Argon2, Params, Version};
use pliantdb_core::protocol::Secret;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Error, UserName};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::security::secrets::{TokenHash, hash, random};

/// OWASP's recommendation for Argon2id: 19 MiB, two passes, one lane.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
const LANES: u32 = 1;
/// Each hash takes a CPU core and [`MEMORY_KIB`] of memory.
const MAX_CONCURRENT: usize = 2;
/// Further requests fail with [`Error::Busy`].
const MAX_WAITING: usize = 64;
/// In characters.
const MIN_LENGTH: usize = 8;
const MAX_BYTES: usize = 1024;
/// How long a verified password is cached, so that clients that send it with every request do not wait for a hash each
/// time.
const CACHE_TTL: Duration = Duration::from_secs(300);
const MAX_CACHED: usize = 1024;

pub(super) struct Passwords {
    permits: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    /// Recently verified passwords, as keyed hashes of the password and its stored hash. The key is random per process.
    verified: Mutex<HashMap<TokenHash, Instant>>,
    key: [u8; 32],
}

impl Passwords {
    pub(super) fn new() -> Result<Self, Error> {
        Ok(Self {
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT)),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            verified: Mutex::default(),
            key: random()?,
        })
    }

    /// Hashes a new password into a PHC string.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a password that is too short or too long, and [`Error::Busy`].
    pub(super) async fn hash(&self, password: &Secret) -> Result<Secret, Error> {
        let (characters, bytes) = (password.expose().chars().count(), password.expose().len());
        if characters < MIN_LENGTH || bytes > MAX_BYTES {
            return Err(Error::Invalid(format!(
                "the password has {characters} characters and {bytes} bytes; choose one of at least {MIN_LENGTH} characters and \
                 at most {MAX_BYTES} bytes"
            )));
        }
        let (password, salt) = (password.clone(), random::<16>()?);
        self.run(move || {
            let hash: Result<PasswordHash, _> =
                argon2()?.hash_password_with_salt(password.expose().as_bytes(), &salt);
            let hash = hash.map_err(|error| Error::Storage(format!("cannot hash the password: {error}")))?;
            Ok(Secret::new(hash.to_string()))
        })
        .await
    }

    /// Verifies a password against `hash`. Without a hash it returns `false` after the same work, to hide whether the
    /// user exists.
    pub(super) async fn verify(&self, password: &Secret, hash: Option<&Secret>) -> Result<bool, Error> {
        if password.expose().len() > MAX_BYTES {
            return Ok(false);
        }
        let (password, hash) = (password.clone(), hash.cloned());
        self.run(move || {
            let (argon2, bytes) = (argon2()?, password.expose().as_bytes());
            let Some(hash) = hash else {
                let _: Result<PasswordHash, _> = argon2.hash_password_with_salt(bytes, &[0; 16]);
                return Ok(false);
            };
            let hash = PasswordHash::new(hash.expose())
                .map_err(|error| Error::Storage(format!("cannot parse a stored password hash: {error}")))?;
            Ok(argon2.verify_password(bytes, &hash).is_ok())
        })
        .await
    }

    /// Whether the password was recently verified against `hash`.
    pub(super) fn is_cached(&self, password: &Secret, hash: &Secret) -> bool {
        let verified = self.verified.lock();
        let at = verified.get(&self.cache_key(password, hash));
        at.is_some_and(|at| at.elapsed() < CACHE_TTL)
    }

    /// Records that the password matches `hash`.
    pub(super) fn cache(&self, password: &Secret, hash: &Secret) {
        let cache_key = self.cache_key(password, hash);
        let mut verified = self.verified.lock();
        if verified.len() >= MAX_CACHED {
            verified.retain(|_, at| at.elapsed() < CACHE_TTL);
        }
        if verified.len() >= MAX_CACHED {
            verified.clear();
        }
        verified.insert(cache_key, Instant::now());
    }

    /// Identifies a login attempt without revealing its password. `stored` is the user's current password hash.
    pub(super) fn fingerprint(
        &self,
        user: &UserName,
        password: &Secret,
        stored: Option<&Secret>,
    ) -> TokenHash {
        let parts = [
            user.as_str(),
            password.expose(),
            stored.map_or("", Secret::expose),
        ];
        hash(&[&self.key, parts.map(|part| hash(part.as_bytes())).as_flattened()].concat())
    }

    fn cache_key(&self, password: &Secret, stored: &Secret) -> TokenHash {
        let (password, stored) = (
            hash(password.expose().as_bytes()),
            hash(stored.expose().as_bytes()),
        );
        hash(&[self.key, password, stored].concat())
    }

    /// Runs a hashing job on the blocking pool.
    async fn run<T: Send + 'static>(
        &self,
        run: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let _waiting = Arc::clone(&self.waiting)
            .try_acquire_owned()
            .map_err(|_| Error::Busy)?;
        let permit = Arc::clone(&self.permits)
            .acquire_owned()
            .await
            .map_err(|_| Error::Closed)?;
        // The job owns the permit, so the limit holds even if the caller is cancelled.
        let result = tokio::task::spawn_blocking(move || {
            let result = run();
            drop(permit);
            result
        });
        result.await.unwrap_or(Err(Error::Closed))
    }
}

fn argon2() -> Result<Argon2<'static>, Error> {
    let params = Params::new(MEMORY_KIB, PASSES, LANES, None)
        .map_err(|error| Error::Storage(format!("invalid Argon2 parameters: {error}")))?;
    Ok(Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn verifies_only_the_correct_password() {
        let passwords = Passwords::new().unwrap();
        let secret = Secret::new("correct horse");
        let hash = passwords.hash(&secret).await.unwrap();
        assert!(
            hash.expose().starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{}",
            hash.expose()
        );
        assert_ne!(passwords.hash(&secret).await.unwrap(), hash, "salted");
        assert!(passwords.verify(&secret, Some(&hash)).await.unwrap());
        for wrong in ["", "correct hors", "correct horse "] {
            assert!(!passwords.verify(&Secret::new(wrong), Some(&hash)).await.unwrap());
        }
        assert!(!passwords.verify(&secret, None).await.unwrap());
        assert!(!passwords.is_cached(&secret, &hash));
        passwords.cache(&secret, &hash);
        assert!(passwords.is_cached(&secret, &hash));
        assert!(!passwords.is_cached(&Secret::new("another"), &hash));
        let new = passwords.hash(&Secret::new("another password")).await.unwrap();
        assert!(!passwords.is_cached(&secret, &new), "the password was changed");
    }

    #[tokio::test]
    async fn rejects_too_short_and_too_long_passwords() {
        let passwords = Passwords::new().unwrap();
        for invalid in ["", "seven c", &"x".repeat(1025)] {
            let refused = passwords
                .hash(&Secret::new(invalid))
                .await
                .unwrap_err()
                .to_string();
            assert!(
                refused.contains("at least 8") && !refused.contains("seven"),
                "{refused}"
            );
        }
    }
}
