//! Loads the join token.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use pliantdb_cluster_member::has_certificate;
use pliantdb_cluster_transport::{JoinToken, MalformedToken};

/// The environment variable that can hold the join token.
pub const VARIABLE: &str = "PLIANT_JOIN_TOKEN";

/// Well above the length of a token.
const MAX_BYTES: u64 = 4096;

/// The configured join token cannot be loaded. The message never contains the token.
#[derive(Debug, thiserror::Error)]
pub enum JoinTokenError {
    /// The file cannot be read.
    #[error("cannot read the joinTokenFile {}: {reason}", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        reason: std::io::Error,
    },
    /// The content is not a join token.
    #[error("{place} cannot be used: {reason}")]
    Malformed {
        /// The file or the variable.
        place: String,
        /// The parse error.
        reason: MalformedToken,
    },
    /// Both the file and the environment variable are set.
    #[error("both joinTokenFile ({}) and the variable {VARIABLE} are set; use only one of them", .0.display())]
    Twice(PathBuf),
}

/// Loads the token from `file` or from [`VARIABLE`]. Returns `None` if neither is set, or if the node already has its
/// certificate, because a token is single-use.
pub(super) fn load(data: &Path, file: Option<&Path>) -> Result<Option<JoinToken>, JoinTokenError> {
    if has_certificate(data) {
        return Ok(None);
    }
    let variable = std::env::var_os(VARIABLE);
    let (place, text) = match (file, variable) {
        (None, None) => return Ok(None),
        (Some(file), Some(_)) => return Err(JoinTokenError::Twice(file.to_owned())),
        (Some(file), None) => (format!("the joinTokenFile {}", file.display()), read(file)?),
        (None, Some(text)) => (
            format!("the variable {VARIABLE}"),
            text.to_string_lossy().into_owned(),
        ),
    };
    let token = text.parse();
    token
        .map(Some)
        .map_err(|reason| JoinTokenError::Malformed { place, reason })
}

fn read(path: &Path) -> Result<String, JoinTokenError> {
    let unreadable = |reason| JoinTokenError::Unreadable {
        path: path.to_owned(),
        reason,
    };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(unreadable)?;
    file.take(MAX_BYTES).read_to_end(&mut bytes).map_err(unreadable)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_token_file() {
        let data = tempfile::tempdir().unwrap();
        assert!(load(data.path(), None).unwrap().is_none());
        let file = data.path().join("token");
        let missing = load(data.path(), Some(&file)).unwrap_err().to_string();
        assert!(
            missing.contains("cannot read the joinTokenFile /") && missing.contains("/token"),
            "{missing}"
        );
        std::fs::write(&file, "secret-of-mine").unwrap();
        let malformed = load(data.path(), Some(&file)).unwrap_err().to_string();
        assert!(
            malformed.contains("/token") && malformed.contains("pliant-join-v1"),
            "{malformed}"
        );
        assert!(!malformed.contains("secret-of-mine"));
        std::fs::write(&file, format!("pliant-join-v1.{}\n", "A".repeat(86))).unwrap();
        assert!(load(data.path(), Some(&file)).unwrap().is_some());
    }
}
