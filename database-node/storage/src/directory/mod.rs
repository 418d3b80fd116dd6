//! The data directory: its owner, format and lock.
//!
//! ```text
//! LOCK        held by the process that has the directory open
//! FORMAT.new  exists while the directory is being created; renamed to FORMAT at the end
//! FORMAT      "pliantdb 2" (magic and layout version), then the encryption flag and the directory's kind
//! ENCRYPTION  if encrypted: the master key's id, and the wrapped directory key
//! state/      RocksDB, plus our SYNCED (the synced length of the WAL) and torn/ (WAL tails torn by crashes)
//! state.N/    on a cluster node: the store that has replaced a damaged one, until the next start renames it to state/
//! damaged/    on a cluster node: state stores that could not be opened, until other nodes have verified their copies
//! log/        on a cluster node: RocksDB with the groups' Raft logs
//! ID          once a standalone directory has been backed up or followed: the origin of its backups and feed cursors
//! ORIGIN.*    after a restore: the origin of that backup
//! RESTORED-FROM.*  after a restore of format 1: the name of that backup
//! SEED        after a restore of only the accounts and the database names: the report of that restore
//! unpacking/  after a restore without the master key: the objects that the first open turns into ENCRYPTION and state/
//! backup/     temporary files of a backup in progress
//! ```
//! `FORMAT` therefore proves that all other parts were once present and synced. If it exists, a missing part is data
//! loss and is never recreated. If it does not, no write was ever acknowledged, and an interrupted creation starts
//! over.

pub(crate) mod disk_space;
mod format;
pub(crate) mod id;
pub(crate) mod key_file;
pub(crate) mod permissions;
pub(crate) mod quarantine;
pub(crate) mod upgrade;

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub(crate) use format::{DirectoryKind, Format};

use crate::error::StorageError;
use crate::store::generations;

/// The newest format. A directory of format 1 gets it when its stores are opened for writing.
const FORMAT: u32 = 2;

pub(crate) const LOCK_FILE: &str = "LOCK";
pub(crate) const FORMAT_FILE: &str = "FORMAT";
const NEW_FORMAT_FILE: &str = "FORMAT.new";
pub(crate) const STATE_DIRECTORY: &str = "state";
const LOG_DIRECTORY: &str = "log";
const BACKUP_DIRECTORY: &str = "backup";
pub(crate) const SEED_FILE: &str = "SEED";
pub(crate) const UNPACKING_DIRECTORY: &str = "unpacking";
pub(crate) const PLAN_FILE: &str = "unpacking/PLAN";

/// Entries allowed on a fresh volume, or after a creation was interrupted before it reached the state.
const ALLOWED_ENTRIES: [&str; 4] = [LOCK_FILE, NEW_FORMAT_FILE, "lost+found", "tls"];

/// The entries that a creation makes after writing `FORMAT.new`.
const PARTS: [&str; 4] = [STATE_DIRECTORY, LOG_DIRECTORY, key_file::FILE, key_file::NEW_FILE];

/// An open data directory, locked exclusively until this is dropped.
#[derive(Debug)]
pub(crate) struct DataDirectory {
    path: PathBuf,
    is_new: bool,
    format: Format,
    _lock: Lock,
}

impl DataDirectory {
    /// Opens a standalone directory, or starts creating one. A new directory is readable only by its owner, and is
    /// encrypted if `create_encrypted` is set.
    ///
    /// The format is a separate file and not a RocksDB record. This way a newer directory is rejected before anything
    /// in it is opened, and the format also covers the files outside `state`.
    pub(crate) fn open(path: &Path, create_encrypted: bool) -> Result<Self, StorageError> {
        let created = Format {
            has_segments: true,
            is_encrypted: create_encrypted,
            kind: DirectoryKind::Storage,
        };
        // Check before locking, because a running node holds the lock.
        reject_node_directory(path)?;
        let directory = Self::open_or_create(path, created)?;
        reject_node_format(path, directory.format)?;
        Ok(directory)
    }

    /// Opens a directory of any kind, or starts creating one.
    pub(crate) fn open_or_create(path: &Path, created: Format) -> Result<Self, StorageError> {
        create_synced(path).map_err(|error| StorageError::io("create the data directory", path, error))?;
        // Check before locking, because the lock is a file and a foreign directory must stay untouched.
        let leftovers = find_leftovers(path)?;
        let lock = lock(path)?;
        let (is_new, format) = match read_format(path, FORMAT_FILE)? {
            Some(text) => {
                let format = check_locked(path, &text)?;
                remove_backup(path)?;
                for folder in folders(format.kind) {
                    permissions::restrict(&path.join(folder));
                }
                (false, format)
            }
            None => {
                begin_creation(path, leftovers, created)?;
                (true, created)
            }
        };
        Ok(Self {
            path: path.to_owned(),
            is_new,
            format,
            _lock: lock,
        })
    }

