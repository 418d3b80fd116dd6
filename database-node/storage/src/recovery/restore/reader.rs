//! Reads, verifies and unseals the objects of a plan.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use pliantdb_core::access::Accounts;

use super::loads::{self, Replay, Replayed, SegmentLoads};
use crate::encryption::KeyVault;
use crate::encryption::backup_key::WrappedKey;
use crate::error::StorageError;
use crate::layout::block;
use crate::layout::catalog::DatabaseMetadata;
use crate::layout::segment::Segment;
use crate::recovery::backup::BackupTarget;
use crate::recovery::parallel::{self, Meter};
use crate::recovery::sealing::{self, BackupKey, KeyError};
use crate::recovery::{Base, DatabasePlan, Object, Plan, RecoveryError, StoredBlock};
use crate::store::{Batch, StoreError};

/// Most write lists are small, so their download is bound by latency.
const PREFETCH_THREADS: usize = 16;
const PREFETCH_OBJECTS: u64 = 256;
const PREFETCH_BYTES: u64 = 16 << 20;

/// Checks that the plan is valid and that all its objects exist with the right size, without downloading any.
pub(super) fn check_complete(target: &BackupTarget, plan: &Plan) -> Result<(), RecoveryError> {
    plan.validate()?;
    let mut by_folder = BTreeMap::<String, Vec<Object>>::new();
    for object in plan.objects() {
        let folder = split_path(&object.path).0.to_owned();
        by_folder.entry(folder).or_default().push(object);
    }
    for (folder, objects) in by_folder {
        let sizes = target.sizes(&folder)?;
        for object in objects {
            object.check_size(&target.location, sizes.get(split_path(&object.path).1).copied())?;
        }
    }
    Ok(())
}

fn split_path(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Downloads and verifies objects without unsealing them.
pub(super) fn fetch_each(
    target: &BackupTarget,
    objects: &[Object],
    progress: parallel::Progress<'_>,
    keep: impl Fn(&Object, &[u8]) -> Result<(), StorageError> + Sync,
) -> Result<(), RecoveryError> {
    let sizes = || objects.iter().map(|object| object.size);
    let meter = Meter::new(progress, sizes().sum());
    let fetched = parallel::map(parallel::threads(sizes().max().unwrap_or(0)), objects, |object| {
        keep(object, &object.fetch(target)?)?;
        meter.add(object.size);
        Ok::<_, RecoveryError>(())
    });
    fetched.map(drop)
}

#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Target(&'a BackupTarget),
    /// Files that are named by their checksums. Reading them needs no async runtime, so any thread may do it.
    Directory(&'a Path),
}

pub(super) struct Reader<'a> {
    source: Source<'a>,
    location: String,
    keys: Vec<(&'a WrappedKey, BackupKey)>,
}

impl<'a> Reader<'a> {
    /// Unwraps all keys of the plan.
    pub(super) fn new(
        source: Source<'a>,
        plan: &'a Plan,
        vault: Option<&dyn KeyVault>,
    ) -> Result<Self, KeyError> {
        let location = match source {
            Source::Target(target) => target.location.clone(),
            Source::Directory(path) => path.display().to_string(),
        };
        let mut reader = Self {
            source,
            location,
            keys: Vec::new(),
        };
        for wrapped in plan.keys() {
            if let Err(missing) = reader.key(wrapped) {
                let vault = vault.ok_or(missing)?;
                let vault = vault.previous(&wrapped.master_key).unwrap_or(vault);
                reader.keys.push((wrapped, BackupKey::open(vault, wrapped)?));
            }
        }
        Ok(reader)
    }

    fn key(&self, wrapped: &WrappedKey) -> Result<&BackupKey, KeyError> {
        let found = self.keys.iter().find(|(known, _)| *known == wrapped);
        found.map(|(_, key)| key).ok_or_else(|| KeyError::Missing {
            needed: wrapped.master_key.clone(),
        })
    }

    /// Returns an object's verified and decrypted content.
    pub(super) fn compressed(
        &self,
        object: &Object,
        key: Option<&WrappedKey>,
    ) -> Result<Vec<u8>, RecoveryError> {
        let sealed = match self.source {
            Source::Target(target) => object.fetch(target)?,
            Source::Directory(path) => {
                let file = path.join(&object.checksum);
                let found = match fs::read(&file) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                    read => Some(read.map_err(|error| StorageError::io("read", &file, error))?),
                };
                object.check(&self.location, found)?
            }
        };
        let key = key.map(|key| self.key(key)).transpose()?;
        sealing::decrypt(key, sealed).map_err(|error| self.unreadable(object, &error))
    }

    fn decode<T>(
        &self,
        object: &Object,
        compressed: Vec<u8>,
        decode: impl FnOnce(&[u8]) -> Result<T, StoreError>,
    ) -> Result<T, RecoveryError> {
        let plain = block::decompress(&compressed);
        drop(compressed);
        plain
            .and_then(|plain| decode(&plain))
            .map_err(|error| self.unreadable(object, &error))
    }

    fn unreadable(&self, object: &Object, error: &StoreError) -> RecoveryError {
        object.error(&self.location, format!("cannot be read: {error}"))
    }

    pub(super) fn accounts(&self, plan: &Plan) -> Result<Accounts, RecoveryError> {
        let object = &plan.accounts.object;
        self.decode(
            object,
            self.compressed(object, plan.accounts.key.as_ref())?,
            sealing::decode_accounts,
        )
    }

    pub(super) fn metadata(&self, base: &Base) -> Result<DatabaseMetadata, RecoveryError> {
        let object = base.metadata.in_folder(&base.folder);
        self.decode(
            &object,
            self.compressed(&object, base.key.as_ref())?,
            sealing::decode_metadata,
        )
    }

    /// The records of a base block, under the source's database id.
    pub(super) fn records(
        &self,
        base: &Base,
        segment: Segment,
        stored: &StoredBlock,
    ) -> Result<Batch, RecoveryError> {
        let object = stored.content.in_folder(&base.folder);
        let compressed = self.compressed(&object, base.key.as_ref())?;
        block::decompress_to_batch(&compressed, base.database.entry.id, segment)
            .map_err(|error| self.unreadable(&object, &error))
    }

    /// Passes the archived writes to `load`, as a segment, the load's number and an uncompressed block. The segments run in
    /// parallel, and each in order.
    pub(super) fn replay(
        &self,
        database: &DatabasePlan,
        meter: &Meter<'_>,
        load: impl Fn(Segment, u64, &[u8]) -> Result<(), RecoveryError> + Sync,
    ) -> Result<Replayed, RecoveryError> {
        let threads = parallel::threads(0);
        let load_all = |due: Vec<SegmentLoads>| {
            parallel::map(threads, &due, |loads| {
                let mut numbered = (loads.first..).zip(&loads.blocks);
                numbered.try_for_each(|(number, block)| load(loads.segment, number, block))
            })
        };
        let mut replay = Replay::new(database, self.metadata(&database.base)?);
        meter.add(database.base.metadata.size);
        for lists in loads::runs(&database.writes, [PREFETCH_OBJECTS, PREFETCH_BYTES], |list| {
            [1, list.object.size]
        }) {
            let fetched = parallel::map(PREFETCH_THREADS, lists, |list| {
                self.compressed(&list.object, list.key.as_ref())
            })?;
            for (list, compressed) in lists.iter().zip(fetched) {
                load_all(self.decode(&list.object, compressed, |plain| replay.add(plain))?)?;
                meter.add(list.object.size);
            }
        }
        let (rest, replayed) = replay.finish();
        load_all(rest)?;
        Ok(replayed)
    }
}
