//! Keeps a prune from deleting files that a running backup has uploaded or found, or that a running restore reads.
//!
//! Each side writes its own object to `locks/`, and then lists the others. With read-after-write consistency, at least
//! one of the two sees the other. A backup then waits, and a prune gives up. Locks are compared by the target's
//! modification times, so the clocks of their holders do not matter.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use object_store::path::Path as ObjectPath;
use object_store::{ObjectStoreExt, PutPayload};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{BackupError, BackupTarget};

const FOLDER: &str = "locks";
const BACKUP: &str = "backup";
/// It starts like a backup's, so that the prunes of older releases respect it.
const RESTORE: &str = "backup-restore";
const PRUNE: &str = "prune";
const RENEW_INTERVAL: Duration = Duration::from_secs(30);
/// A lock that is this many seconds old belongs to a process that has died.
const EXPIRY_SECONDS: i64 = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A lock that is renewed until it is dropped.
pub struct Lock<'a> {
    target: &'a BackupTarget,
    object: ObjectPath,
    /// Dropping the sender ends the renewal.
    renewal: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl<'a> Lock<'a> {
    /// Waits for running prunes. Backups do not exclude each other.
    pub(crate) fn for_backup(target: &'a BackupTarget) -> Result<Self, BackupError> {
        target.restrict_folders();
        Self::write(target, BACKUP)?.wait_for_prunes()
    }

    /// Waits for running prunes. Returns `None` if the lock cannot be written, because a read-only or full target must
    /// stay restorable.
    ///
    /// # Errors
    /// [`BackupError::Target`].
    pub fn for_restore(target: &'a BackupTarget) -> Result<Option<Self>, BackupError> {
        match Self::write(target, RESTORE) {
            Ok(lock) => lock.wait_for_prunes().map(Some),
            Err(error) => {
                tracing::warn!(%error, "Cannot lock the backup location; a concurrent prune can fail this restore");
                Ok(None)
            }
        }
    }

    fn wait_for_prunes(self) -> Result<Self, BackupError> {
        while self.others()?.live.iter().any(|name| name.starts_with(PRUNE)) {
            thread::sleep(POLL_INTERVAL);
        }
        Ok(self)
    }

    /// Returns `None` while a backup or a restore is running. Deletes expired locks.
    pub(super) fn for_prune(target: &'a BackupTarget) -> Result<Option<Self>, BackupError> {
        let lock = Self::write(target, PRUNE)?;
        let Others { live, expired } = lock.others()?;
        expired.iter().try_for_each(|object| target.delete(object))?;
        Ok((!live.iter().any(|name| name.starts_with(BACKUP))).then_some(lock))
    }

    fn write(target: &'a BackupTarget, kind: &'static str) -> Result<Self, BackupError> {
        let name = format!("{kind}-{:016x}", rand::random::<u64>());
        let object = target.prefix.clone().join(FOLDER).join(name);
        let (store, path) = (Arc::clone(&target.store), object.clone());
        let payload = PutPayload::from(kind);
        let written = target.block_on(store.put(&path, payload.clone()));
        written.map_err(|error| target.failed("write", object.as_ref(), &error))?;
        let (stop, mut stopped) = oneshot::channel();
        let renewing = target.handle.spawn(async move {
            while tokio::time::timeout(RENEW_INTERVAL, &mut stopped).await.is_err() {
                if let Err(error) = store.put(&path, payload.clone()).await {
                    tracing::warn!(%error, "Cannot renew the lock in the backup destination; retrying");
                }
            }
        });
        Ok(Self {
            target,
            object,
            renewal: Some((stop, renewing)),
        })
    }

    fn others(&self) -> Result<Others, BackupError> {
        let mut locks = self.target.list(FOLDER)?;
        // This lock was just written, so the newest time is the target's present.
        let now = locks.iter().map(|lock| lock.last_modified.timestamp()).max();
        locks.retain(|lock| lock.location != self.object);
        let mut others = Others::default();
        for lock in locks {
            if now.is_some_and(|now| now - lock.last_modified.timestamp() >= EXPIRY_SECONDS) {
                others.expired.push(lock.location);
            } else {
                others.live.extend(lock.location.filename().map(str::to_owned));
            }
        }
        Ok(others)
    }
}

#[derive(Default)]
struct Others {
    /// By name.
    live: Vec<String>,
    expired: Vec<ObjectPath>,
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        if let Some((stop, renewing)) = self.renewal.take() {
            drop(stop);
            // A renewal in flight would recreate the object.
            let _ = self.target.block_on(renewing);
        }
        if let Err(error) = self.target.delete(&self.object) {
            tracing::warn!(%error, "Cannot remove the lock from the backup destination; it expires in five minutes");
        }
    }
}
