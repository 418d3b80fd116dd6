//! A data directory that is being restored from a backup.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::directory::{
    DirectoryKind, FORMAT_FILE, Format, LOCK_FILE, Lock, check, create_synced, lock, read_format,
    reject_node_format, sync_directory,
};
use crate::error::StorageError;
use crate::recovery::backup::BackupError;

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
    /// Starts a restore into a directory that is empty, does not exist, or holds an interrupted restore.
    pub(crate) fn begin(path: &Path) -> Result<Self, BackupError> {
        let existed = path.is_dir();
        create_synced(path).map_err(|error| StorageError::io("create the data directory", path, error))?;
        // Before the lock too, so that a foreign directory gets no lock file.
        check_unused(path)?;
        let lock = lock(path)?;
        check_unused(path)?;
        let directory = Self {
            path: path.to_owned(),
            existed,
            finished: false,
            _lock: lock,
        };
        let removed = directory.remove_contents();
        removed.map_err(|error| StorageError::io("clear", path, error))?;
        Ok(directory)
    }

    /// Whether this file marks a directory as being restored, and so must be created first.
    pub(crate) fn is_marker(relative_path: &str) -> bool {
        relative_path == FORMAT_FILE
    }

    /// Creates a file at a relative path, and its parent directory.
    pub(crate) fn create(&self, relative_path: &str) -> Result<(File, PathBuf), StorageError> {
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

    /// Writes and syncs a file at a relative path.
    pub(crate) fn write(&self, relative_path: &str, bytes: &[u8]) -> Result<(), StorageError> {
        let (mut file, path) = self.create(relative_path)?;
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        written.map_err(|error| StorageError::io("write", &path, error))
    }

    /// Writes the marker, for a backup that does not contain it.
    pub(crate) fn write_format(&self, is_encrypted: bool) -> Result<(), StorageError> {
        let kind = DirectoryKind::Storage;
        self.write(
            FORMAT_FILE,
            Format {
                has_segments: true,
                is_encrypted,
                kind,
            }
            .text()
            .as_bytes(),
        )?;
        sync_directory(&self.path).map_err(|error| StorageError::io("write", &self.path, error))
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

    /// Removes the marker last, so that an interruption leaves a directory that the next restore accepts.
    fn remove_contents(&self) -> io::Result<()> {
        let mut entries = fs::read_dir(&self.path)?.collect::<io::Result<Vec<_>>>()?;
        entries.retain(|entry| !is_ignored(&entry.file_name()));
        entries.sort_by_key(|entry| entry.file_name() == UNFINISHED_FORMAT);
        for entry in entries {
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn clear(&self) -> io::Result<()> {
        self.remove_contents()?;
        // Remove the lock last, so that no other process uses a partly cleared directory.
        fs::remove_file(self.path.join(LOCK_FILE))?;
        if self.existed {
            Ok(())
        } else {
            fs::remove_dir(&self.path)
        }
    }
}

/// Fresh volumes have `lost+found`.
fn is_ignored(name: &OsStr) -> bool {
    name == "lost+found" || name == LOCK_FILE
}

fn check_unused(path: &Path) -> Result<(), BackupError> {
    if path.join(UNFINISHED_FORMAT).exists() && !path.join(FORMAT_FILE).exists() {
        return Ok(());
    }
    let failed = |error| StorageError::io("read the data directory", path, error);
    for entry in fs::read_dir(path).map_err(failed)? {
        let found = entry.map_err(failed)?.file_name();
        if !is_ignored(&found) {
            return Err(BackupError::NotEmpty {
                path: path.to_owned(),
                found: found.to_string_lossy().into_owned(),
            });
        }
    }
    Ok(())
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
