//! References to stored objects, and their deduplicated upload.

use std::collections::HashMap;

use pliantdb_core::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::RecoveryError;
use super::protocol::WrappedKey;
use crate::backup::{BackupTarget, checksum, checksum_in_background};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// Relative to the location.
    pub path: String,
    pub size: u64,
    pub sha256: String,
}

impl Object {
    #[must_use]
    pub fn new(path: String, bytes: &[u8]) -> Self {
        Self {
            path,
            size: bytes.len() as u64,
            sha256: checksum(bytes),
        }
    }

    pub(super) fn error(&self, location: &str, reason: String) -> RecoveryError {
        RecoveryError::Object {
            location: location.to_owned(),
            path: self.path.clone(),
            reason,
        }
    }

    /// `found` is `None` if the object does not exist.
    pub(super) fn check_size(&self, location: &str, found: Option<u64>) -> Result<(), RecoveryError> {
        match found {
            Some(size) if size == self.size => Ok(()),
            Some(size) => Err(self.error(location, format!("has {size} bytes, expected {}", self.size))),
            None => Err(self.error(location, "is missing".to_owned())),
        }
    }

    /// Returns the bytes if they are this object's.
    pub(super) fn check(&self, location: &str, found: Option<Vec<u8>>) -> Result<Vec<u8>, RecoveryError> {
        self.check_size(location, found.as_ref().map(|bytes| bytes.len() as u64))?;
        let bytes = found.unwrap_or_default();
        let sha256 = checksum(&bytes);
        if sha256 != self.sha256 {
            return Err(self.error(
                location,
                format!("has the checksum {sha256}, expected {}", self.sha256),
            ));
        }
        Ok(bytes)
    }

    /// Downloads and verifies the object.
    pub(super) fn fetch(&self, target: &BackupTarget) -> Result<Vec<u8>, RecoveryError> {
        self.check(&target.location, target.get(&self.path)?)
    }
}

/// A sealed object, and its key if it is encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    pub object: Object,
    pub key: Option<WrappedKey>,
}

/// An object of a [`Folder`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub size: u64,
    pub sha256: String,
}

impl Content {
    #[must_use]
    pub fn in_folder(&self, folder: &str) -> Object {
        Object {
            path: format!("{folder}/{}", self.sha256),
            size: self.size,
            sha256: self.sha256.clone(),
        }
    }
}

/// A folder whose objects are named by their checksums. Nothing may delete from it while it is open.
pub struct Folder<'a> {
    target: &'a BackupTarget,
    pub(super) path: String,
    inventory: Mutex<Inventory>,
}

struct Inventory {
    sizes: HashMap<String, u64>,
    sent_files: usize,
    sent_bytes: u64,
}

impl<'a> Folder<'a> {
    pub fn open(target: &'a BackupTarget, path: &str) -> Result<Self, RecoveryError> {
        let inventory = Inventory {
            sizes: target.sizes(path)?,
            sent_files: 0,
            sent_bytes: 0,
        };
        Ok(Self {
            target,
            path: path.to_owned(),
            inventory: Mutex::new(inventory),
        })
    }

    /// Uploads the bytes unless the folder has them.
    pub fn store(&self, bytes: Vec<u8>) -> Result<Content, RecoveryError> {
        let (size, sha256) = (bytes.len() as u64, checksum_in_background(&bytes));
        let is_stored = self.inventory.lock().sizes.get(&sha256) == Some(&size);
        if !is_stored {
            self.target.put(&format!("{}/{sha256}", self.path), bytes)?;
            let mut inventory = self.inventory.lock();
            inventory.sizes.insert(sha256.clone(), size);
            inventory.sent_files += 1;
            inventory.sent_bytes += size;
        }
        Ok(Content { size, sha256 })
    }

    /// Returns the number and the total size of the uploaded objects.
    pub(super) fn close(self) -> (usize, u64) {
        let inventory = self.inventory.into_inner();
        (inventory.sent_files, inventory.sent_bytes)
    }
}
