//! The key of a cluster's backups and archive.
//!
//! ```text
//! object: ciphertext | tag (16) | nonce (24)
//! ```
//! The cipher is XAES-256-GCM, and the nonce is a truncated HMAC-SHA-256 of the plaintext. Equal blocks therefore yield equal
//! objects, which backups share. That reveals which blocks are equal.

use aws_lc_rs::aead::Aad;
use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::secret_key::{NONCE_LEN, OVERHEAD};
use super::{KeyVault, SecretKey, VaultError};

/// Precedes the wrapped secret, so that a client cannot pass off a wrapped directory key as a backup key.
const PURPOSE: &[u8] = b"backup 1";

/// Why a backup key is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// No master key was given.
    #[error("the backup is encrypted with the master key {needed}; pass that key with --master-key-file")]
    Missing {
        /// The id of the required master key.
        needed: String,
    },
    /// Another master key was given.
    #[error("the backup is encrypted with the master key {needed}, but {given} was given; use the former")]
    Wrong {
        /// The id of the required master key.
        needed: String,
        /// The id of the supplied master key.
        given: String,
    },
    /// The vault failed.
    #[error("the master key {key} cannot wrap or unwrap the backup key: {reason}")]
    Vault {
        /// The id of the master key.
        key: String,
        /// The vault's error.
        reason: VaultError,
    },
}

/// Encrypts deterministically. It is never printed.
#[derive(Clone)]
pub struct BackupKey {
    cipher: SecretKey,
    /// Boxed, because it takes over a kilobyte.
    nonces: Box<hmac::Key>,
}

impl std::fmt::Debug for BackupKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("BackupKey(…)")
    }
}

impl BackupKey {
    /// Generates a key, and wraps it with the master key.
    pub fn generate(vault: &dyn KeyVault) -> Result<(Self, WrappedKey), KeyError> {
        let random = SecretKey::generate().map_err(|reason| failed(vault, VaultError(reason)))?;
        let secret = Zeroizing::new([PURPOSE, random.bytes().as_slice()].concat());
        let wrapped = WrappedKey {
            master_key: vault.key_id(),
            wrapped: vault.wrap(&secret).map_err(|reason| failed(vault, reason))?,
        };
        // Unwrapping proves that a restore can do so too.
        Ok((Self::open(vault, &wrapped)?, wrapped))
    }

    /// Unwraps a key.
    pub fn open(vault: &dyn KeyVault, key: &WrappedKey) -> Result<Self, KeyError> {
        let (needed, given) = (key.master_key.clone(), vault.key_id());
        if needed != given {
            return Err(KeyError::Wrong { needed, given });
        }
        let secret = vault
            .unwrap(&key.wrapped)
            .map_err(|reason| failed(vault, reason))?;
        Self::from_unwrapped(&secret).ok_or_else(|| {
            failed(
                vault,
                VaultError("the unwrapped data is not a backup key".to_owned()),
            )
        })
    }

    /// The key in the result of [`KeyVault::unwrap`]. `None` if that is another kind of key.
    #[must_use]
    pub fn from_unwrapped(secret: &[u8]) -> Option<Self> {
        let root = hmac::Key::new(hmac::HMAC_SHA256, secret.strip_prefix(PURPOSE)?);
        let subkey = |label: &str| Zeroizing::new(hmac::sign(&root, label.as_bytes()).as_ref().to_vec());
        Some(Self {
            cipher: SecretKey::take(&mut subkey("cipher"))?,
            nonces: Box::new(hmac::Key::new(hmac::HMAC_SHA256, &subkey("nonce"))),
        })
    }

    pub(crate) fn encrypt(&self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let nonce = *hmac::sign(&self.nonces, &bytes)
            .as_ref()
            .first_chunk::<NONCE_LEN>()?;
        let (key, derived) = self.cipher.derive(&nonce).ok()?;
        let tag = key
            .seal_in_place_separate_tag(derived, Aad::empty(), &mut bytes)
            .ok()?;
        bytes.reserve_exact(OVERHEAD);
        bytes.extend_from_slice(tag.as_ref());
        bytes.extend_from_slice(&nonce);
        Some(bytes)
    }

    /// Returns `None` if the bytes are damaged or belong to another key.
    pub(crate) fn decrypt(&self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let (text, nonce) = bytes.split_last_chunk_mut::<NONCE_LEN>()?;
        let (key, derived) = self.cipher.derive(nonce).ok()?;
        let length = key.open_in_place(derived, Aad::empty(), text).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }
}

fn failed(vault: &dyn KeyVault, reason: VaultError) -> KeyError {
    let key = vault.key_id();
    KeyError::Vault { key, reason }
}

/// The key that encrypts a cluster's stored objects, wrapped by a master key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// The id of the master key.
    pub master_key: String,
    /// The key, encrypted by the master key.
    pub wrapped: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::testing::vault;

    #[test]
    fn encryption_is_deterministic_and_authenticated() {
        let (key, wrapped) = BackupKey::generate(&vault(1)).unwrap();
        let again = BackupKey::open(&vault(1), &wrapped).unwrap();
        let sealed = key.encrypt(b"block".to_vec()).unwrap();
        assert_eq!(again.encrypt(b"block".to_vec()).unwrap(), sealed);
        assert_eq!(again.decrypt(sealed.clone()).unwrap(), b"block");
        let similar = key.encrypt(b"clock".to_vec()).unwrap();
        assert_ne!(
            similar.last_chunk::<NONCE_LEN>(),
            sealed.last_chunk::<NONCE_LEN>()
        );
        for at in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[at] ^= 1;
            assert_eq!(key.decrypt(damaged), None);
            assert_eq!(key.decrypt(sealed[..at].to_vec()), None);
        }
        assert_eq!(BackupKey::generate(&vault(1)).unwrap().0.decrypt(sealed), None);
    }

    #[test]
    fn rejects_another_master_key_and_a_directory_key() {
        let (_, mut key) = BackupKey::generate(&vault(1)).unwrap();
        let (needed, given) = (vault(1).key_id(), vault(2).key_id());
        assert_eq!(
            BackupKey::open(&vault(2), &key).unwrap_err(),
            KeyError::Wrong { needed, given }
        );
        key.wrapped = vault(1).wrap(&[7; 32]).unwrap();
        assert!(matches!(
            BackupKey::open(&vault(1), &key),
            Err(KeyError::Vault { .. })
        ));
    }
}
