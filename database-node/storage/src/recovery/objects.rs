//! References to stored objects, and their deduplicated upload.

use std::collections::HashSet;

use pliantdb_core::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::RecoveryError;
use crate::encryption::backup_key::WrappedKey;
use crate::recovery::backup::checksum::Hasher;
use crate::recovery::backup::{BackupTarget, Reuse};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// Relative to the location.
    pub path: String,
    pub size: u64,
    #[serde(alias = "sha256")]
    pub checksum: String,
}

impl Object {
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
        let checksum = Hasher::for_checksum(&self.checksum).hash(&bytes);
        if checksum != self.checksum {
            return Err(self.error(
                location,
                format!("has the checksum {checksum}, expected {}", self.checksum),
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
    #[serde(alias = "sha256")]
    pub checksum: String,
}

impl Content {
    #[must_use]
    pub(crate) fn in_folder(&self, folder: &str) -> Object {
        Object {
            path: format!("{folder}/{}", self.checksum),
            size: self.size,
            checksum: self.checksum.clone(),
        }
    }
}

/// A folder whose objects are named by their checksums. Nothing may delete from it while it is open.
pub struct Folder<'a> {
    target: &'a BackupTarget,
    pub(super) path: String,
    reuse: Reuse<'a>,
    inventory: Mutex<Inventory>,
}

#[derive(Default)]
struct Inventory {
    /// The checksums that were uploaded or found readable since the folder was opened.
    present: HashSet<String>,
    sent_files: usize,
    sent_bytes: u64,
}

impl<'a> Folder<'a> {
    pub fn open(target: &'a BackupTarget, path: &str) -> Result<Self, RecoveryError> {
        Ok(Self {
            target,
            path: path.to_owned(),
            reuse: Reuse::open(target, path)?,
            inventory: Mutex::default(),
        })
    }

    /// Uploads the bytes unless the folder has them.
    pub fn store(&self, bytes: Vec<u8>) -> Result<Content, RecoveryError> {
        let (size, checksum) = (bytes.len() as u64, Hasher::blake3().hash_in_background(&bytes));
        let is_present = self.inventory.lock().present.contains(&checksum);
        if !is_present && !self.reuse.has(&checksum, size) {
            self.target.put(&format!("{}/{checksum}", self.path), bytes)?;
            let mut inventory = self.inventory.lock();
            inventory.sent_files += 1;
            inventory.sent_bytes += size;
        }
        self.inventory.lock().present.insert(checksum.clone());
        Ok(Content { size, checksum })
    }

    /// Ends the uploads of a backup. Returns the number and the total size of the uploaded objects.
    pub(super) fn close(self, backup: &str) -> Result<(usize, u64), RecoveryError> {
        self.reuse.finish(backup)?;
        let inventory = self.inventory.into_inner();
        Ok((inventory.sent_files, inventory.sent_bytes))
    }
}
