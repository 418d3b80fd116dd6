//! The origin of a backup: the id of the cluster, or of the standalone data directory, that it was taken from.
//!
//! A backup names its origin in the file `ORIGIN.<id>`. Unlike a field of the manifest, a file survives when an older
//! release pulls the backup. A restored directory keeps that file, and its own backups name it as `PARENT.<id>`.
//! Likewise, a restore names its backup in `RESTORED-FROM.<name>`, which later backups record as `PARENT-BACKUP.<name>`.

use std::fs;
use std::path::Path;

use super::{BackupError, BackupInfo, BackupTarget};
use crate::directory::id::write_id;
use crate::error::StorageError;

pub(super) const FILE_PREFIX: &str = "ORIGIN.";
const PARENT_PREFIX: &str = "PARENT.";
pub(super) const RESTORED_PREFIX: &str = "RESTORED-FROM.";
const PARENT_BACKUP_PREFIX: &str = "PARENT-BACKUP.";

/// The name and content of the file that records an origin.
pub(crate) fn origin_file(id: &str) -> (String, Vec<u8>) {
    (format!("{FILE_PREFIX}{id}"), format!("{id}\n").into_bytes())
}

/// Adds the origin to the files of a backup.
pub(super) fn record(checkpoint: &Path, id: u128) -> Result<(), StorageError> {
    write_id(&checkpoint.join(format!("{FILE_PREFIX}{id:032x}")), id)
}

/// Adds the origin and the backup that `directory` was restored from, if any, to the files of its backup.
pub(super) fn record_parent(checkpoint: &Path, directory: &Path) -> Result<(), StorageError> {
    let failed = |error| StorageError::io("read", directory, error);
    for entry in fs::read_dir(directory).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let parent = name.to_str().and_then(|name| name.strip_prefix(FILE_PREFIX));
        if let Some(id) = parent.and_then(|id| u128::from_str_radix(id, 16).ok()) {
            write_id(&checkpoint.join(format!("{PARENT_PREFIX}{id:032x}")), id)?;
        }
        if let Some(backup) = name.to_str().and_then(|name| name.strip_prefix(RESTORED_PREFIX)) {
            let file = checkpoint.join(format!("{PARENT_BACKUP_PREFIX}{backup}"));
            fs::write(&file, backup).map_err(|error| StorageError::io("write", &file, error))?;
        }
    }
    Ok(())
}

impl BackupInfo {
    /// The id of the cluster or standalone data directory that was backed up. Versions up to 0.1.1 record none.
    #[must_use]
    pub fn origin(&self) -> Option<&str> {
        self.files
            .iter()
            .find_map(|file| file.path.strip_prefix(FILE_PREFIX))
    }

    /// The origin and the name of the backup that this backup's data directory was restored from.
    pub(super) fn parent(&self) -> Option<(&str, &str)> {
        let find = |prefix: &str| self.files.iter().find_map(|file| file.path.strip_prefix(prefix));
        find(PARENT_PREFIX).zip(find(PARENT_BACKUP_PREFIX))
    }
}

/// The backups of a target, divided by their [origin](BackupInfo::origin). Backups without one count as one origin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origins {
    /// The ids of the backups with the reference's origin, and of those with a damaged manifest. Oldest first.
    pub same: Vec<String>,
    /// The ids of the other backups, with one list per origin. The lists and their ids are ordered newest first.
    pub others: Vec<Vec<String>>,
}

impl BackupTarget {
    /// Compares the origin of every backup with that of `reference`. Reads every manifest.
    ///
    /// # Errors
    /// [`BackupError::Target`] and [`BackupError::Newer`].
    pub fn origins(&self, reference: &BackupInfo) -> Result<Origins, BackupError> {
        let (mut same, mut others) = (Vec::new(), Vec::<(Option<String>, Vec<String>)>::new());
        for id in self.backups()?.into_iter().rev() {
            match self.read_info(id.clone()) {
                Ok(backup) if backup.origin() != reference.origin() => {
                    let origin = backup.origin().map(str::to_owned);
                    match others.iter_mut().find(|(known, _)| *known == origin) {
                        Some((_, ids)) => ids.push(id),
                        None => others.push((origin, vec![id])),
                    }
                }
                Ok(_) | Err(BackupError::Manifest { .. }) => same.push(id),
                Err(error) => return Err(error),
            }
        }
        same.reverse();
        let others = others.into_iter().map(|(_, ids)| ids).collect();
        Ok(Origins { same, others })
    }
}
