//! The checksums that name and verify stored objects. Each states its algorithm, so one target can hold both kinds.

use aws_lc_rs::digest::{Context, SHA256};

use crate::resources::time_slice;

const BLAKE3_PREFIX: &str = "b3-";

pub(crate) enum Hasher {
    /// For manifests, and for the files of format 1, which 0.1.0 reads too. Its checksums have no prefix.
    Sha256(Box<Context>),
    /// For all other objects. Without SHA instructions, SHA-256 would be the largest cost of a backup.
    Blake3(Box<blake3::Hasher>),
}

impl Hasher {
    pub(crate) fn sha256() -> Self {
        Self::Sha256(Box::new(Context::new(&SHA256)))
    }

    pub(crate) fn blake3() -> Self {
        Self::Blake3(Box::default())
    }

    /// The algorithm that produced `checksum`.
    pub(crate) fn for_checksum(checksum: &str) -> Self {
        if checksum.starts_with(BLAKE3_PREFIX) {
            Self::blake3()
        } else {
            Self::sha256()
        }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Sha256(state) => state.update(bytes),
            Self::Blake3(state) => _ = state.update(bytes),
        }
    }

    /// The checksum of the bytes so far.
    pub(crate) fn checksum(&self) -> String {
        match self {
            Self::Sha256(state) => {
                let digest = state.clone().finish();
                digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
            }
            Self::Blake3(state) => format!("{BLAKE3_PREFIX}{}", state.finalize()),
        }
    }

    pub(crate) fn hash(mut self, bytes: &[u8]) -> String {
        self.update(bytes);
        self.checksum()
    }

    /// [`Self::hash`] with pauses, because a block takes milliseconds and a node may share the processors.
    pub(crate) fn hash_in_background(mut self, bytes: &[u8]) -> String {
        for part in bytes.chunks(512 << 10) {
            self.update(part);
            time_slice::end();
        }
        self.checksum()
    }
}

/// A checksum without its prefix.
pub(crate) fn digits(checksum: &str) -> &str {
    checksum.strip_prefix(BLAKE3_PREFIX).unwrap_or(checksum)
}

pub(super) fn is_checksum(text: &str) -> bool {
    let digits = digits(text);
    digits.len() == 64
        && digits
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_selects_its_algorithm() {
        for expected in [
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
            "b3-6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85",
        ] {
            assert!(is_checksum(expected));
            assert_eq!(Hasher::for_checksum(expected).hash(b"abc"), expected);
        }
    }

    #[test]
    fn pauses_do_not_change_a_checksum() {
        let bytes = Vec::from_iter((0..1_200_000_u32).map(|index| (index % 251) as u8));
        assert_eq!(
            Hasher::blake3().hash_in_background(&bytes),
            Hasher::blake3().hash(&bytes)
        );
    }

    #[test]
    fn other_names_are_not_checksums() {
        let digits = "a".repeat(64);
        for name in [
            "b3-".to_owned(),
            format!("b3-b3-{digits}"),
            format!("b4-{digits}"),
            format!("b3-{digits}0"),
        ] {
            assert!(!is_checksum(&name), "{name}");
        }
    }
}
