//! Join tokens and their string form.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::certificates::{CertificateError, Fingerprint};

const PREFIX: &str = "pliant-join-v1.";
/// The length in bytes of both the fingerprint and the secret.
const PART_LENGTH: usize = 32;

/// A single-use credential for obtaining a node certificate. It holds the CA's fingerprint, which authenticates the
/// cluster, and a secret, which authenticates the joining node.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub(crate) authority: Fingerprint,
    pub(crate) secret: [u8; PART_LENGTH],
}

/// The string is not a join token. The error omits the input, which may contain most of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "malformed join token: expected {PREFIX:?} followed by {} letters, digits, - and _; copy the whole token",
    (2 * PART_LENGTH * 4).div_ceil(3)
)]
pub struct MalformedToken;

impl JoinToken {
    pub(crate) fn generate(authority: Fingerprint) -> Result<Self, CertificateError> {
        let mut secret = [0; PART_LENGTH];
        rand::fill(&mut secret)
            .map_err(|_| CertificateError::generation("the random number generator failed"))?;
        Ok(Self { authority, secret })
    }

    /// Returns the token as a string, including its secret.
    #[must_use]
    pub fn reveal(&self) -> String {
        let bytes = [self.authority.0, self.secret].concat();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for JoinToken {
    type Err = MalformedToken;

    fn from_str(text: &str) -> Result<Self, MalformedToken> {
        let text = text.trim().strip_prefix(PREFIX).ok_or(MalformedToken)?;
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| MalformedToken)?;
        let (authority, secret) = bytes.split_first_chunk::<PART_LENGTH>().ok_or(MalformedToken)?;
        Ok(Self {
            authority: Fingerprint(*authority),
            secret: secret.try_into().map_err(|_| MalformedToken)?,
        })
    }
}

/// Omits the secret.
impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("authority", &self.authority)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn round_trips_and_debug_hides_the_secret() {
        let token = JoinToken::generate(Fingerprint::of(b"authority")).unwrap();
        let text = token.reveal();
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        let secret = text.strip_prefix(PREFIX).unwrap();
        assert!(!format!("{token:?}").contains(&secret[43..]));
        assert_ne!(JoinToken::generate(token.authority).unwrap(), token);
    }

    #[test]
    fn rejects_truncated_or_extended_tokens() {
        let text = JoinToken::generate(Fingerprint::of(b"authority"))
            .unwrap()
            .reveal();
        for end in 0..text.len() {
            assert_eq!(text[..end].parse::<JoinToken>(), Err(MalformedToken));
        }
        assert_eq!(format!("{text}AA").parse::<JoinToken>(), Err(MalformedToken));
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in ".*", rest in "[A-Za-z0-9_-]{80,90}") {
            let _ = text.parse::<JoinToken>();
            let _ = format!("{PREFIX}{rest}").parse::<JoinToken>();
        }
    }
}
