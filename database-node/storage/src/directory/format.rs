//! The `FORMAT` file.
//!
//! ```text
//! pliantdb 1       magic and layout version
//! encrypted        only if the directory is encrypted
//! node             only on a cluster node; "growing" while a standalone directory is converted into one
//! ```

use std::path::Path;

use super::{FORMAT, FORMAT_FILE};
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
        kind.flat_map(|kind| [false, true].map(|is_encrypted| Self { is_encrypted, kind }))
    }

    pub(super) fn text(self) -> String {
        let encrypted = if self.is_encrypted { "encrypted\n" } else { "" };
        let kind = match self.kind {
            DirectoryKind::Storage => "",
            DirectoryKind::Converting => "growing\n",
            DirectoryKind::Node => "node\n",
        };
        format!("pliantdb {FORMAT}\n{encrypted}{kind}")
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
        assert_eq!(texts, expected);
        for format in Format::all() {
            assert_eq!(Format::parse(&format.text()), Some(format));
        }
        assert!(Format::is_prefix("pliantdb 1\nenc") && !Format::is_prefix("pliantdb 1\nother"));
    }
}
