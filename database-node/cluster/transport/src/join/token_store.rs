//! The store of issued join tokens: their hashes, expiry times and use.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pliantdb_core::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::token::JoinToken;
use crate::certificates::{CertificateError, Fingerprint, files};

const MAX_TOKENS: usize = 1000;
/// How long an expired token is retained, so that the error can say that it expired.
const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_LIFETIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The version of the file format.
const VERSION: u32 = 1;

/// An error redeeming or creating a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// This node did not issue the token, or it expired long ago.
    #[error(
        "the token is not known to this node; it is too old or was created on another node. Create a new \
         token and join through the node that created it"
    )]
    Unknown,
    #[error("the token has expired; create a new one")]
    Expired,
    /// Another node has joined with it.
    #[error("the token was already used by a node with another key; create a new token for each node")]
    Used,
    /// The token could not be created.
    #[error("{0}")]
    NotCreated(String),
    /// The file cannot be read or written.
    #[error("cannot {action} {}: {reason}", .path.display())]
    File {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
}

/// The join tokens that this node has issued, stored in a file as hashes. A used token stays used across restarts. Only
/// one process may have the file open.
#[derive(Debug)]
pub struct JoinTokens {
    path: PathBuf,
    records: Mutex<Vec<TokenRecord>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct TokenRecord {
    /// The hash of the secret, in hexadecimal. The secret is 32 random bytes, so a fast hash is safe.
    sha256: String,
    /// Seconds since the Unix epoch.
    expires: u64,
    /// The hash of the public key that redeemed the token. The same key may retry, in case the response was lost.
    used_by: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct TokenFile {
    version: u32,
    tokens: Vec<TokenRecord>,
}

impl JoinTokens {
    /// Opens the store. The file is created with the first token.
    ///
    /// # Errors
    /// [`TokenError::File`].
    pub fn open(path: &Path) -> Result<Self, TokenError> {
        let failed = |action, reason: &dyn ToString| file_error(action, path, reason);
        let records = match files::read(path) {
            Ok(bytes) => {
                let file: TokenFile =
                    serde_json::from_slice(&bytes).map_err(|error| failed("use", &error))?;
                if file.version != VERSION {
                    let reason = format!(
                        "unsupported file version {}; this build supports {VERSION}",
                        file.version
                    );
                    return Err(failed("use", &reason));
                }
                file.tokens
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(failed("read", &error)),
        };
        Ok(Self {
            path: path.to_owned(),
            records: Mutex::new(records),
        })
    }

    /// Creates a token for a CA ([`crate::Authority::fingerprint`]) that is valid for `lifetime`. Blocks until it is
    /// durable.
    ///
    /// # Errors
    /// [`TokenError::NotCreated`] or [`TokenError::File`].
    pub fn create(
        &self,
        authority: Fingerprint,
        lifetime: Duration,
        now: SystemTime,
    ) -> Result<JoinToken, TokenError> {
        if lifetime.is_zero() || lifetime > MAX_LIFETIME {
            return Err(TokenError::NotCreated(format!(
                "invalid token lifetime {lifetime:?}; it must be positive and at most {MAX_LIFETIME:?}"
            )));
        }
        let not_created = |error: CertificateError| TokenError::NotCreated(error.to_string());
        let token = JoinToken::generate(authority).map_err(not_created)?;
        let record = TokenRecord {
            sha256: Fingerprint::of(&token.secret).to_string(),
            expires: seconds(now).saturating_add(lifetime.as_secs().max(1)),
            used_by: None,
        };
        self.update(now, |all| {
            if all.len() >= MAX_TOKENS {
                return Err(TokenError::NotCreated(format!(
                    "the limit of {MAX_TOKENS} join tokens is reached; tokens are removed one day after they expire"
                )));
            }
            all.push(record);
            Ok(())
        })?;
        Ok(token)
    }

    /// Durably marks a token as used by the public key whose hash is `key`. The same key may redeem it again until it
    /// expires.
    pub(crate) fn redeem(&self, secret: &[u8], key: Fingerprint, now: SystemTime) -> Result<(), TokenError> {
        let (sha256, key) = (Fingerprint::of(secret).to_string(), key.to_string());
        {
            let all = self.records.lock();
            // Avoid a disk write for an invalid or repeated request.
            let found = all
                .iter()
                .find(|record| record.sha256 == sha256)
                .ok_or(TokenError::Unknown)?;
            if found.is_used_by(&key, now)? {
                return Ok(());
            }
        }
        self.update(now, |all| {
            let mut all = all.iter_mut();
            let found = all
                .find(|record| record.sha256 == sha256)
                .ok_or(TokenError::Unknown)?;
            if !found.is_used_by(&key, now)? {
                found.used_by = Some(key);
            }
            Ok(())
        })
    }

    /// Applies a change on disk first, then in memory.
    fn update(
        &self,
        now: SystemTime,
        change: impl FnOnce(&mut Vec<TokenRecord>) -> Result<(), TokenError>,
    ) -> Result<(), TokenError> {
        let mut records = self.records.lock();
        let mut changed = records.clone();
        let cutoff = seconds(now).saturating_sub(RETENTION.as_secs());
        changed.retain(|record| record.expires > cutoff);
        change(&mut changed)?;
        let file = TokenFile {
            version: VERSION,
            tokens: changed,
        };
        let failed = |reason: &dyn ToString| file_error("write", &self.path, reason);
        let bytes = serde_json::to_vec(&file).map_err(|error| failed(&error))?;
        files::write(&self.path, &bytes, files::SECRET).map_err(|error| failed(&error))?;
        *records = file.tokens;
        Ok(())
    }
}

impl TokenRecord {
    /// Whether this key has already redeemed the token. Fails if the key may not redeem it.
    fn is_used_by(&self, key: &str, now: SystemTime) -> Result<bool, TokenError> {
        if seconds(now) >= self.expires {
            return Err(TokenError::Expired);
        }
        match &self.used_by {
            Some(used_by) if used_by != key => Err(TokenError::Used),
            used_by => Ok(used_by.is_some()),
        }
    }
}

fn seconds(now: SystemTime) -> u64 {
    let since = now.duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

fn file_error(action: &'static str, path: &Path, reason: &dyn ToString) -> TokenError {
    TokenError::File {
        action,
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn key(name: &str) -> Fingerprint {
        Fingerprint::of(name.as_bytes())
    }

    #[test]
    fn token_is_single_use_and_expires_across_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tokens.json");
        let tokens = JoinTokens::open(&path).unwrap();
        let authority = key("authority");
        let used = tokens.create(authority, HOUR, now()).unwrap();
        let unused = tokens.create(authority, HOUR, now()).unwrap();
        assert_eq!(tokens.redeem(&used.secret, key("a"), now()), Ok(()));
        for tokens in [tokens, JoinTokens::open(&path).unwrap()] {
            assert_eq!(
                tokens.redeem(&used.secret, key("b"), now()),
                Err(TokenError::Used)
            );
            // The same key may retry, in case the response was lost.
            assert_eq!(tokens.redeem(&used.secret, key("a"), now() + HOUR / 2), Ok(()));
            assert_eq!(
                tokens.redeem(&used.secret, key("a"), now() + HOUR),
                Err(TokenError::Expired)
            );
            assert_eq!(
                tokens.redeem(&unused.secret, key("b"), now() + HOUR),
                Err(TokenError::Expired)
            );
            assert_eq!(tokens.redeem(&[7; 32], key("b"), now()), Err(TokenError::Unknown));
        }
        let tokens = JoinTokens::open(&path).unwrap();
        assert_eq!(tokens.redeem(&unused.secret, key("b"), now()), Ok(()));

        // The file holds only hashes, and only its owner can read it.
        let text = fs::read_to_string(&path).unwrap();
        for token in [&used, &unused] {
            let revealed = token.reveal();
            let (_, secret) = revealed.split_at(revealed.len() - 40);
            assert!(!text.contains(secret) && text.contains(&Fingerprint::of(&token.secret).to_string()));
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        // Tokens are purged after the retention period.
        tokens
            .create(authority, HOUR, now() + RETENTION + 2 * HOUR)
            .unwrap();
        assert_eq!(
            tokens.redeem(&used.secret, key("a"), now()),
            Err(TokenError::Unknown)
        );
    }

    #[test]
    fn rejects_invalid_lifetimes_and_corrupt_files() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tokens.json");
        let tokens = JoinTokens::open(&path).unwrap();
        for lifetime in [Duration::ZERO, 2 * MAX_LIFETIME] {
            let refused = tokens.create(key("authority"), lifetime, now());
            assert!(matches!(refused, Err(TokenError::NotCreated(_))), "{refused:?}");
        }
        for text in ["", "{}", "[1]", r#"{"version":2,"tokens":[]}"#] {
            fs::write(&path, text).unwrap();
            let error = JoinTokens::open(&path).unwrap_err().to_string();
            assert!(error.contains("tokens.json"), "{error}");
        }
    }
}
