//! The objects of one cluster's archive.

use std::time::Duration;

use object_store::{ListResult, ObjectMeta, ObjectStoreExt, PutMode};
use pliantdb_core::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::inventory::Archive;
use super::manifest::{DecodeError, FORMAT, Log, Manifest};
use crate::recovery::backup::BackupTarget;
use crate::recovery::backup::checksum::{Hasher, digits};
use crate::recovery::{Object, RecoveryError};

const ROOT: &str = "archive";
/// One page of an S3 listing.
pub(super) const MANIFESTS_PER_FOLDER: u64 = 1_000;
const HOUR_MILLIS: u64 = 3_600_000;
/// The store's own timeout suits large parts, and would let one dead connection stall the archive for ten minutes.
const TIMEOUT: Duration = Duration::from_secs(60);
const MIN_BYTES_PER_SECOND: u64 = 16 << 10;

#[derive(Clone, Copy)]
pub(super) struct Store<'a> {
    pub target: &'a BackupTarget,
    pub cluster: &'a str,
}

/// The ids of the clusters that have an archive folder.
pub(super) fn clusters(target: &BackupTarget) -> Result<Vec<String>, RecoveryError> {
    let mut names = folders(target, ROOT)?;
    names.retain(|name| is_cluster_id(name));
    Ok(names)
}

