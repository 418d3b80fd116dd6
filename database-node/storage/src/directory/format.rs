//! The `FORMAT` file.
//!
//! ```text
//! pliantdb 1       magic and layout version: 2 if the directory may have packed segments
//! encrypted        only if the directory is encrypted
//! node             only on a cluster node; "growing" while a standalone directory is converted into one
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::{DataDirectory, FORMAT, FORMAT_FILE, NEW_FORMAT_FILE, read_format, sync_directory};
use crate::error::StorageError;
use crate::store::{RocksStore, StoreError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryKind {
    /// An embedded storage or a standalone server.
    Storage,
    /// A standalone directory that is being converted into a node's. It cannot be opened as either.
    Converting,
    /// A cluster node.
    Node,
}

/// The contents of a `FORMAT` file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Format {
    pub(crate) has_segments: bool,
    pub(crate) is_encrypted: bool,
    pub(crate) kind: DirectoryKind,
}

impl Format {
    fn all() -> impl Iterator<Item = Self> {
        let kind = [
            DirectoryKind::Storage,
            DirectoryKind::Converting,
            DirectoryKind::Node,
        ]
        .into_iter();
        let original = kind.flat_map(|kind| {
            [false, true].map(|is_encrypted| Self {
                has_segments: false,
                is_encrypted,
                kind,
            })
        });
        original.clone().chain(original.map(Self::with_segments))
    }

    fn with_segments(self) -> Self {
        Self {
            has_segments: true,
            ..self
        }
    }

    pub(super) fn text(self) -> String {
        let encrypted = if self.is_encrypted { "encrypted\n" } else { "" };
        let kind = match self.kind {
            DirectoryKind::Storage => "",
            DirectoryKind::Converting => "growing\n",
            DirectoryKind::Node => "node\n",
        };
        let version = if self.has_segments { FORMAT } else { 1 };
        format!("pliantdb {version}\n{encrypted}{kind}")
    }

    /// Returns `None` if this build does not know the format.
    pub(super) fn parse(text: &str) -> Option<Self> {
        Self::all().find(|format| format.text().trim_end() == text.trim_end())
    }

    /// Whether `text` is a prefix of a known format.
    pub(super) fn is_prefix(text: &str) -> bool {
        Self::all().any(|format| format.text().starts_with(text))
    }

    /// Parses the format file of the directory at `path`.
    ///
    /// # Errors
    /// [`StorageError::NewerFormat`], or [`StorageError::ForeignDirectory`].
    pub(super) fn read(path: &Path, text: &str) -> Result<Self, StorageError> {
        if let Some(format) = Self::parse(text) {
            return Ok(format);
        }
        let version = text
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("pliantdb "));
        match version.and_then(|version| version.trim_end().parse().ok()) {
            Some(found) if found > FORMAT => Err(StorageError::NewerFormat {
                path: path.to_owned(),
                found,
                supported: FORMAT,
            }),
            _ => Err(StorageError::ForeignDirectory {
                path: path.to_owned(),
                found: format!("{FORMAT_FILE} with the text {text:?}"),
            }),
        }
    }

    /// The present format of a complete directory.
    pub(super) fn of(path: &Path) -> Result<Self, StorageError> {
        Self::read(path, &read_format(path, FORMAT_FILE)?.unwrap_or_default())
    }

    /// Writes and syncs `FORMAT.new`.
    pub(super) fn stage(self, path: &Path) -> io::Result<()> {
        let mut output = File::create(path.join(NEW_FORMAT_FILE))?;
        output.write_all(self.text().as_bytes())?;
        output.sync_all()
    }

    fn raise(self, path: &Path) -> io::Result<()> {
        self.with_segments().stage(path)?;
        fs::rename(path.join(NEW_FORMAT_FILE), path.join(FORMAT_FILE))?;
        sync_directory(path)
    }
}

/// Durably gives a complete directory format 2.
pub(crate) fn raise_format(path: &Path) -> Result<(), StorageError> {
    let raised = Format::of(path)?.raise(path);
    raised.map_err(|error| StorageError::io("raise the format of", path, error))
}

impl DataDirectory {
    /// Makes the state store raise the format before it gets a packed segment, which earlier releases would not see.
    pub(crate) fn guard_format(&self, state: &RocksStore) {
        if self.format.has_segments {
            return;
        }
        let (format, path) = (self.format, self.path.clone());
        state.on_first_segment(Box::new(move || {
            format.raise(&path).map_err(|error| {
                let text = format!("cannot raise the format of {}: {error}", path.display());
                match error.kind() {
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::NoSpace(text),
                    _ => StoreError::Engine(text),
                }
            })?;
            tracing::info!(path = %path.display(), "Raised the data directory to format 2; earlier releases cannot open it");
            Ok(())
        }));
    }

    /// Whether the directory may have packed segments by now.
    pub(crate) fn has_segments(&self) -> bool {
        Format::of(&self.path)
            .ok()
            .is_none_or(|format| format.has_segments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_text_is_stable() {
        let texts: Vec<String> = Format::all().map(Format::text).collect();
        let expected = [
            "pliantdb 1\n",
            "pliantdb 1\nencrypted\n",
            "pliantdb 1\ngrowing\n",
            "pliantdb 1\nencrypted\ngrowing\n",
            "pliantdb 1\nnode\n",
            "pliantdb 1\nencrypted\nnode\n",
        ];
        assert_eq!(texts[..6], expected);
        assert_eq!(texts[6..], expected.map(|text| text.replace('1', "2")));
        for format in Format::all() {
            assert_eq!(Format::parse(&format.text()), Some(format));
        }
        assert!(Format::is_prefix("pliantdb 1\nenc") && !Format::is_prefix("pliantdb 1\nother"));
    }
}
