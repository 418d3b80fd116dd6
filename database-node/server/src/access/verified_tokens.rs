//! Remembers the JWTs that one key set has verified. A client reuses its token, and a signature check costs more than a read.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::claims::Claims;

/// The total length of the remembered tokens, which bounds the memory for their claims.
const CAPACITY_BYTES: u64 = 4 << 20;
const TYPICAL_TOKEN_BYTES: u64 = 1 << 10;

/// By the token's hash, so that no credential stays in memory.
pub(super) struct VerifiedTokens(Cache<Vec<u8>, Entry, TokenLength>);

#[derive(Clone)]
struct Entry {
    claims: Arc<Claims>,
    token_bytes: u64,
}

#[derive(Clone)]
struct TokenLength;

impl Weighter<Vec<u8>, Entry> for TokenLength {
    fn weight(&self, _: &Vec<u8>, entry: &Entry) -> u64 {
        entry.token_bytes
    }
}

impl Default for VerifiedTokens {
    fn default() -> Self {
        let tokens = (CAPACITY_BYTES / TYPICAL_TOKEN_BYTES) as usize;
        Self(Cache::with_weighter(tokens, CAPACITY_BYTES, TokenLength))
    }
}

impl VerifiedTokens {
    /// Calls `verify` unless the token has passed before and is unexpired at `now_s`.
    pub(super) fn get_or_verify(
        &self,
        token: &str,
        now_s: u64,
        verify: impl FnOnce() -> Result<Claims, String>,
    ) -> Result<Arc<Claims>, String> {
        let hash = digest(&SHA256, token.as_bytes());
        if let Some(entry) = self.0.get(hash.as_ref())
            && entry.claims.is_valid_at(now_s)
        {
            return Ok(entry.claims);
        }
        let claims = Arc::new(verify()?);
        let entry = Entry {
            claims: Arc::clone(&claims),
            token_bytes: token.len() as u64,
        };
        self.0.insert(hash.as_ref().to_vec(), entry);
        Ok(claims)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::ClaimSettings;

    #[test]
    fn only_an_unexpired_token_that_has_passed_skips_verification() {
        let tokens = VerifiedTokens::default();
        let payload = json!({"sub": "ada", "aud": "app", "exp": 1000});
        let accept = || {
            Claims::check(
                payload.as_object().unwrap().clone(),
                "app",
                &ClaimSettings::default(),
            )
        };
        let refuse = || Err("refused".to_owned());
        assert!(tokens.get_or_verify("one", 0, refuse).is_err());
        assert!(tokens.get_or_verify("one", 0, accept).is_ok());
        assert_eq!(tokens.get_or_verify("one", 999, refuse).unwrap().sub, "ada");
        assert!(tokens.get_or_verify("other", 999, refuse).is_err());
        assert!(tokens.get_or_verify("one", 2000, refuse).is_err());
    }
}