    /// Opens an existing, complete standalone directory.
    pub(crate) fn open_existing(path: &Path) -> Result<Self, StorageError> {
        reject_node_directory(path)?;
        let directory = Self::open_any(path)?;
        reject_node_format(path, directory.format)?;
        Ok(directory)
    }

    /// Opens an existing, complete directory of any kind.
    pub(crate) fn open_any(path: &Path) -> Result<Self, StorageError> {
        // Check before locking, because locking creates a file.
        let format = || {
            read_format(path, FORMAT_FILE)?.ok_or_else(|| StorageError::Incomplete {
                path: path.to_owned(),
                missing: path.join(FORMAT_FILE),
            })
        };
        format()?;
        let lock = lock(path)?;
        let format = check_locked(path, &format()?)?;
        remove_backup(path)?;
        Ok(Self {
            path: path.to_owned(),
            is_new: false,
            format,
            _lock: lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The path of the state store.
    pub(crate) fn state(&self) -> PathBuf {
        self.path.join(STATE_DIRECTORY)
    }

    /// The path of a node's Raft log store.
    pub(crate) fn log(&self) -> PathBuf {
        self.path.join(LOG_DIRECTORY)
    }

    /// The path of a running backup's checkpoint.
    pub(crate) fn backup(&self) -> PathBuf {
        self.path.join(BACKUP_DIRECTORY)
    }

    /// Writes the files other than the stores into `to`.
    pub(crate) fn copy_headers(&self, to: &Path) -> Result<(), StorageError> {
        let (format, text) = (to.join(FORMAT_FILE), self.format.text());
        fs::write(&format, text).map_err(|error| StorageError::io("write", &format, error))?;
        if self.format.is_encrypted {
            let header = self.path.join(key_file::FILE);
            let copied = fs::copy(&header, to.join(key_file::FILE));
            copied.map_err(|error| StorageError::io("copy", &header, error))?;
        }
        Ok(())
    }

    /// Rejects a seed, which a standalone storage would serve as if the restored databases had never existed.
    pub(crate) fn reject_seed(&self) -> Result<(), StorageError> {
        if !self.path.join(SEED_FILE).exists() {
            return Ok(());
        }
        let reason = "it was restored with --seed and has no data; bootstrap a cluster from it, or restore without --seed";
        Err(StorageError::io(
            "open a standalone storage in",
            &self.path,
            reason,
        ))
    }

    /// Whether the caller must still create the state and then call [`DataDirectory::finish`].
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.format.is_encrypted
    }

    pub(crate) fn kind(&self) -> DirectoryKind {
        self.format.kind
    }

    /// Marks the creation as finished. The caller must have synced the stores' contents. This syncs their directory
    /// entries.
    pub(crate) fn finish(&self) -> Result<(), StorageError> {
        let (new, file) = (self.path.join(NEW_FORMAT_FILE), self.path.join(FORMAT_FILE));
        let finish = || {
            sync_directory(&self.state())?;
            if self.format.kind != DirectoryKind::Storage {
                sync_directory(&self.log())?;
            }
            sync_directory(&self.path)?;
            fs::rename(&new, &file)?;
            sync_directory(&self.path)
        };
        finish().map_err(|error| StorageError::io("write", &file, error))
    }

    /// Changes the directory's kind. The change is atomic across a crash.
    pub(crate) fn set_kind(&mut self, kind: DirectoryKind) -> Result<(), StorageError> {
        let format = Format { kind, ..self.format };
        let new = self.path.join(NEW_FORMAT_FILE);
        format
            .stage(&self.path)
            .map_err(|error| StorageError::io("write", &new, error))?;
        let before = std::mem::replace(&mut self.format, format);
        self.finish().inspect_err(|_| self.format = before)
    }
}

/// Creates a directory and its ancestors, syncing each parent. If a power failure loses a directory's entry, everything
/// in it is lost.
pub(crate) fn create_synced(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => return DirBuilder::new().create(path),
    };
    create_synced(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        // Created concurrently.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        created => created?,
    }
    sync_directory(parent)
}

/// Syncs the entries of a directory.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// What an interrupted creation left behind, apart from [`ALLOWED_ENTRIES`].
enum Leftovers {
    Nothing,
    /// Some of [`PARTS`].
    Parts,
}

/// Rejects a foreign directory and detects an interrupted creation, without changing anything.
fn find_leftovers(path: &Path) -> Result<Leftovers, StorageError> {
    let text = read_format(path, NEW_FORMAT_FILE)?;
    let has_format = path.join(FORMAT_FILE).try_exists();
    if has_format.map_err(|error| StorageError::io("inspect", path, error))? {
        return Ok(Leftovers::Nothing);
    }
    let foreign = |found: String| StorageError::ForeignDirectory {
        path: path.to_owned(),
        found,
    };
    let failed = |error| StorageError::io("read the data directory", path, error);
    // The other parts are created only after FORMAT.new is complete and synced. Without it they are foreign.
    let has_marker = text.as_ref().is_some_and(|text| Format::parse(text).is_some());
    let mut leftovers = Leftovers::Nothing;
    for entry in fs::read_dir(path).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if has_marker && PARTS.iter().any(|part| name == *part) {
            leftovers = Leftovers::Parts;
        } else if !ALLOWED_ENTRIES.iter().any(|allowed| name == *allowed) {
            return Err(foreign(name.to_string_lossy().into_owned()));
        }
    }
    match text {
        Some(text) if !Format::is_prefix(&text) => {
            Err(foreign(format!("{NEW_FORMAT_FILE} with the text {text:?}")))
        }
        _ => Ok(leftovers),
    }
}

