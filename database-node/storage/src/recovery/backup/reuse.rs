//! Decides which stored objects a new backup may share.
//!
//! A bucket's lifecycle rule can move an old object to an archive tier, where it is listed but unreadable, or delete it while
//! recent backups need it. So a backup reads one byte of each object that it shares. Once an object is lost to such a rule, its
//! age is recorded, and backups upload objects again at half that age.

use std::collections::HashMap;

use object_store::ObjectStoreExt;
use pliantdb_core::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::{BackupError, BackupTarget};

/// All releases ignore this name, and all credentials allow it.
const RECORD: &str = "backups/LIFECYCLE";
/// Lifecycle rules count whole days.
const DAY_SECONDS: i64 = 86_400;
/// By default, S3 moves no smaller object to another tier.
const MIN_TIERED_BYTES: u64 = 128 << 10;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    /// The lowest age at which an object was found archived or deleted.
    lifetime_seconds: Option<i64>,
    /// The last backup, and the upload time and the name of the oldest object that it shared.
    backup: String,
    oldest: Option<(i64, String)>,
}

#[derive(Clone, Copy)]
struct Stored {
    size: u64,
    /// In Unix seconds.
    uploaded_at: i64,
}

pub(crate) struct Reuse<'a> {
    target: &'a BackupTarget,
    folder: String,
    stored: HashMap<String, Stored>,
    now: i64,
    record: Mutex<Record>,
}

impl<'a> Reuse<'a> {
    pub(crate) fn open(target: &'a BackupTarget, folder: &str) -> Result<Self, BackupError> {
        let stored = target.list(folder)?.into_iter().map(|object| {
            let name = object.location.filename().unwrap_or_default().to_owned();
            let (size, uploaded_at) = (object.size, object.last_modified.timestamp());
            (name, Stored { size, uploaded_at })
        });
        let reuse = Self {
            target,
            folder: folder.to_owned(),
            stored: stored.collect(),
            now: jiff::Timestamp::now().as_second(),
            record: Mutex::default(),
        };
        if target.directory.is_none() && folder == "files" {
            reuse.find_lifetime()?;
        }
        Ok(reuse)
    }

    /// Looks for a rule before any object is shared, because one that is still readable may be close to the rule's age.
    fn find_lifetime(&self) -> Result<(), BackupError> {
        let stored = self.target.get_unless_archived(RECORD)?;
        let last: Record = stored
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default();
        self.record.lock().lifetime_seconds = last.lifetime_seconds;
        if let Some((uploaded_at, name)) = &last.oldest
            && !self.stored.contains_key(name)
            && self.target.backups()?.contains(&last.backup)
        {
            self.note_loss(*uploaded_at);
        }
        let tiered = self
            .stored
            .iter()
            .filter(|(_, stored)| stored.size >= MIN_TIERED_BYTES);
        if let Some((name, stored)) = tiered.min_by_key(|(_, stored)| stored.uploaded_at) {
            self.probe(name, *stored);
        }
        Ok(())
    }

    /// Whether the folder has this object, and it will stay readable. Otherwise the caller uploads it.
    pub(crate) fn has(&self, name: &str, size: u64) -> bool {
        let Some(stored) = self.stored.get(name).filter(|stored| stored.size == size) else {
            return false;
        };
        if self.target.directory.is_some() {
            return true;
        }
        let lifetime = self.record.lock().lifetime_seconds;
        if lifetime.is_some_and(|lifetime| self.now - stored.uploaded_at >= lifetime / 2)
            || !self.probe(name, *stored)
        {
            return false;
        }
        let oldest = &mut self.record.lock().oldest;
        if oldest.as_ref().is_none_or(|(at, _)| stored.uploaded_at < *at) {
            *oldest = Some((stored.uploaded_at, name.to_owned()));
        }
        true
    }

    /// Returns whether the object is readable.
    fn probe(&self, name: &str, stored: Stored) -> bool {
        let (target, object) = (self.target, self.target.path(&format!("{}/{name}", self.folder)));
        let read = match stored.size {
            0 => target.block_on(target.store.get(&object)).map(drop),
            _ => target.block_on(target.store.get_range(&object, 0..1)).map(drop),
        };
        let Err(error) = read else { return true };
        if target.failed("read", name, &error).is_archived() {
            self.note_loss(stored.uploaded_at);
        }
        false
    }

    fn note_loss(&self, uploaded_at: i64) {
        let (age, lifetime) = (self.now - uploaded_at, &mut self.record.lock().lifetime_seconds);
        if age >= DAY_SECONDS && lifetime.is_none_or(|known| age < known) {
            *lifetime = Some(age);
        }
    }

    /// Stores what the next backup needs. Call it before this backup is published.
    pub(crate) fn finish(self, backup: &str) -> Result<(), BackupError> {
        let mut record = self.record.into_inner();
        if record == Record::default() {
            return Ok(());
        }
        if let Some(lifetime) = record.lifetime_seconds {
            tracing::warn!(
                location = self.target.location,
                after_days = lifetime / DAY_SECONDS,
                "A lifecycle rule archives or deletes old objects, so backups upload them again and older backups become unusable; \
                 exempt this path from the rule, and then delete {RECORD}"
            );
        }
        backup.clone_into(&mut record.backup);
        let bytes =
            serde_json::to_vec(&record).map_err(|error| self.target.failed("write", RECORD, &error))?;
        self.target.put(RECORD, bytes)
    }
}
