//! Loads the master key.

use std::path::Path;
use std::sync::Arc;

use pliantdb_storage::encryption::{KeyVault, MasterKey, MasterKeyError};

/// The environment variable that can hold the master key.
pub const VARIABLE: &str = "PLIANT_MASTER_KEY";

/// The configured master key cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The key is unreadable or invalid.
    #[error(transparent)]
    Invalid(#[from] MasterKeyError),
    /// Both the file and the environment variable are set.
    #[error("both masterKeyFile ({}) and the variable {VARIABLE} are set; use only one of them", .0.display())]
    Twice(std::path::PathBuf),
}

/// Loads the master key from `file` or from [`VARIABLE`]. Returns `None` if neither is set.
///
/// # Errors
/// [`KeyError`], which names the file or variable.
pub fn master_key(file: Option<&Path>) -> Result<Option<Arc<dyn KeyVault>>, KeyError> {
    let key = match (file, std::env::var_os(VARIABLE)) {
        (None, None) => return Ok(None),
        (Some(file), Some(_)) => return Err(KeyError::Twice(file.to_owned())),
        (Some(file), None) => MasterKey::from_file(file)?,
        (None, Some(_)) => MasterKey::from_variable(VARIABLE)?,
    };
    Ok(Some(Arc::new(key)))
}
