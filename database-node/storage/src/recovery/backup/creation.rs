//! Creating a backup.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::thread;

use super::checksum::Hasher;
use super::manifest::{BackupFile, BackupInfo};
use super::{BackupError, BackupReport, BackupTarget, origin, upload_concurrently};
use crate::directory::{DataDirectory, id, key_file};
use crate::embedded::storage::Storage;
use crate::error::StorageError;
use crate::recovery::parallel;
use crate::resources::time_slice;

/// More would only wait for the disk.
const MAX_HASH_THREADS: usize = 4;

/// Takes a point-in-time backup of an open storage, and returns once it is complete in `target`. Reads and writes
/// continue, but the disk space of replaced data is not reclaimed until the backup ends. Every file is read, and
/// uploaded unless the target already has it.
///
/// # Errors
/// [`BackupError::Running`], [`BackupError::Storage`] and [`BackupError::Target`]. No backup is recorded, but the files
/// already uploaded stay in the target for the next backup to reuse.
pub fn backup(storage: &Storage, target: &BackupTarget) -> Result<BackupReport, BackupError> {
    prepare(storage)?.upload(target)
}

/// The first half of [`backup`]: takes the checkpoint and computes its checksums.
///
/// # Errors
/// [`BackupError::Running`] and [`BackupError::Storage`].
pub fn prepare(storage: &Storage) -> Result<PreparedBackup<'_>, BackupError> {
    if let Err(failed @ StorageError::Failed(_)) = storage.writable() {
        return Err(failed.into());
    }
    let checkpoint = Checkpoint::create(storage.directory())?;
    origin::record(&checkpoint.path(), id::directory_id(storage.directory().path())?)?;
    origin::record_parent(&checkpoint.path(), storage.directory().path())?;
    let copied = storage.engine().store.inner().checkpoint(&checkpoint.state());
    copied.map_err(StorageError::from)?;
    PreparedBackup::new(checkpoint)
}

/// A complete backup that is still in the data directory. Dropping it removes its files.
pub struct PreparedBackup<'a> {
    checkpoint: Checkpoint<'a>,
    manifest: BackupInfo,
}

impl<'a> PreparedBackup<'a> {
    fn new(checkpoint: Checkpoint<'a>) -> Result<Self, BackupError> {
        let (id, root) = (new_id(), checkpoint.path());
        let threads = thread::available_parallelism().map_or(1, |cores| cores.get().min(MAX_HASH_THREADS));
        let files = parallel::map(threads, &checkpoint.files()?, |path| {
            describe(path.clone(), &root.join(path))
        })?;
        let manifest = BackupInfo::new(id, key_file::master_key_of(&root)?, files);
        Ok(Self { checkpoint, manifest })
    }

    /// The list of files.
    #[must_use]
    pub fn manifest(&self) -> &BackupInfo {
        &self.manifest
    }

    /// The directory that the manifest's paths are relative to.
    #[must_use]
    pub fn directory(&self) -> std::path::PathBuf {
        self.checkpoint.path()
    }

    /// Sends the backup to `target`.
    ///
    /// # Errors
    /// As [`upload_concurrently`].
    pub fn upload(&self, target: &BackupTarget) -> Result<BackupReport, BackupError> {
        let directory = self.directory();
        let open = |file: &BackupFile| File::open(directory.join(&file.path));
        upload_concurrently(self.manifest.clone(), target, open, |_, _| {})
    }
}

pub(crate) fn new_id() -> String {
    let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    // Two nodes may back up to the same target in the same millisecond.
    format!("{now}-{:04x}", rand::random::<u16>())
}

fn describe(path: String, on_disk: &Path) -> Result<BackupFile, BackupError> {
    let read = || -> std::io::Result<(u64, String)> {
        let (mut file, mut hash, mut size) = (File::open(on_disk)?, Hasher::sha256(), 0);
        let mut buffer = vec![0; 256 << 10];
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok((size, hash.checksum())),
                read => {
                    hash.update(buffer.get(..read).unwrap_or_default());
                    size += read as u64;
                    time_slice::end();
                }
            }
        }
    };
    let (size, sha256) = read().map_err(|error| StorageError::io("read", on_disk, error))?;
    Ok(BackupFile { path, size, sha256 })
}

/// A point-in-time copy of a data directory, in its `backup` subdirectory. Table files are hard links, which use no
/// space, and the few other files are copied. Dropping it removes the files.
struct Checkpoint<'a> {
    directory: &'a DataDirectory,
}

impl<'a> Checkpoint<'a> {
    /// Copies everything except the state, which the caller puts into [`Checkpoint::state`].
    fn create(directory: &'a DataDirectory) -> Result<Self, BackupError> {
        let path = directory.backup();
        match crate::directory::permissions::create_folder(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                let path = directory.path().to_owned();
                return Err(BackupError::Running { path });
            }
            Err(error) => return Err(StorageError::io("create", &path, error).into()),
        }
        let checkpoint = Self { directory };
        directory.copy_headers(&path)?;
        Ok(checkpoint)
    }

    fn state(&self) -> std::path::PathBuf {
        let state = self.directory.state();
        self.path().join(state.file_name().unwrap_or_default())
    }

    fn path(&self) -> std::path::PathBuf {
        self.directory.backup()
    }

    /// Returns the sorted relative paths of all files.
    fn files(&self) -> Result<Vec<String>, StorageError> {
        fn walk(folder: &Path, prefix: &str, files: &mut Vec<String>) -> std::io::Result<()> {
            for entry in fs::read_dir(folder)? {
                let entry = entry?;
                let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
                if entry.file_type()?.is_dir() {
                    walk(&entry.path(), &format!("{name}/"), files)?;
                } else {
                    files.push(name);
                }
            }
            Ok(())
        }
        let (path, mut files) = (self.path(), Vec::new());
        walk(&path, "", &mut files).map_err(|error| StorageError::io("read", &path, error))?;
        files.sort();
        Ok(files)
    }
}

impl Drop for Checkpoint<'_> {
    fn drop(&mut self) {
        let path = self.path();
        if let Err(error) = fs::remove_dir_all(&path) {
            // The files hold on to disk space until the next start removes them.
            tracing::warn!(path = %path.display(), %error, "failed to remove the backup's temporary files");
        }
    }
}
