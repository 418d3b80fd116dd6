//! Deleting backups, and the files that no backup needs.

use std::collections::HashSet;
use std::path::Path;
use std::{fs, io};

use super::checksum::is_checksum;
use super::lock::Lock;
use super::restore::check_complete;
use super::{BackupError, BackupTarget, StorageError};

/// What [`prune`] deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PruneReport {
    /// The ids of the deleted backups.
    pub backups: Vec<String>,
    /// The number of deleted files.
    pub files: usize,
    /// Their total size in bytes.
    pub bytes: u64,
    /// Whether all files were left for the next prune, because a backup or a restore is running.
    pub is_deferred: bool,
}

/// Deletes those of the backups `ids` that exist, and then the files that no remaining backup lists. It also deletes
/// the part of each archive that precedes the oldest remaining backup of its cluster, or else its backup `archive_from`.
///
/// # Errors
/// [`BackupError::Target`], or the error of a remaining manifest that cannot be read. No file is deleted in that case.
/// Nothing at all is deleted if the newest remaining backup is unreadable or lacks a file.
pub fn prune(
    target: &BackupTarget,
    ids: &[String],
    archive_from: Option<&str>,
) -> Result<PruneReport, BackupError> {
    let mut report = PruneReport::default();
    let (doomed, kept): (Vec<_>, Vec<_>) = target.backups()?.into_iter().partition(|id| ids.contains(id));
    // Older backups must not make way for one that cannot be restored.
    if let Some(newest) = kept.last().filter(|_| !doomed.is_empty()) {
        check_complete(target, &target.read_info(newest.clone())?)?;
    }
    for id in doomed {
        target.delete(&target.manifest_path(&id))?;
        report.backups.push(id);
    }
    let Some(_lock) = Lock::for_prune(target)? else {
        report.is_deferred = true;
        return Ok(report);
    };
    // Listed before the manifests are read, so that a backup that finishes in between keeps its files.
    let stored = target.list("files")?;
    let mut needed = HashSet::new();
    for id in target.backups()? {
        needed.extend(target.read_info(id)?.files.into_iter().map(|file| file.sha256));
    }
    for object in stored {
        let name = object.location.filename().unwrap_or_default();
        if is_checksum(name) && !needed.contains(name) {
            target.delete(&object.location)?;
            report.files += 1;
            report.bytes += object.size;
        }
    }
    if let Some(files) = target
        .directory
        .as_ref()
        .map(|directory| directory.path.join("files"))
    {
        remove_unfinished(&files).map_err(|error| StorageError::io("clean", &files, error))?;
    }
    let (files, bytes) = crate::recovery::archive::prune(target, archive_from)?;
    report.files += files;
    report.bytes += bytes;
    Ok(report)
}

/// An interrupted upload to a directory leaves `CHECKSUM#N`, which listings hide.
fn remove_unfinished(files: &Path) -> io::Result<()> {
    if !files.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(files)? {
        let entry = entry?;
        let name = entry.file_name();
        if name
            .to_string_lossy()
            .split_once('#')
            .is_some_and(|(name, _)| is_checksum(name))
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
