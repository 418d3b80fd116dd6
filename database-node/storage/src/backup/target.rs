//! Backup destinations.

use std::collections::{BTreeSet, HashMap};
use std::error::Error;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, WriteMultipart};
use tokio::runtime::{Builder, Runtime};
use url::Url;

use super::manifest::{BackupFile, BackupInfo, hex, is_id};
use super::{BackupError, StorageError};

/// Part size for multipart uploads, and the threshold for using them. S3 requires parts of at least 5 MiB, and at most
/// 10,000 of them.
const PART_SIZE: usize = 16 << 20;
/// Maximum number of parts in flight.
const MAX_PARTS_IN_FLIGHT: usize = 4;
/// Size limit of a manifest, above any real one.
const MAX_MANIFEST: u64 = 256 << 20;

/// A directory, or a prefix in an object store. Its methods block, so do not call them on an async runtime thread.
pub struct BackupTarget {
    location: String,
    store: Arc<dyn ObjectStore>,
    prefix: ObjectPath,
    /// `None` only during drop.
    runtime: Option<Runtime>,
}

impl std::fmt::Debug for BackupTarget {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "BackupTarget({:?})", self.location)
    }
}

impl Drop for BackupTarget {
    fn drop(&mut self) {
        // A blocking shutdown would panic on another runtime's thread.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Why a file could not be fetched intact.
pub(super) enum FetchError {
    Missing,
    Mismatch(String),
    Other(BackupError),
}

impl BackupTarget {
    /// Like [`BackupTarget::open`], with the `AWS_*` environment variables as the settings.
    ///
    /// # Errors
    /// [`BackupError::InvalidTarget`].
    pub fn from_env(location: &str) -> Result<Self, BackupError> {
        let settings = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name.starts_with("AWS_"))?;
            Some((name, value.into_string().ok()?))
        });
        Self::open(location, settings)
    }

    /// Opens `location`: a directory, which is created if missing, or a URL such as `s3://bucket/path`. `settings` are
    /// object store options such as `aws_access_key_id` and `aws_endpoint`. Unknown options are ignored.
    ///
    /// # Errors
    /// [`BackupError::InvalidTarget`].
    pub fn open(
        location: &str,
        settings: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, BackupError> {
        let invalid = |reason: String| BackupError::InvalidTarget {
            location: location.to_owned(),
            reason,
        };
        let directory = |path: &Path| {
            std::fs::create_dir_all(path).map_err(|error| invalid(error.to_string()))?;
            let local = LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(error.to_string()))?;
            let store = Arc::new(local.with_fsync(true));
            Self::new(location.to_owned(), store, ObjectPath::default())
        };
        if !location.contains("://") {
            return directory(Path::new(location));
        }
        let url = Url::parse(location).map_err(|error| invalid(error.to_string()))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(BackupError::InvalidTarget {
                location: format!("{}://…", url.scheme()),
                reason: "the URL must not contain credentials, which belong in environment variables"
                    .to_owned(),
            });
        }
        match url.scheme() {
            // The store that `object_store` picks for these URLs does not sync.
            "file" => directory(&url.to_file_path().map_err(|()| {
                invalid("a file URL cannot name a host; write file:///path with three slashes".to_owned())
            })?),
            "memory" => Err(invalid(
                "a backup in memory is lost at once; use a directory or s3://bucket/path".to_owned(),
            )),
            _ => {
                let parsed = object_store::parse_url_opts(&url, settings);
                let (store, prefix) = parsed.map_err(|error| invalid(error.to_string()))?;
                Self::new(location.to_owned(), Arc::from(store), prefix)
            }
        }
    }

    /// Uses the objects of `store` under `prefix`. `location` names the target in errors.
    ///
    /// # Errors
    /// [`BackupError::InvalidTarget`] if its async runtime cannot be started.
    pub fn new(
        location: String,
        store: Arc<dyn ObjectStore>,
        prefix: ObjectPath,
    ) -> Result<Self, BackupError> {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => Ok(Self {
                location,
                store,
                prefix,
                runtime: Some(runtime),
            }),
            Err(error) => Err(BackupError::InvalidTarget {
                location,
                reason: error.to_string(),
            }),
        }
    }

    /// Lists the backup ids, oldest first.
    ///
    /// # Errors
    /// [`BackupError::Target`].
    pub fn backups(&self) -> Result<Vec<String>, BackupError> {
        let folder = self.prefix.clone().join("backups");
        let found = self.block_on(self.store.list(Some(&folder)).try_collect::<Vec<_>>());
        let objects = found.map_err(|error| self.failed("list", folder.as_ref(), &error))?;
        let ids: BTreeSet<_> = objects
            .iter()
            .filter_map(|object| object.location.filename()?.strip_suffix(".json"))
            .filter(|id| is_id(id))
            .map(str::to_owned)
            .collect();
        Ok(ids.into_iter().collect())
    }

    /// Reads the manifest of the backup `id`, or of the newest one.
    ///
    /// # Errors
    /// [`BackupError::Unknown`], [`BackupError::None`], [`BackupError::Manifest`], [`BackupError::Newer`] and
    /// [`BackupError::Target`].
    pub fn info(&self, id: Option<&str>) -> Result<BackupInfo, BackupError> {
        let available = self.backups()?;
        let id = match id {
            Some(id) if available.iter().any(|known| known == id) => id.to_owned(),
            Some(id) => {
                return Err(BackupError::Unknown {
                    location: self.location.clone(),
                    id: id.to_owned(),
                    available,
                });
            }
            None => available.into_iter().last().ok_or_else(|| BackupError::None {
                location: self.location.clone(),
            })?,
        };
        let object = self.manifest_path(&id);
        let read = self.block_on(async {
            let found = self.store.get(&object).await?;
            match found.meta.size {
                0..=MAX_MANIFEST => found.bytes().await.map(Ok),
                size => Ok(Err(size)),
            }
        });
        match read.map_err(|error| self.failed("read", object.as_ref(), &error))? {
            Ok(bytes) => BackupInfo::decode(&id, &bytes),
            Err(size) => Err(BackupError::Manifest {
                id,
                reason: format!("has {size} bytes, but the maximum is {MAX_MANIFEST}"),
            }),
        }
    }

    pub(super) fn write_info(&self, backup: &BackupInfo) -> Result<(), BackupError> {
        let (object, text) = (self.manifest_path(&backup.id), backup.encode()?);
        let put = self.block_on(self.store.put(&object, PutPayload::from(text)));
        put.map_err(|error| self.failed("write", object.as_ref(), &error))?;
        Ok(())
    }

    /// Returns the sizes of the stored files, by checksum.
    pub(super) fn files(&self) -> Result<HashMap<String, u64>, BackupError> {
        let folder = self.prefix.clone().join("files");
        let list = self.store.list(Some(&folder));
        let found = self.block_on(
            list.map_ok(|object| {
                let name = object.location.filename().unwrap_or_default().to_owned();
                (name, object.size)
            })
            .try_collect(),
        );
        found.map_err(|error| self.failed("list", folder.as_ref(), &error))
    }

    /// Uploads the file at `path`, which `file` describes.
    pub(super) fn upload(&self, path: &Path, file: &BackupFile) -> Result<(), BackupError> {
        let object = self.content_path(file);
        let unreadable = |error: io::Error| StorageError::io("read", path, error);
        let mut source = File::open(path).map_err(unreadable)?;
        let sent = self.block_on(async {
            if file.size < PART_SIZE as u64 {
                let mut bytes = Vec::new();
                source.read_to_end(&mut bytes).map_err(unreadable)?;
                let put = self.store.put(&object, PutPayload::from(bytes)).await;
                return Ok(put.map(|_| ()));
            }
            let upload = match self.store.put_multipart(&object).await {
                Ok(upload) => upload,
                Err(error) => return Ok(Err(error)),
            };
            let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_SIZE);
            let mut part = vec![0; PART_SIZE];
            loop {
                let read = match source.read(&mut part) {
                    Ok(read) => read,
                    Err(error) => {
                        // An unfinished upload never becomes an object, so report the read error even if the abort
                        // fails.
                        let _ = upload.abort().await;
                        return Err(unreadable(error));
                    }
                };
                if read == 0 {
                    return Ok(upload.finish().await.map(|_| ()));
                }
                if let Err(error) = upload.wait_for_capacity(MAX_PARTS_IN_FLIGHT).await {
                    let _ = upload.abort().await;
                    return Ok(Err(error));
                }
                upload.write(part.get(..read).unwrap_or_default());
            }
        });
        sent?.map_err(|error| self.failed("write", object.as_ref(), &error))
    }

    /// Downloads a file to `into` and verifies it.
    pub(super) fn fetch(
        &self,
        file: &BackupFile,
        into: &mut dyn Write,
        path: &Path,
    ) -> Result<(), FetchError> {
        let object = self.content_path(file);
        let failed = |error: object_store::Error| match error {
            object_store::Error::NotFound { .. } => FetchError::Missing,
            error => FetchError::Other(self.failed("read", object.as_ref(), &error)),
        };
        let (mut hash, mut size) = (Context::new(&SHA256), 0);
        self.block_on(async {
            let mut parts = self.store.get(&object).await.map_err(failed)?.into_stream();
            while let Some(part) = parts.next().await {
                let part = part.map_err(failed)?;
                hash.update(&part);
                size += part.len() as u64;
                // Never write more than the expected size to disk.
                if size <= file.size {
                    let written = into.write_all(&part);
                    written
                        .map_err(|error| FetchError::Other(StorageError::io("write", path, error).into()))?;
                }
            }
            Ok(())
        })?;
        let found = hex(hash.finish().as_ref());
        if (size, &found) != (file.size, &file.sha256) {
            return Err(FetchError::Mismatch(format!(
                "has {size} bytes with the checksum {found}, expected {} bytes with {}",
                file.size, file.sha256
            )));
        }
        Ok(())
    }

    /// The path of the object that holds a file's content.
    pub(super) fn content_path(&self, file: &BackupFile) -> ObjectPath {
        self.prefix.clone().join("files").join(file.sha256.as_str())
    }

    fn manifest_path(&self, id: &str) -> ObjectPath {
        self.prefix.clone().join("backups").join(format!("{id}.json"))
    }

    fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        match &self.runtime {
            Some(runtime) => runtime.block_on(work),
            None => futures::executor::block_on(work),
        }
    }

    fn failed(&self, action: &'static str, object: &str, error: &object_store::Error) -> BackupError {
        BackupError::Target {
            location: self.location.clone(),
            action,
            object: object.to_owned(),
            reason: reason(error),
        }
    }
}

/// Formats an error and its causes (such as "connection refused") on one line.
fn reason(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let part = error.to_string();
        if !text.contains(&part) {
            text = format!("{text}: {part}");
        }
        cause = error.source();
    }
    text.replace(['\r', '\n'], " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_url_is_the_same_synced_directory_as_its_path() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("my backups");
        let url = Url::from_file_path(&path).unwrap();
        let [by_url, by_path] = [url.as_str(), path.to_str().unwrap()]
            .map(|location| format!("{:?}", BackupTarget::open(location, []).unwrap().store));
        assert!(by_url.contains("fsync: true"), "{by_url}");
        assert_eq!(by_url, by_path);
    }

    #[test]
    fn rejects_urls_that_would_lose_the_backup() {
        for (location, fix) in [
            ("memory:///", "use a directory"),
            ("file://backups/db", "three slashes"),
        ] {
            let error = BackupTarget::open(location, []).unwrap_err().to_string();
            assert!(error.contains(location) && error.contains(fix), "{error}");
        }
    }
}
