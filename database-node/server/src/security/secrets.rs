//! Random tokens, and their hashes.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pliantdb_core::Error;
use pliantdb_core::protocol::Secret;

/// The SHA-256 of a token. A fast hash suffices, because tokens have 256 random bits.
pub(crate) type TokenHash = [u8; 32];

/// Cryptographically secure random bytes.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes)
        .map_err(|_| Error::Storage("the system's random number generator failed".to_owned()))?;
    Ok(bytes)
}

/// Generates a token of 256 random bits, with a prefix that identifies its kind.
pub(crate) fn new_token(prefix: &str) -> Result<Secret, Error> {
    Ok(Secret::new(format!(
        "{prefix}{}",
        URL_SAFE_NO_PAD.encode(random::<32>()?)
    )))
}

pub(crate) fn hash(bytes: &[u8]) -> TokenHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}
