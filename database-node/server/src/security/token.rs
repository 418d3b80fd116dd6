//! The static bearer token, read from a file.

use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pliantdb_core::protocol::Secret;
use pliantdb_core::sync::RwLock;
use subtle::ConstantTimeEq;

use crate::config::MIN_TOKEN_LENGTH;

const MAX_LENGTH: usize = 4096;
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// A token file cannot be used. The message never contains the file's content.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file cannot be read.
    #[error("cannot read the token file {}: {reason}", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        reason: io::Error,
    },
    /// The content is not a valid token.
    #[error(
        "the token file {} does not contain a valid token: expected one line of {MIN_TOKEN_LENGTH} to {MAX_LENGTH} \
         printable ASCII characters without spaces, found {length} bytes",
        .path.display()
    )]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The length of the content, excluding surrounding whitespace.
        length: usize,
    },
}

#[derive(Clone)]
struct Token(Vec<u8>);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

/// The most recently loaded token.
#[derive(Debug, Clone)]
pub(crate) struct TokenFile {
    path: PathBuf,
    current: Arc<RwLock<Token>>,
    /// Incremented whenever the token changes.
    generation: Arc<AtomicU64>,
    rotated_at: Arc<RwLock<Instant>>,
}

impl TokenFile {
    pub(crate) fn open(path: &Path) -> Result<Self, TokenError> {
        let token = read(path)?;
        Ok(Self {
            path: path.to_owned(),
            current: Arc::new(RwLock::new(token)),
            generation: Arc::default(),
            rotated_at: Arc::new(RwLock::new(Instant::now())),
        })
    }

    /// Compares `presented` with the token in constant time. Returns the token's generation on a match.
    pub(crate) fn verify(&self, presented: &[u8]) -> Option<u64> {
        let current = self.current.read();
        let is_token: bool = current.0.ct_eq(presented).into();
        is_token.then(|| self.generation())
    }

    /// An accepted token stays valid until the generation changes.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether the open connection of a stateless process may still use this generation. Its pod may get a new Secret later.
    pub(crate) fn is_recent(&self, generation: u64) -> bool {
        const GRACE_PERIOD: Duration = Duration::from_secs(300);
        generation == self.generation()
            || (generation + 1 == self.generation() && self.rotated_at.read().elapsed() < GRACE_PERIOD)
    }

    pub(crate) fn secret(&self) -> Secret {
        Secret::new(String::from_utf8_lossy(&self.current.read().0))
    }

    /// Reloads the file periodically and never returns. The last valid token stays in use while the file is missing or
    /// invalid, so that a failed rotation does not lock clients out.
    ///
    /// Polling is simpler than inotify, and follows the symlinks that Kubernetes swaps to update a Secret.
    pub(crate) async fn watch(self) {
        let mut is_failing = false;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let path = self.path.clone();
            match tokio::task::spawn_blocking(move || read(&path)).await {
                Ok(Ok(token)) => {
                    is_failing = false;
                    let mut current = self.current.write();
                    if current.0 != token.0 {
                        *current = token;
                        *self.rotated_at.write() = Instant::now();
                        self.generation.fetch_add(1, Ordering::AcqRel);
                        tracing::info!("Reloaded the token file; the new token is active");
                    }
                }
                Ok(Err(error)) if !is_failing => {
                    is_failing = true;
                    tracing::error!(%error, "Failed to reload the token file; keeping the previous token");
                }
                _ => {}
            }
        }
    }
}

fn read(path: &Path) -> Result<Token, TokenError> {
    let unreadable = |reason| TokenError::Unreadable {
        path: path.to_owned(),
        reason,
    };
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(unreadable)?;
    file.take(2 * MAX_LENGTH as u64)
        .read_to_end(&mut bytes)
        .map_err(unreadable)?;
    let token = bytes.trim_ascii();
    let is_valid =
        (MIN_TOKEN_LENGTH..=MAX_LENGTH).contains(&token.len()) && token.iter().all(u8::is_ascii_graphic);
    if is_valid {
        Ok(Token(token.to_vec()))
    } else {
        Err(TokenError::Invalid {
            path: path.to_owned(),
            length: token.len(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::TokenFile;

    #[test]
    fn accepts_its_token_only() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "0123456789abcdef\n").unwrap();
        let token = TokenFile::open(file.path()).unwrap();
        assert_eq!(token.verify(b"0123456789abcdef"), Some(0));
        for wrong in [
            &b""[..],
            b"0123456789abcdeF",
            b"0123456789abcdef0",
            b"0123456789abcdef\n",
        ] {
            assert_eq!(token.verify(wrong), None);
        }
        assert!(!format!("{token:?}").contains("0123"));
    }

    #[test]
    fn refuses_files_without_a_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for content in [
            "",
            "\n",
            "tooshort",
            "two words of some length",
            "ünprintable-ünprintable",
            &"x".repeat(5000),
        ] {
            std::fs::write(file.path(), content).unwrap();
            let error = TokenFile::open(file.path()).unwrap_err().to_string();
            assert!(
                error.contains("16 to 4096") && !error.contains("words"),
                "{error}"
            );
        }
        assert!(TokenFile::open(std::path::Path::new("/not/there")).is_err());
    }
}
