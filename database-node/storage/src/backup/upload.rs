//! Writing a backup to its target.

use std::io::{self, Read};
use std::path::Path;

use pliantdb_core::protocol::BackupSummary;

use super::lock::Lock;
use super::manifest::{BackupFile, BackupInfo};
use super::{BackupError, BackupTarget};
use crate::error::StorageError;

/// The result of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupReport {
    /// The backup's manifest.
    pub backup: BackupInfo,
    /// The number of files uploaded, because the target did not have them yet.
    pub sent_files: usize,
    /// The total size of those files in bytes.
    pub sent_bytes: u64,
}

impl BackupReport {
    /// The totals that a client receives.
    #[must_use]
    pub fn summary(&self) -> BackupSummary {
        BackupSummary {
            id: self.backup.id.clone(),
            files: self.backup.files.len() as u64,
            bytes: self.backup.bytes(),
            sent_files: self.sent_files as u64,
            sent_bytes: self.sent_bytes,
        }
    }
}

/// Sends the files of `backup` that `target` lacks, and then the manifest. `open` supplies a file's content, which is
/// verified against its checksum. `progress` gets the number of bytes so far that were read or did not have to be.
///
/// # Errors
/// [`BackupError::Manifest`], [`BackupError::Storage`] and [`BackupError::Target`]. No backup is recorded, but the
/// files already uploaded stay in the target for the next backup to reuse.
pub fn upload<R: Read>(
    backup: BackupInfo,
    target: &BackupTarget,
    mut open: impl FnMut(&BackupFile) -> io::Result<R>,
    mut progress: impl FnMut(u64),
) -> Result<BackupReport, BackupError> {
    // The manifest may come from another process, and its checksums become object names.
    BackupInfo::decode(&backup.id, backup.encode()?.as_bytes())?;
    let _lock = Lock::for_backup(target)?;
    let mut present = target.sizes("files")?;
    let (mut sent_files, mut sent_bytes, mut done) = (0, 0, 0);
    for file in &backup.files {
        if present.get(&file.sha256) != Some(&file.size) {
            let source =
                open(file).map_err(|error| StorageError::io("read", Path::new(&file.path), error))?;
            target.upload(source, file, |read| progress(done + read))?;
            present.insert(file.sha256.clone(), file.size);
            sent_files += 1;
            sent_bytes += file.size;
        }
        done += file.size;
        progress(done);
    }
    target.publish(&backup)?;
    Ok(BackupReport {
        backup,
        sent_files,
        sent_bytes,
    })
}
