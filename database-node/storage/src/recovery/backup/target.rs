//! Backup destinations.

use std::collections::{BTreeSet, HashMap};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};
use tokio::runtime::{Builder, Handle, Runtime};
use url::Url;

use super::local_file::LocalDirectory;
use super::manifest::{BackupFile, BackupInfo, is_id};
use super::restore::check_complete;
use super::{BackupError, cloud};
use crate::recovery::archive::Writer;

/// The prefixes of the environment variables that configure each kind of object store, by URL scheme.
const VARIABLE_PREFIXES: [(&str, &[&str]); 2] = [
    ("GOOGLE_", &["gs"]),
    ("AZURE_", &["az", "azure", "abfs", "abfss"]),
];
/// Size limit of a manifest, above any real one.
const MAX_MANIFEST: u64 = 256 << 20;

/// A directory, or a prefix in an object store. Its methods block, so do not call them on an async runtime thread.
pub struct BackupTarget {
    pub(crate) location: String,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) prefix: ObjectPath,
    /// Set if the target is a directory.
    pub(crate) directory: Option<LocalDirectory>,
    pub(crate) writer: Writer,
    pub(super) handle: Handle,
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

impl BackupTarget {
    /// Like [`BackupTarget::open`], with the `AWS_*`, `GOOGLE_*` or `AZURE_*` environment variables as the settings.
    ///
    /// # Errors
    /// [`BackupError::InvalidTarget`].
    pub fn from_env(location: &str) -> Result<Self, BackupError> {
        let scheme = location.split_once("://").map_or("", |(scheme, _)| scheme);
        let own = VARIABLE_PREFIXES
            .iter()
            .find(|(_, schemes)| schemes.contains(&scheme));
        let prefix = own.map_or("AWS_", |(prefix, _)| prefix);
        let settings = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name.starts_with(prefix))?;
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
            let directory = LocalDirectory::open(path).map_err(|error| invalid(error.to_string()))?;
            let local = LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(error.to_string()))?;
            let store = Arc::new(local.with_fsync(true));
            let mut target = Self::new(location.to_owned(), store, ObjectPath::default())?;
            target.directory = Some(directory);
            Ok(target)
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
                let parsed = cloud::open(&url, settings);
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
        // The worker sends parts and renews locks while the caller's thread reads files.
        let mut builder = Builder::new_multi_thread();
        match builder
            .worker_threads(1)
            .thread_name("backup")
            .enable_all()
            .build()
        {
            Ok(runtime) => Ok(Self {
                location,
                store,
                prefix,
                directory: None,
                writer: Writer::default(),
                handle: runtime.handle().clone(),
                runtime: Some(runtime),
            }),
            Err(error) => Err(BackupError::InvalidTarget {
                location,
                reason: error.to_string(),
            }),
        }
    }

    /// Describes the cluster that backs up or archives to this target.
    #[doc(hidden)]
    #[must_use]
    pub fn with_writer(mut self, writer: Writer) -> Self {
        self.writer = writer;
        self
    }

    /// Lists the backup ids, oldest first.
    ///
    /// # Errors
    /// [`BackupError::Target`].
    pub fn backups(&self) -> Result<Vec<String>, BackupError> {
        let objects = self.list("backups")?;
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
        self.read_info(id)
    }

    pub(crate) fn read_info(&self, id: String) -> Result<BackupInfo, BackupError> {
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

    /// Writes the manifest, which makes the backup exist.
    pub(crate) fn publish(&self, backup: &BackupInfo) -> Result<(), BackupError> {
        // The lock expires if this process stalls, and a prune may then have deleted files.
        check_complete(self, backup)?;
        self.put(
            &format!("backups/{}.json", backup.id),
            backup.encode()?.into_bytes(),
        )
    }

    /// Resolves a path with slashes that is relative to the target. It cannot leave the target, because `..` is escaped.
    pub(crate) fn path(&self, relative: &str) -> ObjectPath {
        let relative = ObjectPath::from(relative);
        self.prefix.parts().chain(relative.parts()).collect()
    }

    /// Writes an object atomically and durably.
    pub(crate) fn put(&self, relative: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        let object = self.path(relative);
        if let Some(directory) = &self.directory {
            let written = directory.write(object.as_ref(), &bytes);
            return written.map_err(|error| self.failed("write", object.as_ref(), &error));
        }
        let put = self.block_on(self.store.put(&object, PutPayload::from(bytes)));
        put.map(drop)
            .map_err(|error| self.failed("write", object.as_ref(), &error))
    }

    /// Reads an object. Returns `None` if it does not exist.
    pub(crate) fn get(&self, relative: &str) -> Result<Option<Vec<u8>>, BackupError> {
        let object = self.path(relative);
        match self.block_on(async { self.store.get(&object).await?.bytes().await }) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", object.as_ref(), &error)),
        }
    }

    /// Like [`BackupTarget::get`], for an object that can be replaced if it is in an archive tier.
    pub(crate) fn get_unless_archived(&self, relative: &str) -> Result<Option<Vec<u8>>, BackupError> {
        match self.get(relative) {
            Err(error) if error.is_archived() => Ok(None),
            read => read,
        }
    }

    /// Returns the sizes of the objects in a folder, by name.
    pub(crate) fn sizes(&self, folder: &str) -> Result<HashMap<String, u64>, BackupError> {
        let sizes = self.list(folder)?.into_iter().map(|object| {
            let name = object.location.filename().unwrap_or_default().to_owned();
            (name, object.size)
        });
        Ok(sizes.collect())
    }

    /// The objects directly in a folder. Deeper ones belong to another target.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<ObjectMeta>, BackupError> {
        let folder = self.path(folder);
        let found = self.block_on(self.store.list(Some(&folder)).try_collect::<Vec<_>>());
        let mut objects = found.map_err(|error| self.failed("list", folder.as_ref(), &error))?;
        objects.retain(|object| object.location.parts().count() == folder.parts().count() + 1);
        Ok(objects)
    }

    /// Deletes an object, if it exists.
    pub(crate) fn delete(&self, object: &ObjectPath) -> Result<(), BackupError> {
        match self.block_on(self.store.delete(object)) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("delete", object.as_ref(), &error)),
        }
    }

    /// The path of the object that holds a file's content.
    pub(super) fn content_path(&self, file: &BackupFile) -> ObjectPath {
        self.prefix.clone().join("files").join(file.sha256.as_str())
    }

    pub(super) fn manifest_path(&self, id: &str) -> ObjectPath {
        self.prefix.clone().join("backups").join(format!("{id}.json"))
    }

    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.handle.block_on(work)
    }

    pub(crate) fn failed(&self, action: &'static str, object: &str, error: &impl Error) -> BackupError {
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
