//! Restoring into a standalone data directory.
//!
//! The state is built in `unpacking/`, and renamed into place when it is complete. Without the master key, the restore only
//! puts the plan and its verified objects there, and the first open with the key builds the state. After a crash, that
//! open starts over if there is no state, and otherwise removes the objects.

use std::path::Path;
use std::{fs, io};

use super::ingestion;
use super::reader::{Reader, Source, check_complete, fetch_each};
use crate::directory::disk_space::DiskSpace;
use crate::directory::key_file::create_directory_key;
use crate::directory::{
    PLAN_FILE, SEED_FILE, STATE_DIRECTORY, UNPACKING_DIRECTORY, awaits_unpacking, create_synced, permissions,
    sync_directory,
};
use crate::encryption::{EncryptionError, KeyVault};
use crate::error::StorageError;
use crate::recovery::backup::{BackupError, BackupTarget};
use crate::recovery::cluster_backup::to_json;
use crate::recovery::restore::restored_directory::RestoredDirectory;
use crate::recovery::sealing::KeyError;
use crate::recovery::{Plan, Progress, RecoveryError};
use crate::resources::memory::{self, MemoryPlan};
use crate::store::RocksStore;
use crate::store::encrypted::with_encryption;

/// The store only writes, so it gains little from more memory.
const STORE_MEMORY: u64 = 256 << 20;

/// Restores into `path`, which must be empty or not exist. After an error, nothing is left there. The directory is encrypted
/// if the plan is, or if there is a `vault`.
pub fn restore_directory(
    target: &BackupTarget,
    plan: &Plan,
    vault: Option<&dyn KeyVault>,
    path: &Path,
    progress: Progress<'_>,
) -> Result<(), RecoveryError> {
    restore(target, plan, vault, path, None, progress)
}

/// Like [`restore_directory`], but writes only the accounts, and the names and policies of the databases.
pub fn restore_seed(
    target: &BackupTarget,
    plan: &Plan,
    vault: Option<&dyn KeyVault>,
    path: &Path,
    note: &str,
) -> Result<(), RecoveryError> {
    restore(target, plan, vault, path, Some(note), &|_, _| {})
}

/// The note that [`restore_seed`] stored in a directory.
#[must_use]
pub fn seed_note(path: &Path) -> Option<String> {
    fs::read_to_string(path.join(SEED_FILE)).ok()
}

fn restore(
    target: &BackupTarget,
    plan: &Plan,
    vault: Option<&dyn KeyVault>,
    path: &Path,
    seed_note: Option<&str>,
    progress: Progress<'_>,
) -> Result<(), RecoveryError> {
    check_complete(target, plan)?;
    let reader = match Reader::new(Source::Target(target), plan, vault) {
        Err(KeyError::Missing { .. }) => None,
        reader => Some(reader?),
    };
    let directory = RestoredDirectory::begin(path)?;
    directory.write_format(vault.is_some() || plan.master_key().is_some())?;
    if let Some(note) = seed_note {
        directory.write(SEED_FILE, note.as_bytes())?;
    }
    if let Some(reader) = reader {
        unpack(&reader, plan, vault, path, progress)?;
        remove(&path.join(UNPACKING_DIRECTORY))?;
    } else {
        directory.write(PLAN_FILE, &to_json(plan)?)?;
        let mut objects = match seed_note {
            Some(_) => vec![plan.accounts.object.clone()],
            None => plan.objects().collect(),
        };
        objects.sort_by(|one, other| one.checksum.cmp(&other.checksum));
        objects.dedup_by(|one, other| one.checksum == other.checksum);
        fetch_each(target, &objects, progress, |object, sealed| {
            directory.write(&format!("{UNPACKING_DIRECTORY}/{}", object.checksum), sealed)
        })?;
    }
    Ok(directory.finish()?)
}

/// Finishes a restore that lacked the master key, if the directory has one. The caller holds the directory's lock.
pub(crate) fn finish_pending_restore(path: &Path, vault: Option<&dyn KeyVault>) -> Result<(), StorageError> {
    let objects = path.join(UNPACKING_DIRECTORY);
    if awaits_unpacking(path)? {
        let file = path.join(PLAN_FILE);
        let read = || -> io::Result<Plan> { Ok(serde_json::from_slice(&fs::read(&file)?)?) };
        let plan = read().map_err(|error| StorageError::io("read", &file, error))?;
        let reader = Reader::new(Source::Directory(&objects), &plan, vault);
        let reader = reader.map_err(|error| encryption_error(error, path))?;
        tracing::info!(path = %path.display(), "Unpacking the restored backup");
        unpack(&reader, &plan, vault, path, &|_, _| {}).map_err(|error| match error {
            RecoveryError::Backup(BackupError::Storage(error)) => error,
            error => StorageError::io("unpack the restored backup in", path, error),
        })?;
    }
    if objects.exists() {
        // The state's rename must be durable before its source is removed.
        sync_directory(path).map_err(|error| StorageError::io("write", path, error))?;
        remove(&objects)?;
    }
    Ok(())
}

fn encryption_error(error: KeyError, path: &Path) -> EncryptionError {
    let path = path.to_owned();
    match error {
        KeyError::Missing { needed } => EncryptionError::KeyMissing { path, needed },
        KeyError::Wrong { needed, given } => EncryptionError::WrongKey { path, needed, given },
        KeyError::Vault { key, reason } => EncryptionError::Vault {
            path,
            key,
            action: "unwrap",
            reason,
        },
    }
}

/// Creates the directory's key, and then its state.
fn unpack(
    reader: &Reader<'_>,
    plan: &Plan,
    vault: Option<&dyn KeyVault>,
    path: &Path,
    progress: Progress<'_>,
) -> Result<(), RecoveryError> {
    let work = path.join(UNPACKING_DIRECTORY).join("work");
    let (building, built) = (work.join("building"), work.join("built"));
    remove(&work)?;
    create_synced(&building).map_err(|error| StorageError::io("create", &building, error))?;
    let key = vault.map(|vault| create_directory_key(path, vault)).transpose()?;
    let memory = MemoryPlan::for_limit(memory::limit().min(STORE_MEMORY)).on_disk(DiskSpace::total(path)?);
    let store = with_encryption(RocksStore::create(&building, memory)?, key.as_ref())?;
    ingestion::fill(&store, reader, plan, path.join(SEED_FILE).exists(), progress)?;
    // A checkpoint is flushed and synced, and leaves out the files of the open store.
    store.inner().checkpoint(&built)?;
    drop(store);
    permissions::restrict(&built);
    let state = path.join(STATE_DIRECTORY);
    Ok(fs::rename(&built, &state).map_err(|error| StorageError::io("create", &state, error))?)
}

fn remove(folder: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::io("remove", folder, error))
        }
        _ => Ok(()),
    }
}
