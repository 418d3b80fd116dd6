//! The `ID` file of a standalone data directory.

use std::path::Path;
use std::{fs, io};

use crate::error::StorageError;

/// No backup contains this file, so a restored directory gets a new id.
const DIRECTORY_ID_FILE: &str = "ID";

/// The id of a standalone data directory, which its first backup or feed read assigns. The file is not synced, because a new
/// id only exempts the earlier backups from retention, and expires the feed cursors.
pub(crate) fn directory_id(directory: &Path) -> Result<u128, StorageError> {
    let file = directory.join(DIRECTORY_ID_FILE);
    let stored = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|error| StorageError::io("read", &file, error))?,
    };
    u128::from_str_radix(String::from_utf8_lossy(&stored).trim(), 16).or_else(|_| {
        let id = rand::random();
        write_id(&file, id).map(|()| id)
    })
}

pub(crate) fn write_id(file: &Path, id: u128) -> Result<(), StorageError> {
    fs::write(file, format!("{id:032x}\n")).map_err(|error| StorageError::io("write", file, error))
}
