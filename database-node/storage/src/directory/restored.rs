//! A data directory that is being restored from a backup.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::{
    FORMAT_FILE, LOCK_FILE, Lock, check, create_synced, lock, read_format, reject_node_format, sync_directory,
};
use crate::backup::BackupError;
use crate::error::StorageError;

/// The name of `FORMAT` until all other files are written and synced. A directory without `FORMAT` cannot be opened.
const UNFINISHED_FORMAT: &str = "FORMAT.restored";

/// A data directory under restore. Dropping it before it is finished removes its contents.
pub(crate) struct RestoredDirectory {
    path: PathBuf,
    /// Whether the directory existed before the restore.
    existed: bool,
    finished: bool,
    _lock: Lock,
}

impl RestoredDirectory {
    /// Starts a restore into a directory that is empty or does not exist.
    pub(crate) fn begin(path: &Path) -> Result<Self, BackupError> {
        let existed = path.is_dir();
        create_synced(path).map_err(|error| StorageError::io("create the data directory", path, error))?;
        let failed = |error| StorageError::io("read the data directory", path, error);
        for entry in fs::read_dir(path).map_err(failed)? {
            let found = entry.map_err(failed)?.file_name();
            // Fresh volumes have this entry.
            if found != "lost+found" {
                return Err(BackupError::NotEmpty {
                    path: path.to_owned(),
                    found: found.to_string_lossy().into_owned(),
                });
            }
        }
        Ok(Self {
            path: path.to_owned(),
            existed,
            finished: false,
            _lock: lock(path)?,
        })
    }

    /// Creates a file at a relative path, and its parent directory.
    pub(crate) fn create(&mut self, relative_path: &str) -> Result<(File, PathBuf), StorageError> {
        let relative_path = match relative_path {
            FORMAT_FILE => UNFINISHED_FORMAT,
            relative_path => relative_path,
        };
        let file = self.path.join(relative_path);
        if let Some(folder) = file.parent() {
            create_synced(folder).map_err(|error| StorageError::io("create", folder, error))?;
        }
        let mut options = OpenOptions::new();
        let created = options.write(true).create_new(true).mode(0o600).open(&file);
        match created {
            Ok(created) => Ok((created, file)),
            Err(error) => Err(StorageError::io("create", &file, error)),
        }
    }

    /// Checks that the directory is complete, syncs it, and renames `FORMAT` into place.
    pub(crate) fn finish(mut self) -> Result<(), StorageError> {
        let path = &self.path;
        let (unfinished, format) = (path.join(UNFINISHED_FORMAT), path.join(FORMAT_FILE));
        let text = read_format(path, UNFINISHED_FORMAT)?;
        let text = text.ok_or_else(|| StorageError::Incomplete {
            path: path.clone(),
            missing: format.clone(),
        })?;
        reject_node_format(path, check(path, &text)?)?;
        let finish = || -> io::Result<()> {
            for entry in fs::read_dir(path)? {
                let entry = entry?.path();
                if entry.is_dir() {
                    sync_directory(&entry)?;
                }
            }
            sync_directory(path)?;
            fs::rename(&unfinished, &format)?;
            sync_directory(path)
        };
        finish().map_err(|error| StorageError::io("write", &format, error))?;
        self.finished = true;
        Ok(())
    }

    fn clear(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_name() == "lost+found" || entry.file_name() == LOCK_FILE {
                continue;
            }
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        // Remove the lock last, so that no other process uses a partly cleared directory.
        fs::remove_file(self.path.join(LOCK_FILE))?;
        if self.existed {
            Ok(())
        } else {
            fs::remove_dir(&self.path)
        }
    }
}

impl Drop for RestoredDirectory {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        if let Err(error) = self.clear() {
            tracing::warn!(path = %self.path.display(), %error, "failed to clean up after an unsuccessful restore");
        }
    }
}
