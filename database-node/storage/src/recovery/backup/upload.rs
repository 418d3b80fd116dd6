//! Writing a backup to its target.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::io::{self, Read};
use std::mem;
use std::path::Path;

use pliantdb_core::protocol::BackupSummary;

use super::lock::Lock;
use super::manifest::{BackupFile, BackupInfo};
use super::transfer::concurrent_uploads;
use super::{BackupError, BackupTarget, Reuse};
use crate::error::StorageError;
use crate::recovery::archive::{replace_named, replace_parent};
use crate::recovery::parallel::{self, Meter};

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
    publish(backup, target, |missing, mut done| {
        progress(done);
        missing.into_iter().try_for_each(|file| {
            send(target, file, open(file), |bytes| {
                done += bytes;
                progress(done);
            })
        })
    })
}

/// Like [`upload`], but at a low priority, and a directory gets several files at once. `progress` also gets the total.
///
/// # Errors
/// As [`upload`].
pub fn upload_concurrently<R: Read>(
    backup: BackupInfo,
    target: &BackupTarget,
    open: impl Fn(&BackupFile) -> io::Result<R> + Sync,
    progress: impl Fn(u64, u64) + Sync,
) -> Result<BackupReport, BackupError> {
    let meter = Meter::new(&progress, backup.bytes());
    publish(backup, target, |mut missing, done| {
        meter.add(done);
        // The threads then finish at about the same time.
        missing.sort_by_key(|file| Reverse(file.size));
        parallel::pipeline(concurrent_uploads(target), missing, |file, _| {
            send(target, file, open(file), |bytes| meter.add(bytes))
        })
    })
}

/// `send_all` gets one file for each content that the target lacks, and the total size of the other files.
fn publish(
    backup: BackupInfo,
    target: &BackupTarget,
    send_all: impl FnOnce(Vec<&BackupFile>, u64) -> Result<(), BackupError>,
) -> Result<BackupReport, BackupError> {
    // The manifest may come from another process, and its checksums become object names.
    BackupInfo::decode(&backup.id, backup.encode()?.as_bytes())?;
    let _lock = Lock::for_backup(target)?;
    replace_named(target, backup.origin())?;
    let (reuse, mut seen) = (Reuse::open(target, "files")?, HashSet::new());
    let mut missing = Vec::from_iter(&backup.files);
    missing
        .retain(|file| seen.insert((file.sha256.clone(), file.size)) && !reuse.has(&file.sha256, file.size));
    let (sent_files, sent_bytes) = (missing.len(), missing.iter().map(|file| file.size).sum::<u64>());
    send_all(missing, backup.bytes() - sent_bytes)?;
    reuse.finish(&backup.id)?;
    if let Some((parent, restored)) = backup.parent() {
        replace_parent(target, parent, restored)?;
    }
    target.publish(&backup)?;
    Ok(BackupReport {
        backup,
        sent_files,
        sent_bytes,
    })
}

/// `advance` gets the number of bytes read since its last call.
fn send(
    target: &BackupTarget,
    file: &BackupFile,
    source: io::Result<impl Read>,
    mut advance: impl FnMut(u64),
) -> Result<(), BackupError> {
    let source = source.map_err(|error| StorageError::io("read", Path::new(&file.path), error))?;
    let mut reported = 0;
    target.upload(source, file, |read| {
        advance(read - mem::replace(&mut reported, read));
    })?;
    advance(file.size - reported);
    Ok(())
}
