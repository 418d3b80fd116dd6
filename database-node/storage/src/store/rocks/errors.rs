//! Classifies and explains the errors of RocksDB.

use crate::store::StoreError;

pub(super) const RESTORE_ADVICE: &str =
    "Keep a copy of the whole data directory, check the disk, and restore a backup";
pub(super) const REPLACE_ADVICE: &str = "This node's Raft log cannot be repaired. Check that the other nodes are healthy, and then \
     replace its disk: it gets its data back from them. If there are no other nodes, restore a backup";

/// Adds advice to the error of a damaged store.
pub(super) fn advise(advice: &'static str) -> impl Fn(StoreError) -> StoreError {
    move |error| match error {
        StoreError::Corrupt(text) => StoreError::Corrupt(format!("{text}. {advice}")),
        error => error,
    }
}

/// Rejects a store that recovered less than was acknowledged, which means that a WAL file was truncated or lost.
pub(super) fn check_recovered(acknowledged: u64, recovered: u64) -> Result<(), StoreError> {
    if recovered >= acknowledged {
        return Ok(());
    }
    Err(StoreError::Corrupt(format!(
        "acknowledged writes are missing: the write-ahead log was synced up to sequence number \
         {acknowledged}, but ends at {recovered}. It was truncated or replaced by an older copy"
    )))
}

/// Explains WAL corruption. RocksDB's message names the corrupt file in every case except this one.
pub(super) fn explain_wal_corruption(error: StoreError) -> StoreError {
    match error {
        StoreError::Corrupt(text)
            if !["MANIFEST", ".sst", ".blob"]
                .iter()
                .any(|file| text.contains(file)) =>
        {
            StoreError::Corrupt(format!(
                "{text}. No file is named, so the write-ahead log cannot be read to its end. After a power \
                 failure, this may be a torn last write that was never acknowledged; otherwise the disk has \
                 damaged acknowledged writes. The two cases cannot be distinguished here, so nothing was \
                 dropped"
            ))
        }
        error => error,
    }
}

pub(super) fn store_error(error: rocksdb::Error) -> StoreError {
    classify(error.into_string())
}

/// Classifies an error by its message, because RocksDB has one kind for all I/O errors, and only logs those of its own jobs.
pub(super) fn classify(text: String) -> StoreError {
    let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    let is_read = has_any(&[
        "While pread",
        "While open a file for random read",
        "while stat a file",
    ]);
    let is_lost =
        has_any(&[".sst", ".blob"]) && has_any(&["No such file or directory", "Input/output error"]);
    if has_any(&["No space left on device", "Disk quota exceeded"]) {
        StoreError::NoSpace(text)
    } else if text.starts_with("Corruption") || (is_read && is_lost) {
        StoreError::Corrupt(text)
    } else {
        StoreError::Engine(text)
    }
}