/// Starts the creation from scratch.
fn begin_creation(path: &Path, leftovers: Leftovers, format: Format) -> Result<(), StorageError> {
    let new = path.join(NEW_FORMAT_FILE);
    if let Leftovers::Parts = leftovers {
        tracing::warn!(path = %path.display(), "the creation of the data directory was interrupted; starting over");
        for part in PARTS.map(|part| path.join(part)) {
            let removed = if part.is_dir() {
                fs::remove_dir_all(&part)
            } else {
                fs::remove_file(&part)
            };
            match removed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(StorageError::io("remove the unfinished", &part, error));
                }
                _ => {}
            }
        }
    }
    let write = || {
        format.stage(path)?;
        sync_directory(path)?;
        for folder in folders(format.kind) {
            DirBuilder::new().mode(0o700).create(path.join(folder))?;
        }
        sync_directory(path)
    };
    write().map_err(|error| StorageError::io("create", &new, error))
}

/// Removes the files of an interrupted backup, which would hold on to disk space.
fn remove_backup(path: &Path) -> Result<(), StorageError> {
    let backup = path.join(BACKUP_DIRECTORY);
    match fs::remove_dir_all(&backup) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::io("remove the unfinished", &backup, error))
        }
        _ => Ok(()),
    }
}

/// The store directories that must exist. During a conversion to a node, the log store is created from scratch.
fn folders(kind: DirectoryKind) -> &'static [&'static str] {
    match kind {
        DirectoryKind::Storage | DirectoryKind::Converting => &[STATE_DIRECTORY],
        DirectoryKind::Node => &[STATE_DIRECTORY, LOG_DIRECTORY],
    }
}

/// Rejects a node's directory where a standalone one is required.
pub(crate) fn reject_node_format(path: &Path, format: Format) -> Result<(), StorageError> {
    match format.kind {
        DirectoryKind::Storage => Ok(()),
        DirectoryKind::Converting | DirectoryKind::Node => Err(StorageError::OfNode {
            path: path.to_owned(),
        }),
    }
}

/// Like [`reject_node_format`], for the directory at `path` if it exists.
fn reject_node_directory(path: &Path) -> Result<(), StorageError> {
    let text = read_format(path, FORMAT_FILE)?;
    let format = text.and_then(|text| Format::parse(&text));
    format.map_or(Ok(()), |format| reject_node_format(path, format))
}

/// Like [`check`], after a node's replaced state store has got its usual name back.
fn check_locked(path: &Path, format: &str) -> Result<Format, StorageError> {
    if Format::read(path, format)?.kind == DirectoryKind::Node {
        let state = path.join(STATE_DIRECTORY);
        generations::settle(&state).map_err(|error| StorageError::io("move back", &state, error))?;
    }
    check(path, format)
}

/// Returns the format. Rejects a directory that is foreign, newer or incomplete.
pub(crate) fn check(path: &Path, format: &str) -> Result<Format, StorageError> {
    let format = Format::read(path, format)?;
    if awaits_unpacking(path)? {
        return Ok(format);
    }
    // A node can rebuild its state.
    let essential = match format.kind {
        DirectoryKind::Node => LOG_DIRECTORY,
        DirectoryKind::Storage | DirectoryKind::Converting => STATE_DIRECTORY,
    };
    check_store(path, essential)?;
    let header = path.join(key_file::FILE);
    if format.is_encrypted && !header.is_file() {
        return Err(StorageError::Incomplete {
            path: path.to_owned(),
            missing: header,
        });
    }
    Ok(format)
}

