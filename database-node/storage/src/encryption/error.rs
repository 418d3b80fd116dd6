//! Errors of opening an encrypted directory.

use std::path::PathBuf;

use crate::encryption::VaultError;

/// Why an encrypted directory cannot be opened. Nothing in it was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// The directory is encrypted, and no master key was given.
    #[error("the data directory {} is encrypted: open it with its master key, {needed}", .path.display())]
    KeyMissing {
        /// The data directory.
        path: PathBuf,
        /// The id of the required master key.
        needed: String,
    },
    /// The directory is encrypted with another master key.
    #[error(
        "the data directory {} is encrypted with the master key {needed}, but {given} was given",
        .path.display()
    )]
    WrongKey {
        /// The data directory.
        path: PathBuf,
        /// The id of the required master key.
        needed: String,
        /// The id of the supplied master key.
        given: String,
    },
    /// A master key was given, but the directory is not encrypted.
    #[error(
        "the data directory {} is not encrypted, but a master key was given; open it without one, or encrypt \
         it by dumping it and loading it into a new directory",
        .path.display()
    )]
    NotEncrypted {
        /// The data directory.
        path: PathBuf,
    },
    /// The vault failed to wrap or unwrap the directory key.
    #[error("the master key {key} cannot {action} the key of the data directory {}: {reason}", .path.display())]
    Vault {
        /// The data directory.
        path: PathBuf,
        /// The id of the master key.
        key: String,
        /// The failed operation, as a verb.
        action: &'static str,
        /// The vault's error.
        reason: VaultError,
    },
    /// The `ENCRYPTION` file is invalid, or from a later version.
    #[error(
        "{} cannot be read: {reason}; the directory cannot be decrypted without it; restore it from a copy \
         or a backup, or run the version that wrote it",
        .path.display()
    )]
    Header {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}
