//! Symmetric keys and authenticated encryption.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cmac;
use aws_lc_rs::error::Unspecified;
use rand::rngs::SysRng;
use rand::{Rng, TryRng};
use zeroize::{Zeroize, Zeroizing};

/// Key length in bytes.
pub(super) const KEY_LEN: usize = 32;
pub(super) const NONCE_LEN: usize = 24;
const TAG_LEN: usize = 16;
/// How many bytes sealing adds.
pub(crate) const OVERHEAD: usize = NONCE_LEN + TAG_LEN;

/// An XAES-256-GCM key (<https://c2sp.org/XAES-256-GCM>). It is wiped from memory when dropped, and never printed.
#[derive(Clone)]
pub struct SecretKey {
    /// Boxed, so that a move leaves no copy behind.
    bytes: Box<Zeroizing<[u8; KEY_LEN]>>,
    /// The same key, prepared for key derivation.
    derive: cmac::Key,
}

impl std::fmt::Debug for SecretKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("SecretKey(…)")
    }
}

/// Decryption failed. The data is corrupt, was moved to another location, or was sealed with another key; these cases
/// are indistinguishable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnsealError;

impl SecretKey {
    /// Generates a key from the operating system's random number generator.
    ///
    /// # Errors
    /// Returns the system's error message if no randomness is available.
    pub fn generate() -> Result<Self, String> {
        let mut bytes = Zeroizing::new([0; KEY_LEN]);
        SysRng
            .try_fill_bytes(bytes.as_mut_slice())
            .map_err(|error| format!("cannot get random bytes: {error}"))?;
        Self::take(bytes.as_mut_slice()).ok_or_else(|| "cannot allocate memory for a key".to_owned())
    }

    /// Builds a key from `bytes` and wipes them. Returns `None` if the length is wrong.
    pub(crate) fn take(bytes: &mut [u8]) -> Option<Self> {
        let taken = <[u8; KEY_LEN]>::try_from(&*bytes).map(|bytes| Box::new(Zeroizing::new(bytes)));
        bytes.zeroize();
        let bytes = taken.ok()?;
        let derive = cmac::Key::new(cmac::AES_256, bytes.as_slice()).ok()?;
        Some(Self { bytes, derive })
    }

    pub(crate) fn bytes(&self) -> &[u8; KEY_LEN] {
        &self.bytes
    }