/// Whether the directory has the objects of a restore instead of a state.
pub(crate) fn awaits_unpacking(path: &Path) -> Result<bool, StorageError> {
    let exists = |name: &str| {
        path.join(name)
            .try_exists()
            .map_err(|error| StorageError::io("inspect", path, error))
    };
    Ok(exists(PLAN_FILE)? && !exists(STATE_DIRECTORY)?)
}

/// Rejects a store with a missing part. RocksDB would create an empty store in its place and delete the remaining
/// files.
pub(crate) fn check_store(path: &Path, folder: &str) -> Result<(), StorageError> {
    let state = path.join(folder);
    let incomplete = |missing: PathBuf| StorageError::Incomplete {
        path: path.to_owned(),
        missing,
    };
    if !state.is_dir() {
        return Err(incomplete(state));
    }
    let current = state.join("CURRENT");
    let manifest = match fs::read(&current) {
        Ok(name) => name.trim_ascii_end().escape_ascii().to_string(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(incomplete(current)),
        Err(error) => return Err(StorageError::io("read", &current, error)),
    };
    if manifest.is_empty() {
        return Err(incomplete(current));
    }
    let manifest = state.join(manifest);
    match fs::metadata(&manifest) {
        Ok(found) if found.len() > 0 => Ok(()),
        Ok(_) => Err(incomplete(manifest)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(incomplete(manifest)),
        Err(error) => Err(StorageError::io("read", &manifest, error)),
    }
}

/// The lock of a directory.
///
/// Dropping it unlocks explicitly. Closing the file is not enough, because a child process that another thread is
/// spawning holds a copy of the descriptor until it calls `exec`.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "failed to unlock the data directory");
        }
    }
}

