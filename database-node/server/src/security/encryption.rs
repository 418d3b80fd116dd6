//! Loads the master key.

use std::path::Path;
use std::sync::Arc;

use pliantdb_storage::encryption::key_source::{self, KeySourceError};
use pliantdb_storage::encryption::{KeyVault, MasterKeyError};

/// The environment variable that can hold the master key.
pub const VARIABLE: &str = key_source::VARIABLE;

/// The configured master key cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The key is unreadable or invalid.
    #[error(transparent)]
    Invalid(#[from] MasterKeyError),
    /// Both the file and the environment variable are set.
    #[error("{}", KeySourceError::Conflict(.0.clone()))]
    Twice(std::path::PathBuf),
}

/// Loads the master key from `file` or from [`VARIABLE`]. Returns `None` if neither is set.
///
/// # Errors
/// [`KeyError`], which names the file or variable.
pub fn master_key(file: Option<&Path>) -> Result<Option<Arc<dyn KeyVault>>, KeyError> {
    key_source::master_key(file).map_err(|error| match error {
        KeySourceError::Invalid(error) => KeyError::Invalid(error),
        KeySourceError::Conflict(file) => KeyError::Twice(file),
    })
}
