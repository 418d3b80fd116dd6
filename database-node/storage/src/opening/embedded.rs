//! The constructors of the embedded interface.

use std::path::Path;

use pliantdb_core::{DatabaseName, Error, Schema, StorageConnection};

use crate::directory::DataDirectory;
use crate::embedded::asynchronous::{AsyncDatabase, AsyncStorage, blocking};
use crate::embedded::database::Database;
use crate::embedded::storage::{Options, Storage};
use crate::error::StorageError;

impl Storage {
    /// Opens the data directory at `path`, or creates it with the empty database `default`.
    ///
    /// # Errors
    /// Fails if the directory is in use, is not a PliantDB directory, has a newer format, is corrupt, or is
    /// inaccessible.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StorageError> {
        Self::open_with(path, Options::default())
    }

    /// [`Storage::open`], with options.
    ///
    /// # Errors
    /// As [`Storage::open`], and [`StorageError::InvalidApi`] for an API that cannot be registered.
    pub fn open_with(path: impl AsRef<Path>, options: Options) -> Result<Self, StorageError> {
        options.apis.check()?;
        let directory = if options.must_exist {
            DataDirectory::open_existing(path.as_ref())?
        } else {
            DataDirectory::open(path.as_ref(), options.encryption.is_some())?
        };
        directory.reject_seed()?;
        super::start(directory, options)
    }
}

impl Database {
    /// Opens the database `default` with the schema `S`. Creates the data directory at `path` if it does not exist.
    ///
    /// # Errors
    /// As [`Storage::open`], and [`Error::Invalid`] for an inconsistent schema.
    pub fn open<S: Schema>(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::open_with::<S>(path, Options::default())
    }

    /// [`Database::open`], with options.
    ///
    /// # Errors
    /// As [`Database::open`].
    pub fn open_with<S: Schema>(path: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        Storage::open_with(path, options)?.database::<S>(DatabaseName::default_database().as_str())
    }
}

impl AsyncStorage {
    /// Async version of [`Storage::open`].
    ///
    /// # Errors
    /// As [`Storage::open`].
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::open_with(path, Options::default()).await
    }

    /// Async version of [`Storage::open_with`].
    ///
    /// # Errors
    /// As [`Storage::open_with`].
    pub async fn open_with(path: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        let path = path.as_ref().to_owned();
        blocking(move || Ok(Self::from(Storage::open_with(path, options)?))).await
    }
}

impl AsyncDatabase {
    /// Async version of [`Database::open`].
    ///
    /// # Errors
    /// As [`Database::open`].
    pub async fn open<S: Schema>(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::open_with::<S>(path, Options::default()).await
    }

    /// Async version of [`Database::open_with`].
    ///
    /// # Errors
    /// As [`Database::open_with`].
    pub async fn open_with<S: Schema>(path: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        let path = path.as_ref().to_owned();
        blocking(move || Database::open_with::<S>(path, options).map(Self::from)).await
    }
}
