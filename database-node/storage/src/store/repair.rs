//! What a store knows about its damaged files, and how they are removed.

use super::{KeyRange, StoreError};

/// A failed read is remembered by this many bytes of its key: the database and the segment.
const UNREADABLE_PREFIX_BYTES: usize = 6;

/// The damage that reads and compactions have met since the store was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Damage {
    /// The first error.
    pub reason: String,
    /// The ranges in which a read has failed.
    pub unreadable: Vec<KeyRange>,
    /// The key range of each damaged file. A file can be removed only together with all keys in its range.
    pub files: Vec<KeyRange>,
    /// Whether only [`super::OrderedStore::clear`] can remove the damage.
    pub is_total: bool,
}

impl Damage {
    pub(super) fn is_empty(&self) -> bool {
        self.unreadable.is_empty() && self.files.is_empty() && !self.is_total
    }
}

/// The start of the key, or of the scanned range, that a read needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadPrefix {
    bytes: [u8; UNREADABLE_PREFIX_BYTES],
    length: u8,
}

impl ReadPrefix {
    pub(super) fn of(key: &[u8]) -> Self {
        let (mut bytes, mut length) = ([0; UNREADABLE_PREFIX_BYTES], 0);
        for (to, from) in bytes.iter_mut().zip(key) {
            (*to, length) = (*from, length + 1);
        }
        Self { bytes, length }
    }

    pub(super) fn range(self) -> KeyRange {
        KeyRange::prefixed(self.bytes.get(..self.length.into()).unwrap_or_default())
    }
}

/// The result of [`Repair::verify`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verified {
    /// The size of the keys and values that were read.
    pub bytes: usize,
    /// The first key that was not read; `None` at the end of the range.
    pub next: Option<Vec<u8>>,
}

/// A store that keeps working despite damaged files, because their data can be fetched from other nodes.
pub trait Repair {
    /// A number that changes whenever [`Repair::damage`] may have changed. It is cheap to read.
    fn damage_version(&self) -> u64;

    fn damage(&self) -> Option<Damage>;

    /// Records damage that only the caller can recognize, such as a value that cannot be decrypted.
    fn record_unreadable(&self, key: &[u8], reason: &str);

    /// Forgets one of [`Damage::unreadable`], whose keys have been deleted.
    fn forget_unreadable(&self, range: &KeyRange);

    /// Deletes all keys in one of [`Damage::files`]. The file is removed soon afterwards, or the damage becomes total.
    fn remove_file(&self, range: &KeyRange) -> Result<(), StoreError>;

    /// Reads about `bytes` from the start of `range`, and checks them. It reads the files even if their data is cached.
    fn verify(&self, range: KeyRange, bytes: usize) -> Result<Verified, StoreError>;
}
