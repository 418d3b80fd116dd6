//! Opens a data directory: as an embedded storage, as a cluster node, or to rotate its master key.
//!
//! A directory may hold a restore that awaits the master key. Opening finishes it, so this module is above `recovery`.

mod embedded;
pub mod node;

use std::path::Path;

use crate::directory::{DataDirectory, key_file};
use crate::embedded::storage::{Options, Storage};
use crate::encryption::{KeyVault, SecretKey};
use crate::error::StorageError;
use crate::recovery;

/// Rewraps the key of the data directory at `path` with the master key `new` instead of `old`. No data is re-encrypted,
/// and existing backups still need the key that they were made with. The directory must not be in use. After a crash,
/// exactly one of the two keys works.
///
/// # Errors
/// [`StorageError::DirectoryInUse`], [`StorageError::Encryption`], and any error from opening the directory.
pub fn rotate_master_key(path: &Path, old: &dyn KeyVault, new: &dyn KeyVault) -> Result<(), StorageError> {
    let directory = DataDirectory::open_any(path)?;
    if let Some(key) = unlock(&directory, Some(old))? {
        key_file::write(path, new, &key)?;
    }
    Ok(())
}

/// Returns the directory's key, or `None` if it is not encrypted. First finishes a restore that awaits the master key.
pub(crate) fn unlock(
    directory: &DataDirectory,
    vault: Option<&dyn KeyVault>,
) -> Result<Option<SecretKey>, StorageError> {
    recovery::finish_pending_restore(directory.path(), vault)?;
    key_file::directory_key(directory, vault)
}

/// Opens a restored directory, even a seed, to change its accounts.
///
/// # Errors
/// As [`Storage::open`].
pub fn open_restored(path: &Path, options: Options) -> Result<Storage, StorageError> {
    options.apis.check()?;
    start(DataDirectory::open_existing(path)?, options)
}

fn start(directory: DataDirectory, options: Options) -> Result<Storage, StorageError> {
    let key = unlock(&directory, options.encryption.as_deref())?;
    Storage::start(directory, key.as_ref(), options)
}
