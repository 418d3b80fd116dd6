//! The stored form of blocks, accounts and metadata: compressed, and then encrypted if there is a key.

use pliantdb_core::access::Accounts;

pub use crate::encryption::backup_key::{BackupKey, KeyError};
use crate::layout::catalog::DatabaseMetadata;
use crate::layout::{block, records};
use crate::store::StoreError;

/// Equal input yields equal output.
pub fn seal(key: Option<&BackupKey>, plain: &[u8]) -> Result<Vec<u8>, StoreError> {
    encrypt(key, block::compress(plain)?)
}

/// The second half of [`seal`].
pub fn encrypt(key: Option<&BackupKey>, compressed: Vec<u8>) -> Result<Vec<u8>, StoreError> {
    let Some(key) = key else { return Ok(compressed) };
    key.encrypt(compressed)
        .ok_or_else(|| StoreError::Engine("cannot encrypt a block".to_owned()))
}

/// The inverse of [`encrypt`].
pub fn decrypt(key: Option<&BackupKey>, sealed: Vec<u8>) -> Result<Vec<u8>, StoreError> {
    let Some(key) = key else { return Ok(sealed) };
    key.decrypt(sealed)
        .ok_or_else(|| StoreError::Corrupt("it is damaged, or was encrypted with another key".to_owned()))
}

pub fn encode_accounts(accounts: &Accounts) -> Result<Vec<u8>, StoreError> {
    records::encode("accounts", accounts)
}

pub fn decode_accounts(bytes: &[u8]) -> Result<Accounts, StoreError> {
    records::decode("accounts", bytes)
}

pub fn encode_metadata(metadata: &DatabaseMetadata) -> Result<Vec<u8>, StoreError> {
    records::encode_metadata(metadata)
}

pub fn decode_metadata(bytes: &[u8]) -> Result<DatabaseMetadata, StoreError> {
    records::decode_metadata(bytes)
}
