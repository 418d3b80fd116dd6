//! Keeps a node's state stores that cannot be opened, until other nodes have verified their copies of the data.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::{STATE_DIRECTORY, sync_directory};

const QUARANTINE_DIRECTORY: &str = "damaged";

/// The directory that has the quarantined stores, if there are any.
pub(crate) fn find(root: &Path) -> Option<PathBuf> {
    Some(root.join(QUARANTINE_DIRECTORY)).filter(|path| path.exists())
}

/// Moves the state store to `damaged/N`, and leaves an empty directory in its place.
pub(crate) fn move_state(root: &Path) -> io::Result<()> {
    let (state, quarantine) = (root.join(STATE_DIRECTORY), root.join(QUARANTINE_DIRECTORY));
    let create = |path| DirBuilder::new().mode(0o700).recursive(true).create(path);
    create(&quarantine)?;
    if state.try_exists()? {
        let mut number = 1;
        while quarantine.join(number.to_string()).try_exists()? {
            number += 1;
        }
        fs::rename(&state, quarantine.join(number.to_string()))?;
        sync_directory(&quarantine)?;
    }
    create(&state)?;
    sync_directory(root)
}
