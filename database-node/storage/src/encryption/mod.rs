//! Encryption at rest. docs/decisions/0005-encryption.md has the threat model.
//!
//! ```text
//! master key       supplied by the user: a file, a variable, or a vault that never reveals it
//!   ├ wraps the backup key, which encrypts a cluster's backups and archive
//!   └ wraps the directory key, in the file ENCRYPTION
//!       └ wraps the data key of each database, in the store
//!           └ encrypts the values
//! ```

pub(crate) mod backup_key;
mod error;
pub(crate) mod key_source;
mod master_key;
pub(crate) mod secret_key;

pub use error::EncryptionError;
pub use master_key::{KeyVault, MasterKey, MasterKeyError, VaultError};
pub(crate) use secret_key::OVERHEAD;
pub(crate) use secret_key::SecretKey;