    /// Derives the AES-256-GCM key and nonce for one extended nonce. This is all that XAES adds to AES-GCM.
    pub(super) fn derive(&self, nonce: &[u8; NONCE_LEN]) -> Result<(LessSafeKey, Nonce), Unspecified> {
        let (first, rest) = nonce.split_at(12);
        let mut derived = Zeroizing::new([0; KEY_LEN]);
        for (counter, half) in (1..).zip(derived.chunks_mut(16)) {
            let mut block = [0, counter, b'X', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
            block[4..].copy_from_slice(first);
            half.copy_from_slice(cmac::sign(&self.derive, &block)?.as_ref());
        }
        let key = UnboundKey::new(&AES_256_GCM, derived.as_slice())?;
        Ok((LessSafeKey::new(key), Nonce::try_assume_unique_for_key(rest)?))
    }

    /// Encrypts `plain` and appends nonce, ciphertext and tag to `sealed`. Unsealing requires the same `context`.
    ///
    /// Random 192-bit nonces are safe for as many values as a disk can hold. Plain AES-GCM's random 96-bit nonces are
    /// safe for only 2^32 values (NIST SP 800-38D, 8.3), which a busy database writes in days.
    pub(crate) fn seal(&self, context: &[u8], plain: &[u8], sealed: &mut Vec<u8>) -> Result<(), String> {
        let mut nonce = [0; NONCE_LEN];
        rand::rng().fill_bytes(&mut nonce);
        sealed.reserve_exact(plain.len() + OVERHEAD);
        sealed.extend_from_slice(&nonce);
        let start = sealed.len();
        sealed.extend_from_slice(plain);
        let tag = self.derive(&nonce).and_then(|(key, nonce)| {
            let plain = sealed.get_mut(start..).unwrap_or_default();
            key.seal_in_place_separate_tag(nonce, Aad::from(context), plain)
        });
        let tag = tag.map_err(|_| format!("cannot encrypt {} bytes", plain.len()))?;
        sealed.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Decrypts the output of [`SecretKey::seal`] into `plain`, which is cleared first.
    pub(crate) fn unseal(
        &self,
        context: &[u8],
        sealed: &[u8],
        plain: &mut Vec<u8>,
    ) -> Result<(), UnsealError> {
        plain.clear();
        let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>().ok_or(UnsealError)?;
        plain.extend_from_slice(text);
        let opened = self.derive(nonce).and_then(|(key, nonce)| {
            let length = key.open_in_place(nonce, Aad::from(context), plain)?.len();
            Ok(length)
        });
        plain.truncate(opened.unwrap_or(0));
        opened.map(drop).map_err(|_| UnsealError)
    }

    /// Seals another key with this one.
    pub(crate) fn wrap(&self, context: &[u8], key: &Self) -> Result<Vec<u8>, String> {
        let mut wrapped = Vec::new();
        self.seal(context, key.bytes(), &mut wrapped)?;
        Ok(wrapped)
    }

    /// Reverses [`SecretKey::wrap`].
    pub(crate) fn unwrap(&self, context: &[u8], wrapped: &[u8]) -> Result<Self, UnsealError> {
        let mut plain = Zeroizing::new(Vec::with_capacity(wrapped.len()));
        self.unseal(context, wrapped, &mut plain)?;
        Self::take(&mut plain).ok_or(UnsealError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seal(key: &SecretKey, context: &[u8], plain: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        key.seal(context, plain, &mut sealed).unwrap();
        sealed
    }

    fn unseal(key: &SecretKey, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, UnsealError> {
        let mut plain = b"of before".to_vec();
        let unsealed = key.unseal(context, sealed, &mut plain);
        unsealed.map(|()| plain)
    }

    #[test]
    fn unseals_only_with_the_same_key_and_context() {
        let key = SecretKey::generate().unwrap();
        for plain in [&b""[..], b"x", &[7; 100_000]] {
            let sealed = seal(&key, b"here", plain);
            assert_eq!(sealed.len(), plain.len() + OVERHEAD);
            assert_eq!(unseal(&key, b"here", &sealed).as_deref(), Ok(plain));
            assert_eq!(unseal(&key, b"there", &sealed), Err(UnsealError));
            let other = SecretKey::generate().unwrap();
            assert_eq!(unseal(&other, b"here", &sealed), Err(UnsealError));
            assert_ne!(seal(&key, b"here", plain), sealed, "every nonce is new");
        }
    }

    #[test]
    fn detects_every_bit_flip_and_truncation() {
        let key = SecretKey::generate().unwrap();
        let sealed = seal(&key, b"here", b"0123456789");
        for bit in 0..sealed.len() * 8 {
            let mut damaged = sealed.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(unseal(&key, b"here", &damaged), Err(UnsealError), "bit {bit}");
        }
        for length in 0..sealed.len() {
            assert_eq!(unseal(&key, b"here", &sealed[..length]), Err(UnsealError));
        }
    }

    /// Uses the specification's test vectors.
    #[test]
    fn is_xaes_256_gcm() {
        let nonce = b"ABCDEFGHIJKLMNOPQRSTUVWX";
        for (byte, context, expected) in [
            (
                1,
                &b""[..],
                "ce546ef63c9cc60765923609b33a9a1974e96e52daf2fcf7075e2271",
            ),
            (
                3,
                b"c2sp.org/XAES-256-GCM",
                "986ec1832593df5443a179437fd083bf3fdb41abd740a21f71eb769d",
            ),
        ] {
            let mut bytes = [byte; KEY_LEN];
            let key = SecretKey::take(&mut bytes).unwrap();
            assert_eq!(bytes, [0; KEY_LEN], "the bytes are wiped");
            let sealed = [nonce, hex(expected).as_slice()].concat();
            assert_eq!(unseal(&key, context, &sealed), Ok(b"XAES-256-GCM".to_vec()));
        }
    }

    fn hex(text: &str) -> Vec<u8> {
        let pair = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        (0..text.len()).step_by(2).map(pair).collect()
    }

    #[test]
    fn is_not_printed() {
        let key = SecretKey::take(&mut [0x41; KEY_LEN]).unwrap();
        assert_eq!(format!("{key:?}"), "SecretKey(…)");
    }
}
