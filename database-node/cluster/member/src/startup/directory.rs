//! The member's files in the data directory, next to those of [`pliantdb_storage::internal::node::NodeDirectory`].

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

#[derive(Debug, Clone)]
pub(crate) struct Directory(PathBuf);

impl Directory {
    /// Refers to a directory without creating it.
    pub(crate) fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Creates the directory if necessary.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let directory = Self(path.to_owned());
        for folder in [directory.certificates(), directory.authority()] {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        Ok(directory)
    }

    /// The node's certificate and key.
    pub(crate) fn certificates(&self) -> PathBuf {
        self.0.join("certificates")
    }

    /// The cluster CA, on nodes that hold it.
    pub(crate) fn authority(&self) -> PathBuf {
        self.0.join("authority")
    }

    /// The join tokens that this node has issued.
    pub(crate) fn tokens(&self) -> PathBuf {
        self.0.join("authority").join("join-tokens.json")
    }

    /// The random value that identifies this node's join request. It is persisted, so that a node that retries after a
    /// crash is not mistaken for a new one. A corrupt file is [`io::ErrorKind::InvalidData`].
    pub(crate) fn join_nonce(&self) -> io::Result<u128> {
        let path = self.0.join("joining");
        match File::open(&path) {
            Ok(file) => {
                let mut text = String::new();
                file.take(64).read_to_string(&mut text)?;
                let read = u128::from_str_radix(text.trim(), 16);
                read.map_err(|error| {
                    let reason = format!(
                        "{} is not a number; expected 32 hexadecimal digits: {error}",
                        path.display()
                    );
                    io::Error::new(io::ErrorKind::InvalidData, reason)
                })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let nonce: u128 = rand::random();
                let new = self.0.join("joining.new");
                let mut file = OpenOptions::new()
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .mode(0o600)
                    .open(&new)?;
                writeln!(file, "{nonce:032x}")?;
                file.sync_all()?;
                std::fs::rename(&new, &path)?;
                File::open(&self.0)?.sync_all()?;
                Ok(nonce)
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_nonce_is_generated_once() {
        let folder = tempfile::tempdir().unwrap();
        let directory = Directory::open(folder.path()).unwrap();
        let nonce = directory.join_nonce().unwrap();
        assert_eq!(
            Directory::open(folder.path()).unwrap().join_nonce().unwrap(),
            nonce
        );
        std::fs::write(folder.path().join("joining"), "what").unwrap();
        let error = directory.join_nonce().unwrap_err().to_string();
        assert!(error.contains("joining is not a number"), "{error}");
    }
}
