//! The suite on the embedded storage: blocking, asynchronous, and encrypted.

#![allow(clippy::unwrap_used, reason = "these are tests")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use pliantdb_conformance::{Backend, feed, schema};
use pliantdb_core::{Error, StorageOutput};
use pliantdb_storage::encryption::{KeyVault, MasterKey};
use pliantdb_storage::{AsyncStorage, Options, Storage};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

fn options() -> Options {
    Options {
        change_retention: Some(feed::RETENTION),
        apis: schema::apis(),
        ..Options::default()
    }
}

/// The blocking storage, with plain or encrypted values.
struct Blocking<const ENCRYPTED: bool> {
    storage: Option<Storage>,
    directory: TempDir,
}

impl<const ENCRYPTED: bool> Backend for Blocking<ENCRYPTED> {
    type Storage = Storage;

    fn open() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut backend = Self {
            storage: None,
            directory,
        };
        backend.reopen();
        backend
    }

    fn storage(&self) -> &Storage {
        self.storage.as_ref().unwrap()
    }

    fn reopen(&mut self) {
        self.storage = None;
        let root = self.directory.path();
        let options = Options {
            encryption: ENCRYPTED.then(|| master_key(&root.join("key"))),
            ..options()
        };
        self.storage = Some(Storage::open_with(root.join("data"), options).unwrap());
    }

    fn wait<T: Send + 'static>(&self, output: StorageOutput<Storage, T>) -> Result<T, Error> {
        output
    }

    fn wait_snapshot<T: Send + 'static>(&self, output: Result<T, Error>) -> Result<T, Error> {
        output
    }
}

fn master_key(file: &Path) -> Arc<dyn KeyVault> {
    fs::write(file, "a7".repeat(32)).unwrap();
    fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
    Arc::new(MasterKey::from_file(file).unwrap())
}

/// The async storage.
struct Asynchronous {
    storage: Option<AsyncStorage>,
    runtime: Runtime,
    directory: TempDir,
}

impl Backend for Asynchronous {
    type Storage = AsyncStorage;

    fn open() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .enable_time()
            .build()
            .unwrap();
        let storage = Some(
            runtime
                .block_on(AsyncStorage::open_with(directory.path(), options()))
                .unwrap(),
        );
        Self {
            storage,
            runtime,
            directory,
        }
    }

    fn storage(&self) -> &AsyncStorage {
        self.storage.as_ref().unwrap()
    }

    fn reopen(&mut self) {
        self.storage = None;
        let opened = self
            .runtime
            .block_on(AsyncStorage::open_with(self.directory.path(), options()));
        self.storage = Some(opened.unwrap());
    }

    fn wait<T: Send + 'static>(&self, output: StorageOutput<AsyncStorage, T>) -> Result<T, Error> {
        // Run on a worker thread, where no operation may block.
        self.runtime.block_on(self.runtime.spawn(output)).unwrap()
    }

    fn wait_snapshot<T: Send + 'static>(&self, output: StorageOutput<AsyncStorage, T>) -> Result<T, Error> {
        self.wait(output)
    }
}

mod blocking {
    type Plain = super::Blocking<false>;

    pliantdb_conformance::conformance!(Plain);
}

mod encrypted {
    type Encrypted = super::Blocking<true>;

    pliantdb_conformance::conformance!(Encrypted);
}

mod asynchronous {
    use super::Asynchronous;

    pliantdb_conformance::conformance!(Asynchronous);
}
