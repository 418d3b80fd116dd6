//! The backup manifest.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::BackupError;
use super::checksum::{Hasher, is_checksum};

/// The files are those of a data directory.
const DIRECTORY_FORMAT: u32 = 1;
/// The files are a catalog and blocks. It is the newest format that this build reads.
pub(crate) const BLOCKS_FORMAT: u32 = 2;

/// The manifest of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupInfo {
    /// The manifest's format version.
    pub format: u32,
    /// The backup's name: its creation time in UTC, and four random hex digits.
    pub id: String,
    /// The version of PliantDB that made it.
    pub made_by: String,
    /// The id of the master key needed to open the backup, if it is encrypted.
    pub master_key: Option<String>,
    /// The files of the data directory, or in format 2 the catalog and the blocks.
    pub files: Vec<BackupFile>,
}

/// A file of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// The path relative to the data directory. In format 2 it only describes the content.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// The hex SHA-256 of the content, which is also its name in `files/`. In format 2 it can instead be `b3-` and the hex BLAKE3.
    pub sha256: String,
}

/// The manifest file: the manifest and its checksum.
#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    sha256: String,
    #[serde(borrow)]
    backup: &'a RawValue,
}

/// The field that manifests of all format versions share.
#[derive(Deserialize)]
struct AnyFormat {
    format: u32,
}

impl BackupInfo {
    pub(crate) fn new(id: String, master_key: Option<String>, files: Vec<BackupFile>) -> Self {
        Self {
            format: DIRECTORY_FORMAT,
            id,
            made_by: env!("CARGO_PKG_VERSION").to_owned(),
            master_key,
            files,
        }
    }

    /// The total size of all files in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }

    pub(super) fn encode(&self) -> Result<String, BackupError> {
        let encode = || {
            let backup = serde_json::value::to_raw_value(self)?;
            serde_json::to_string(&Envelope {
                sha256: Hasher::sha256().hash(backup.get().as_bytes()),
                backup: &backup,
            })
        };
        encode().map_err(|error| self.damaged(error.to_string()))
    }

    /// Parses and validates the output of [`BackupInfo::encode`].
    pub(super) fn decode(id: &str, text: &[u8]) -> Result<Self, BackupError> {
        let damaged = |reason: String| BackupError::Manifest {
            id: id.to_owned(),
            reason,
        };
        let invalid = |error: serde_json::Error| damaged(format!("cannot be parsed: {error}"));
        let envelope: Envelope<'_> = serde_json::from_slice(text).map_err(invalid)?;
        let found = Hasher::sha256().hash(envelope.backup.get().as_bytes());
        if found != envelope.sha256 {
            return Err(damaged(format!(
                "has the checksum {found}, expected {}",
                pliantdb_core::shorten(&envelope.sha256)
            )));
        }
        let AnyFormat { format } = serde_json::from_str(envelope.backup.get()).map_err(invalid)?;
        if format > BLOCKS_FORMAT {
            return Err(BackupError::Newer {
                id: id.to_owned(),
                found: format,
                supported: BLOCKS_FORMAT,
            });
        }
        let backup: Self = serde_json::from_str(envelope.backup.get()).map_err(invalid)?;
        if !is_id(id) {
            return Err(damaged("has an invalid name".to_owned()));
        }
        if backup.id != id {
            return Err(damaged(format!("belongs to the backup {:?}", backup.id)));
        }
        for file in &backup.files {
            if !is_safe_path(&file.path) || !is_checksum(&file.sha256) {
                return Err(damaged(format!(
                    "lists {:?}, which is not a valid file of a data directory",
                    file.path
                )));
            }
        }
        Ok(backup)
    }

    fn damaged(&self, reason: String) -> BackupError {
        BackupError::Manifest {
            id: self.id.clone(),
            reason,
        }
    }
}

/// Whether a file may be restored to `path`. Only the top level of the data directory and its direct subdirectories are
/// allowed.
fn is_safe_path(path: &str) -> bool {
    let is_name = |name: &str| {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        !name.is_empty() && !name.starts_with('.') && name.bytes().all(plain)
    };
    match path.split_once('/') {
        Some((folder, name)) => is_name(folder) && is_name(name),
        None => is_name(path),
    }
}

/// Whether `id` is valid as a backup name, and thus as an object name.
pub(crate) fn is_id(id: &str) -> bool {
    (1..=64).contains(&id.len()) && is_safe_path(id) && !id.contains('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest_with(path: &str) -> BackupInfo {
        let file = BackupFile {
            path: path.to_owned(),
            size: 3,
            sha256: Hasher::sha256().hash(b"abc"),
        };
        BackupInfo::new("20261121T065000.123Z-0a1b".to_owned(), None, vec![file])
    }

    #[test]
    fn round_trips_and_detects_all_corruption() {
        let backup = manifest_with("state/000012.sst");
        let text = backup.encode().unwrap();
        assert_eq!(
            BackupInfo::decode(&backup.id, text.as_bytes()),
            Ok(backup.clone())
        );
        for at in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[at] ^= 1;
            let error = BackupInfo::decode(&backup.id, &damaged).map(|_| ());
            assert!(
                matches!(error, Err(BackupError::Manifest { .. })),
                "{at}: {error:?}"
            );
            assert!(BackupInfo::decode(&backup.id, &text.as_bytes()[..at]).is_err());
        }
        assert!(BackupInfo::decode("other", text.as_bytes()).is_err());
    }

    #[test]
    fn rejects_paths_outside_the_directory() {
        for path in [
            "../x",
            "/etc/x",
            "state/../x",
            "state/a/b",
            "",
            "state/",
            ".x",
            "a\0",
            "state/..",
        ] {
            let text = manifest_with(path).encode().unwrap();
            let error = BackupInfo::decode("20261121T065000.123Z-0a1b", text.as_bytes()).unwrap_err();
            assert!(matches!(error, BackupError::Manifest { .. }), "{path}: {error}");
        }
    }

    #[test]
    fn later_format_is_not_corruption() {
        let mut later = manifest_with("FORMAT");
        later.format = 3;
        let text = later.encode().unwrap();
        assert_eq!(
            BackupInfo::decode(&later.id, text.as_bytes()),
            Err(BackupError::Newer {
                id: later.id,
                found: 3,
                supported: 2
            })
        );
    }

    #[test]
    fn fuzz_decode() {
        let backup = manifest_with("state/000012.sst");
        let seeds = [backup.encode().unwrap().into_bytes()];
        bolero::check!()
            .with_iterations(pliantdb_fuzzing::RUNS)
            .with_type::<(pliantdb_fuzzing::Input, bool)>()
            .for_each(|(input, add_checksum)| {
                let mut bytes = pliantdb_fuzzing::bytes(input, &seeds);
                // A valid checksum lets the input reach the parser.
                if *add_checksum && let Ok(text) = str::from_utf8(&bytes) {
                    let sha256 = Hasher::sha256().hash(text.as_bytes());
                    bytes = format!(r#"{{"backup":{text},"sha256":"{sha256}"}}"#).into_bytes();
                }
                if let Ok(decoded) = BackupInfo::decode(&backup.id, &bytes) {
                    assert_eq!(decoded.id, backup.id);
                    assert!(decoded.files.iter().all(|file| !file.path.contains("..")));
                }
            });
    }
}
