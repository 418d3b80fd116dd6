//! Loads the master key that a node or a command is configured with.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{KeyVault, MasterKey, MasterKeyError};

/// The environment variable that can hold the master key.
pub const VARIABLE: &str = "PLIANT_MASTER_KEY";

/// The environment variable that lists the files of earlier master keys, separated by colons.
const PREVIOUS_VARIABLE: &str = "PLIANT_PREVIOUS_MASTER_KEY_FILES";

/// The configured master key cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeySourceError {
    /// The key is unreadable or invalid.
    #[error(transparent)]
    Invalid(#[from] MasterKeyError),
    /// Both the file and the environment variable are set.
    #[error("both masterKeyFile ({}) and the variable {VARIABLE} are set; use only one of them", .0.display())]
    Conflict(PathBuf),
}

/// Loads the master key from `file` or from [`VARIABLE`], with its predecessors. Returns `None` if neither is set.
pub fn master_key(file: Option<&Path>) -> Result<Option<Arc<dyn KeyVault>>, KeySourceError> {
    let mut key = match (file, std::env::var_os(VARIABLE)) {
        (None, None) => return Ok(None),
        (Some(file), Some(_)) => return Err(KeySourceError::Conflict(file.to_owned())),
        (Some(file), None) => MasterKey::from_file(file)?,
        (None, Some(_)) => MasterKey::from_variable(VARIABLE)?,
    };
    let files = std::env::var_os(PREVIOUS_VARIABLE).filter(|files| !files.is_empty());
    for file in files.iter().flat_map(std::env::split_paths) {
        key.previous.push(MasterKey::from_file(&file)?);
    }
    Ok(Some(Arc::new(key)))
}