pub(super) fn is_cluster_id(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The names of the subfolders, in order.
pub(super) fn folders(target: &BackupTarget, folder: &str) -> Result<Vec<String>, RecoveryError> {
    let prefixes = list(target, folder)?.common_prefixes;
    let mut names = Vec::from_iter(
        prefixes
            .iter()
            .filter_map(|prefix| prefix.filename().map(str::to_owned)),
    );
    names.sort_unstable();
    Ok(names)
}

fn list(target: &BackupTarget, folder: &str) -> Result<ListResult, RecoveryError> {
    let path = target.path(folder);
    let listed = timed(target, 0, target.store.list_with_delimiter(Some(&path)));
    Ok(listed.map_err(|error| target.failed("list", folder, &error))?)
}

fn timed<T>(
    target: &BackupTarget,
    bytes: u64,
    request: impl Future<Output = object_store::Result<T>>,
) -> object_store::Result<T> {
    let timeout = TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
    target.block_on(async {
        // A timer must be created within the runtime.
        let response = tokio::time::timeout(timeout, request).await;
        response.map_err(|_| object_store::Error::Generic {
            store: "object store",
            source: format!("no response within {} seconds", timeout.as_secs()).into(),
        })?
    })
}

pub(super) fn hour(at: Timestamp) -> u64 {
    at.millis() / HOUR_MILLIS
}

pub(super) fn manifest_number(object: &ObjectMeta) -> Option<u64> {
    object.location.filename()?.strip_suffix(".json")?.parse().ok()
}

/// The timestamp that [`Store::put`] was given.
pub(super) fn object_timestamp(object: &ObjectMeta) -> Option<Timestamp> {
    parse_timestamp(object.location.filename()?)
}

fn parse_timestamp(name: &str) -> Option<Timestamp> {
    let (bits, _) = name.split_once('-')?;
    u64::from_str_radix(bits, 16).ok().map(Timestamp::from_bits)
}

/// Whether a manifest may share an earlier object. A bucket's lifecycle rule can archive or delete one that is a day old.
pub(super) fn is_recent(object: &Object, now: Timestamp) -> bool {
    let stored_at = object.path.rsplit('/').next().and_then(parse_timestamp);
    stored_at.is_some_and(|at| now.millis().saturating_sub(at.millis()) < 12 * HOUR_MILLIS)
}

pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, RecoveryError> {
    serde_json::to_vec(value).map_err(unencodable)
}

fn unencodable(error: serde_json::Error) -> RecoveryError {
    RecoveryError::Invalid(format!("cannot encode a manifest of the archive: {error}"))
}

impl Store<'_> {
    pub(crate) fn path(&self, rest: &str) -> String {
        format!("{ROOT}/{}/{rest}", self.cluster)
    }

    pub(crate) fn manifest_path(&self, number: u64) -> String {
        self.path(&format!(
            "segments/{:09}/{number:012}.json",
            number / MANIFESTS_PER_FOLDER
        ))
    }

    pub(crate) fn base_folder(&self, id: &str) -> String {
        self.path(&format!("bases/{id}"))
    }

    /// Reads the newest intact manifest, which normally takes three requests.
    pub(crate) fn head(&self) -> Result<Option<Archive>, RecoveryError> {
        let (mut newest, mut damage) = (None, None::<RecoveryError>);
        let root = self.path("segments");
        for folder in folders(self.target, &root)?.iter().rev() {
            let objects = list(self.target, &format!("{root}/{folder}"))?.objects;
            let mut numbers = Vec::from_iter(objects.iter().filter_map(manifest_number));
            numbers.sort_unstable();
            for number in numbers.into_iter().rev() {
                let next = newest.get_or_insert(number).saturating_add(1);
                match self.manifest(number) {
                    Ok(head) => {
                        return Ok(Some(Archive {
                            cluster: self.cluster.to_owned(),
                            head,
                            next,
                            damage: damage.map(|error| error.to_string()),
                        }));
                    }
                    Err(error @ RecoveryError::Object { .. }) => damage = Some(error),
                    Err(error) => return Err(error),
                }
            }
        }
        damage.map_or(Ok(None), Err)
    }

    /// Returns false if another process has written a manifest with this number.
    pub(crate) fn append(&self, manifest: &Manifest) -> Result<bool, RecoveryError> {
        let bytes = manifest.encode().map_err(unencodable)?;
        self.write(&self.manifest_path(manifest.number), bytes, PutMode::Create)
    }

    /// Some S3-compatible stores ignore the condition that [`Self::append`] relies on.
    pub(crate) fn check_conditional_writes(&self) -> Result<(), RecoveryError> {
        let create = || self.write(&self.path("probe"), b"probe".to_vec(), PutMode::Create);
        let is_first = create().map_err(|error| match self.target.directory {
            Some(_) => RecoveryError::Invalid(format!(
                "{error}; an archive needs a writable directory with hard links, which SMB shares such as Azure Files lack"
            )),
            None => error,
        })?;
        if is_first && create()? {
            return Err(RecoveryError::Invalid(format!(
                "{} ignores conditional writes (If-None-Match), which an archive needs; upgrade the object store, or use another",
                self.target.location
            )));
        }
        Ok(())
    }

    /// The name starts with `at`, so that a prune needs no manifest to find old objects, even those of a killed archiver.
    pub(crate) fn put(&self, at: Timestamp, bytes: Vec<u8>) -> Result<Object, RecoveryError> {
        let checksum = Hasher::blake3().hash(&bytes);
        let path = self.path(&format!(
            "objects/{:07}/{:016x}-{:.32}",
            hour(at),
            at.bits(),
            digits(&checksum)
        ));
        let size = bytes.len() as u64;
        self.write(&path, bytes, PutMode::Overwrite)?;
        Ok(Object { path, size, checksum })
    }

    pub(crate) fn read_json<T: DeserializeOwned>(&self, object: &Object) -> Result<T, RecoveryError> {
        serde_json::from_slice(&object.fetch(self.target)?)
            .map_err(|error| self.unusable(&object.path, &format!("is damaged: {error}")))
    }

    fn write(&self, path: &str, bytes: Vec<u8>, mode: PutMode) -> Result<bool, RecoveryError> {
        let (object, size) = (self.target.path(path), bytes.len() as u64);
        let is_conditional = mode == PutMode::Create;
        let request = self.target.store.put_opts(&object, bytes.into(), mode.into());
        match timed(self.target, size, request) {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) if is_conditional => Ok(false),
            Err(error) => Err(self.target.failed("write", path, &error).into()),
        }
    }

    fn read(&self, path: &str) -> Result<Vec<u8>, RecoveryError> {
        let object = self.target.path(path);
        let request = async { self.target.store.get(&object).await?.bytes().await };
        match timed(self.target, 0, request) {
            Ok(bytes) => Ok(bytes.into()),
            Err(object_store::Error::NotFound { .. }) => Err(self.unusable(path, "is missing")),
            Err(error) => Err(self.target.failed("read", path, &error).into()),
        }
    }

    fn unusable(&self, path: &str, reason: &str) -> RecoveryError {
        RecoveryError::Object {
            location: self.target.location.clone(),
            path: path.to_owned(),
            reason: reason.to_owned(),
        }
    }
}

impl Log for Store<'_> {
    fn manifest(&self, number: u64) -> Result<Manifest, RecoveryError> {
        let path = self.manifest_path(number);
        Manifest::decode(number, &self.read(&path)?).map_err(|error| match error {
            DecodeError::Damaged(reason) => self.unusable(&path, &format!("is damaged: {reason}")),
            DecodeError::Newer(found) => RecoveryError::Invalid(format!(
                "{path} has format {found}, but this version supports formats up to {FORMAT}; run the version that \
                 wrote it, or a later one"
            )),
        })
    }
}
