//! Restoring a backup.

use std::cmp::Reverse;
use std::fs::File;
use std::io::sink;
use std::path::Path;

use super::local_file::WriteBehind;
use super::manifest::{BackupFile, BackupInfo};
use super::transfer::{FetchError, concurrent_downloads};
use super::{BackupError, BackupTarget, Lock, origin};
use crate::error::StorageError;
use crate::recovery::archive::Inventory;
use crate::recovery::restore::restored_directory::RestoredDirectory;
use crate::recovery::{self, Catalog, RecoveryError, parallel};

/// Restores the backup `id`, or the newest one, into `path`, which must be empty or not exist. Every file is verified.
/// If one is missing or corrupt, nothing is left at `path`. A directory whose restore was interrupted cannot be opened,
/// and counts as empty here.
///
/// Without `id`, it fails if the target has the backups of several unrelated [origins](BackupInfo::origin).
///
/// It needs no master key. An encrypted backup of format 2 is unpacked when the directory is first opened with its key,
/// which needs disk space for both forms of the data.
///
/// # Errors
/// Any [`BackupError`] except [`BackupError::Running`].
pub fn restore(target: &BackupTarget, id: Option<&str>, path: &Path) -> Result<BackupInfo, BackupError> {
    let backup = match id {
        Some(_) => target.info(id)?,
        None => target.info(Inventory::newest_backup(target)?.as_deref())?,
    };
    let _lock = Lock::for_restore(target)?;
    check_complete(target, &backup)?;
    let explain = |error| name_file(error, target, &backup);
    if let Some(catalog) = Catalog::read(target, &backup).map_err(explain)? {
        recovery::restore_directory(target, &catalog.into(), None, path, &|_, _| {}).map_err(explain)?;
        return Ok(backup);
    }
    let directory = RestoredDirectory::begin(path)?;
    let (marker, mut others): (Vec<_>, Vec<_>) = backup
        .files
        .iter()
        .partition(|file| RestoredDirectory::is_marker(&file.path));
    others.sort_by_key(|file| Reverse(file.size));
    for files in [marker, others] {
        parallel::map(concurrent_downloads(), &files, |file| {
            let (into, destination) = directory.create(&file.path)?;
            fetch(target, &backup, file, &mut WriteBehind::new(&into), &destination)?;
            let synced = File::sync_all(&into);
            synced.map_err(|error| BackupError::from(StorageError::io("write", &destination, error)))
        })?;
    }
    if backup.origin().is_some() {
        let name = format!("{}{}", origin::RESTORED_PREFIX, backup.id);
        directory.write(&name, backup.id.as_bytes())?;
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
    let _lock = Lock::for_restore(target)?;
    check_complete(target, &backup)?;
    let explain = |error| name_file(error, target, &backup);
    let mut unchecked: Vec<_> = backup.files.iter().collect();
    if let Some(catalog) = Catalog::read(target, &backup).map_err(explain)? {
        recovery::verify(target, &catalog.into(), None, &|_, _| {}).map_err(explain)?;
        unchecked.retain(|file| file.path.starts_with(origin::FILE_PREFIX));
    }
    parallel::map(concurrent_downloads(), &unchecked, |file| {
        fetch(target, &backup, file, &mut sink(), Path::new(""))
    })?;
    Ok(backup)
}

/// Reports a damaged object of format 2 like a file of format 1.
fn name_file(error: RecoveryError, target: &BackupTarget, backup: &BackupInfo) -> BackupError {
    if let RecoveryError::Object { path, reason, .. } = &error
        && let Some(file) = backup.files.iter().find(|file| path.ends_with(&file.sha256))
    {
        return into_backup_error(FetchError::Mismatch(reason.clone()), target, backup, file);
    }
    error.into()
}

/// Checks that all files exist with the right size, before downloading any of them.
pub(super) fn check_complete(target: &BackupTarget, backup: &BackupInfo) -> Result<(), BackupError> {
    let present = target.sizes("files")?;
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
