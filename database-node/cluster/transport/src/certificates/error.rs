//! Certificate errors.

use std::path::{Path, PathBuf};

/// An error loading or creating a certificate, key or CA. It never includes the contents of a key file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// A file cannot be read or written, or is invalid.
    #[error("cannot {action} {}: {reason}", .path.display())]
    File {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A signing request is invalid.
    #[error("invalid certificate signing request: {0}")]
    Request(String),
    /// A certificate could not be created.
    #[error("cannot create a certificate: {0}")]
    Generation(String),
}

impl CertificateError {
    pub(crate) fn file(action: &'static str, path: &Path, reason: impl ToString) -> Self {
        Self::File {
            action,
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }

    pub(crate) fn generation(error: impl ToString) -> Self {
        Self::Generation(error.to_string())
    }
}
