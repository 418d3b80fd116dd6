//! The `FORMAT` file.
//!
//! ```text
//! pliantdb 1       magic and layout version: 2, or 1 if the directory cannot have packed segments
//! encrypted        only if the directory is encrypted
//! node             only on a cluster node; "growing" while a standalone directory is converted into one
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::{DataDirectory, FORMAT, FORMAT_FILE, NEW_FORMAT_FILE, sync_directory};
use crate::error::StorageError;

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

    pub(crate) fn text(self) -> String {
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

impl DataDirectory {
    /// Durably gives the directory the current format. Returns whether it had an older one.
    pub(crate) fn raise_format(&mut self) -> Result<bool, StorageError> {
        if self.format.has_segments {
            return Ok(false);
        }
        let raised = self.format.raise(&self.path);
        raised.map_err(|error| StorageError::io("raise the format of", &self.path, error))?;
        self.format = self.format.with_segments();
        Ok(true)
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
