//! Refuses damaged files on which RocksDB would loop forever.
//!
//! The MANIFEST and write-ahead logs share a record format (see `wal::format`). When RocksDB 11.8 meets a record type of a
//! recycled log in a file that did not begin with one, it rejects the record without advancing, before it verifies the
//! checksum. One flipped bit is enough to cause that.

use std::fs;
use std::path::Path;

use crate::store::StoreError;

const BLOCK: usize = 32 * 1024;
const HEADER: usize = 7;

/// Checks the MANIFEST that `CURRENT` names. RocksDB itself reports files that are missing or unreadable.
pub(super) fn check_manifest(store: &Path) -> Result<(), StoreError> {
    match fs::read_to_string(store.join("CURRENT")) {
        Ok(name) if name.starts_with("MANIFEST-") => check(&store.join(name.trim_end())),
        _ => Ok(()),
    }
}

/// Checks the write-ahead logs, for callers that do not run `wal::repair`.
pub(super) fn check_logs(store: &Path) -> Result<(), StoreError> {
    let files = fs::read_dir(store).into_iter().flatten().flatten();
    files
        .map(|entry| entry.path())
        .filter(|file| file.extension().is_some_and(|extension| extension == "log"))
        .try_for_each(|file| check(&file))
}

fn check(file: &Path) -> Result<(), StoreError> {
    match misplaced_recycled_record(&fs::read(file).unwrap_or_default()) {
        Some(offset) => Err(StoreError::Corrupt(format!(
            "the record at byte {offset} of {} has an invalid type",
            file.display()
        ))),
        None => Ok(()),
    }
}

/// Follows the record headers as RocksDB does, and returns the offset at which it would loop.
fn misplaced_recycled_record(file: &[u8]) -> Option<usize> {
    for (number, block) in file.chunks(BLOCK).enumerate() {
        let mut at = 0;
        while let Some(&[_, _, _, _, low, high, kind]) = block.get(at..at + HEADER) {
            let (offset, length) = (number * BLOCK + at, usize::from(u16::from_le_bytes([low, high])));
            match kind {
                // At offset 0 the whole file is a recycled log.
                5..=8 | 11 | 131 => return (offset > 0).then_some(offset),
                // Preallocated space fills the rest of the block.
                0 if length == 0 => break,
                _ => at += HEADER + length,
            }
        }
    }
    None
}
