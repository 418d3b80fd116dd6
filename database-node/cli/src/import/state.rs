//! The resume file and the rejects file.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::output_file;

/// The content of the resume file. Older versions refuse unknown fields, so none can be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct State {
    pub(super) source: String,
    pub(super) database: String,
    pub(super) collection: String,
    /// The input before this byte offset has been processed.
    pub(super) offset: u64,
    /// The SHA-256 of the processed input, which detects a changed file.
    pub(super) digest: String,
    pub(super) imported: u64,
    pub(super) skipped: u64,
    pub(super) rejected: u64,
    /// The length of the rejects file at `offset`.
    pub(super) rejects_length: u64,
}

/// The resume file.
pub(super) struct StateFile {
    /// `None` without `--resume`.
    path: Option<PathBuf>,
    /// Whether an earlier run wrote it.
    pub(super) existed: bool,
}

impl StateFile {
    /// Loads the resume file into `state` if it exists. Fails if it belongs to a different import.
    pub(super) fn open(path: Option<PathBuf>, state: &mut State) -> Result<Self, Failure> {
        let Some(path) = path else {
            return Ok(Self {
                path: None,
                existed: false,
            });
        };
        let existed = match fs::read(&path) {
            Ok(bytes) => {
                let saved: State = serde_json::from_slice(&bytes).map_err(|error| {
                    Failure::usage(format!("{} is not a valid resume file: {error}", path.display()))
                })?;
                let is_same = (&saved.source, &saved.database, &saved.collection)
                    == (&state.source, &state.database, &state.collection);
                if !is_same {
                    return Err(Failure::usage(format!(
                        "{} belongs to a different import ({} into collection {} of database {}): remove it, \
                         or choose another file",
                        path.display(),
                        saved.source,
                        saved.collection,
                        saved.database
                    )));
                }
                *state = saved;
                true
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(Failure::usage(format!("cannot read {}: {error}", path.display()))),
        };
        Ok(Self {
            path: Some(path),
            existed,
        })
    }

    /// Replaces the resume file atomically.
    pub(super) fn save(&self, state: &State) -> anyhow::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut temporary = path.clone().into_os_string();
        temporary.push(".new");
        let write = || {
            let mut file = output_file::options()
                .create(true)
                .truncate(true)
                .open(&temporary)?;
            serde_json::to_writer(&mut file, state)?;
            file.sync_all()?;
            fs::rename(&temporary, path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

/// The file of rejected records.
pub(super) struct Rejects {
    file: Option<(File, PathBuf)>,
    length: u64,
}

/// One line of the rejects file.
#[derive(Serialize)]
pub(super) struct Reject<'r> {
    pub(super) line: u64,
    pub(super) offset: u64,
    pub(super) reason: &'r str,
    pub(super) text: Cow<'r, str>,
}

impl Rejects {
    /// Opens the file and truncates it to `length`, because a resumed import rejects the later records again.
    pub(super) fn open(path: Option<&Path>, length: u64) -> anyhow::Result<Self> {
        let Some(path) = path else {
            return Ok(Self {
                file: None,
                length: 0,
            });
        };
        let open = || {
            let mut file = output_file::options().create(true).truncate(false).open(path)?;
            let length = length.min(file.metadata()?.len());
            file.set_len(length)?;
            file.seek(SeekFrom::End(0))?;
            io::Result::Ok((file, length))
        };
        let (file, length) = open().with_context(|| format!("cannot open {}", path.display()))?;
        Ok(Self {
            file: Some((file, path.to_owned())),
            length,
        })
    }

    /// Appends a record. Returns `false` if there is no rejects file.
    pub(super) fn add(&mut self, reject: &Reject<'_>) -> anyhow::Result<bool> {
        let Some((file, path)) = &mut self.file else {
            return Ok(false);
        };
        let mut line = serde_json::to_vec(reject)?;
        line.push(b'\n');
        file.write_all(&line)
            .with_context(|| format!("cannot write {}", path.display()))?;
        self.length += line.len() as u64;
        Ok(true)
    }

    /// Syncs the file to disk and returns its length.
    pub(super) fn sync(&self) -> anyhow::Result<u64> {
        if let Some((file, path)) = &self.file {
            file.sync_data()
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(self.length)
    }
}