pub(crate) fn lock(path: &Path) -> Result<Lock, StorageError> {
    let file = path.join(LOCK_FILE);
    let failed = |error| StorageError::io("lock", &file, error);
    let lock = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&file)
        .map_err(failed)?;
    match lock.try_lock() {
        Ok(()) => Ok(Lock(lock)),
        Err(TryLockError::WouldBlock) => Err(StorageError::DirectoryInUse {
            path: path.to_owned(),
        }),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Reads the start of a format file. Returns `None` if it does not exist.
pub(crate) fn read_format(path: &Path, name: &str) -> Result<Option<String>, StorageError> {
    let file = path.join(name);
    let read = File::open(&file).and_then(|file| {
        let mut bytes = Vec::new();
        file.take(100).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    });
    match read {
        Ok(text) => Ok(Some(text)),
        // If `path` is a file, creating the directory reports the error.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(StorageError::io("read", &file, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path) -> Result<DataDirectory, StorageError> {
        DataDirectory::open(path, false)
    }

    #[test]
    fn creates_and_opens_again() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        let directory = open(&path).unwrap();
        assert!(directory.is_new() && !path.join("FORMAT").exists());
        finish(&directory);
        assert_eq!(fs::read_to_string(path.join("FORMAT")).unwrap(), "pliantdb 2\n");
        assert_eq!(
            open(&path).unwrap_err(),
            StorageError::DirectoryInUse { path: path.clone() }
        );
        drop(directory);
        assert!(!open(&path).unwrap().is_new());
    }

    #[test]
    fn inherited_descriptor_does_not_keep_the_lock() {
        let root = tempfile::tempdir().unwrap();
        let directory = open(root.path()).unwrap();
        let inherited = directory._lock.0.try_clone().unwrap();
        drop(directory);
        let again = open(root.path()).unwrap();
        assert!(inherited.try_lock().is_err(), "the second open holds the lock");
        drop((again, inherited));
    }

    /// Finishes the creation with stand-ins for the RocksDB files that are checked.
    fn finish(directory: &DataDirectory) {
        fs::write(directory.state().join("CURRENT"), "MANIFEST-000001\n").unwrap();
        fs::write(directory.state().join("MANIFEST-000001"), "x").unwrap();
        directory.finish().unwrap();
    }

    #[test]
    fn starts_an_unfinished_creation_over() {
        let root = tempfile::tempdir().unwrap();
        let directory = open(root.path()).unwrap();
        fs::write(directory.state().join("CURRENT"), "half").unwrap();
        drop(directory);
        let directory = open(root.path()).unwrap();
        assert!(directory.is_new());
        assert_eq!(fs::read_dir(directory.state()).unwrap().count(), 0);
        finish(&directory);
        assert!(!root.path().join("FORMAT.new").exists());
    }

    #[test]
    fn restarts_an_unfinished_creation_with_other_options() {
        let root = tempfile::tempdir().unwrap();
        drop(DataDirectory::open(root.path(), true).unwrap());
        fs::remove_dir(root.path().join("state")).unwrap();
        fs::write(root.path().join("ENCRYPTION"), "half").unwrap();
        let directory = open(root.path()).unwrap();
        assert!(directory.is_new() && !directory.is_encrypted());
        assert!(!root.path().join("ENCRYPTION").exists());
    }

    #[test]
    fn wrong_path_is_named_as_a_possible_cause() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        fs::write(&file, "").unwrap();
        for path in [root.path(), &file] {
            let message = DataDirectory::open_any(path).unwrap_err().to_string();
            assert!(message.contains("check the path"), "{message}");
        }
    }

    #[test]
    fn records_whether_it_is_encrypted() {
        let root = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open(root.path(), true).unwrap();
        fs::write(root.path().join("ENCRYPTION"), "").unwrap();
        finish(&directory);
        drop(directory);
        let format = fs::read_to_string(root.path().join("FORMAT")).unwrap();
        assert_eq!(format, "pliantdb 2\nencrypted\n");
        assert!(open(root.path()).unwrap().is_encrypted());
        fs::remove_file(root.path().join("ENCRYPTION")).unwrap();
        let error = open(root.path()).unwrap_err();
        assert!(
            matches!(&error, StorageError::Incomplete { missing, .. } if missing.ends_with("ENCRYPTION")),
            "{error}"
        );
    }

    #[test]
    fn open_existing_does_not_create() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("none");
        let error = DataDirectory::open_existing(&path).unwrap_err();
        assert!(matches!(error, StorageError::Incomplete { .. }), "{error}");
        assert!(!path.exists());
        finish(&open(&path).unwrap());
        assert!(!DataDirectory::open_existing(&path).unwrap().is_new());
    }

    #[test]
    fn incomplete_directory_is_never_recreated() {
        for missing in ["state", "state/CURRENT", "state/MANIFEST-000001"] {
            let root = tempfile::tempdir().unwrap();
            finish(&open(root.path()).unwrap());
            let path = root.path().join(missing);
            if path.is_dir() {
                fs::remove_dir_all(&path).unwrap();
            } else {
                fs::remove_file(&path).unwrap();
            }
            for _ in 0..2 {
                let error = open(root.path()).unwrap_err();
                assert!(
                    matches!(&error, StorageError::Incomplete { missing, .. } if *missing == path),
                    "{error}"
                );
            }
        }
    }

    #[test]
    fn rejects_state_without_a_creation_marker() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("state")).unwrap();
        for marker in [None, Some(""), Some("pliantdb 3\n")] {
            if let Some(marker) = marker {
                fs::write(root.path().join("FORMAT.new"), marker).unwrap();
            }
            let error = open(root.path()).unwrap_err();
            assert!(
                matches!(&error, StorageError::ForeignDirectory { found, .. } if found == "state"),
                "{error}"
            );
        }
        assert!(root.path().join("state").exists());
    }

    #[test]
    fn accepts_a_fresh_volume_and_an_interrupted_start() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("lost+found")).unwrap();
        fs::write(root.path().join("FORMAT.new"), "plia").unwrap();
        fs::write(root.path().join("LOCK"), "").unwrap();
        open(root.path()).unwrap();
    }

    #[test]
    fn rejects_a_foreign_directory_without_changing_it() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("thesis.tex"), "").unwrap();
        let error = open(root.path()).unwrap_err();
        assert!(
            matches!(&error, StorageError::ForeignDirectory { found, .. } if found == "thesis.tex"),
            "{error}"
        );
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
        fs::write(root.path().join("FORMAT"), "otherdb 1").unwrap();
        assert!(matches!(
            open(root.path()),
            Err(StorageError::ForeignDirectory { .. })
        ));
    }

    #[test]
    fn refuses_a_newer_format() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("FORMAT"), "pliantdb 3\nencrypted\n").unwrap();
        let error = open(root.path()).unwrap_err();
        assert!(
            matches!(
                error,
                StorageError::NewerFormat {
                    found: 3,
                    supported: 2,
                    ..
                }
            ),
            "{error}"
        );
    }
}
