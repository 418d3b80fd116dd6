//! Loads the master key that a node or a command is configured with.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{KeyVault, MasterKey, MasterKeyError};

/// The environment variable that can hold the master key.
pub const VARIABLE: &str = "PLIANT_MASTER_KEY";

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

/// Loads the master key from `file` or from [`VARIABLE`]. Returns `None` if neither is set.
pub fn master_key(file: Option<&Path>) -> Result<Option<Arc<dyn KeyVault>>, KeySourceError> {
    let key = match (file, std::env::var_os(VARIABLE)) {
        (None, None) => return Ok(None),
        (Some(file), Some(_)) => return Err(KeySourceError::Conflict(file.to_owned())),
        (Some(file), None) => MasterKey::from_file(file)?,
        (None, Some(_)) => MasterKey::from_variable(VARIABLE)?,
    };
    Ok(Some(Arc::new(key)))
}
