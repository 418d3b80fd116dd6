//! Restoring a backup.

use std::fs::File;
use std::io::sink;
use std::path::Path;

use super::manifest::{BackupFile, BackupInfo};
use super::transfer::FetchError;
use super::{BackupError, BackupTarget};
use crate::directory::RestoredDirectory;
use crate::error::StorageError;

/// Restores the backup `id`, or the newest one, into `path`, which must be empty or not exist. Every file is verified.
/// If one is missing or corrupt, nothing is left at `path`. A directory whose restore was interrupted cannot be opened,
/// and counts as empty here.
///
/// # Errors
/// Any [`BackupError`] except [`BackupError::Running`].
pub fn restore(target: &BackupTarget, id: Option<&str>, path: &Path) -> Result<BackupInfo, BackupError> {
    let backup = target.info(id)?;
    check_complete(target, &backup)?;
    let mut directory = RestoredDirectory::begin(path)?;
    let mut files: Vec<_> = backup.files.iter().collect();
    files.sort_by_key(|file| !RestoredDirectory::is_marker(&file.path));
    for file in files {
        let (mut into, destination) = directory.create(&file.path)?;
        fetch(target, &backup, file, &mut into, &destination)?;
        let synced = File::sync_all(&into);
        synced.map_err(|error| StorageError::io("write", &destination, error))?;
    }
    directory.finish()?;
    Ok(backup)
}

/// Downloads and verifies every file of the backup `id`, or of the newest one.
///
/// # Errors
/// As [`restore`].
pub fn verify(target: &BackupTarget, id: Option<&str>) -> Result<BackupInfo, BackupError> {
    let backup = target.info(id)?;
    check_complete(target, &backup)?;
    for file in &backup.files {
        fetch(target, &backup, file, &mut sink(), Path::new(""))?;
    }
    Ok(backup)
}

/// Checks that all files exist with the right size, before downloading any of them.
pub(super) fn check_complete(target: &BackupTarget, backup: &BackupInfo) -> Result<(), BackupError> {
    let present = target.files()?;
    for file in &backup.files {
        let error = match present.get(&file.sha256) {
            None => FetchError::Missing,
            Some(size) if *size != file.size => {
                FetchError::Mismatch(format!("has {size} bytes, expected {}", file.size))
            }
            Some(_) => continue,
        };
        return Err(into_backup_error(error, target, backup, file));
    }
    Ok(())
}

fn fetch(
    target: &BackupTarget,
    backup: &BackupInfo,
    file: &BackupFile,
    into: &mut dyn std::io::Write,
    destination: &Path,
) -> Result<(), BackupError> {
    let fetched = target.fetch(file, into, destination);
    fetched.map_err(|error| into_backup_error(error, target, backup, file))
}

fn into_backup_error(
    error: FetchError,
    target: &BackupTarget,
    backup: &BackupInfo,
    file: &BackupFile,
) -> BackupError {
    let (id, object) = (backup.id.clone(), target.content_path(file).to_string());
    let file = file.path.clone();
    match error {
        FetchError::Missing => BackupError::Missing { id, file, object },
        FetchError::Mismatch(reason) => BackupError::Damaged {
            id,
            file,
            object,
            reason,
        },
        FetchError::Other(error) => error,
    }
}
