//! The directories of a state store that is replaced while it is open.
//!
//! The old database cannot be closed before its last snapshot, and it could still write to its path. So the store in `state`
//! continues in `state.1`, then in `state.2`, and so on. The lowest of these directories is the valid one. The next start
//! gives it the name `state` again.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The extension of a directory that is being deleted.
const RETIRED: &str = "retired";

fn generation(path: &Path) -> Option<u32> {
    path.extension()?.to_str()?.parse().ok()
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        fs::remove_dir_all(path)?;
    }
    Ok(())
}

/// Creates the empty directory that follows `current`.
pub(super) fn begin_next(current: &Path) -> io::Result<PathBuf> {
    let next = current.with_extension((generation(current).unwrap_or(0) + 1).to_string());
    remove_if_present(&next)?;
    DirBuilder::new().mode(0o700).create(&next)?;
    sync_parent(&next).map(|()| next)
}

/// Makes the directory that follows `current` the valid one. Returns the new path of `current`, which the caller deletes.
pub(super) fn retire(current: &Path) -> io::Result<PathBuf> {
    let retired = current.with_extension(RETIRED);
    remove_if_present(&retired)?;
    fs::rename(current, &retired)?;
    sync_parent(&retired).map(|()| retired)
}

/// Moves the valid directory of a closed store to `path`, and deletes the others.
pub(crate) fn settle(path: &Path) -> io::Result<()> {
    remove_if_present(&path.with_extension(RETIRED))?;
    let mut later = Vec::new();
    for entry in fs::read_dir(path.with_file_name("."))? {
        let other = entry?.path();
        if other.file_stem() == path.file_name() {
            later.extend(generation(&other).map(|number| (number, other)));
        }
    }
    later.sort_unstable();
    for (_, other) in later {
        // A late reader of the old store can create its directory again.
        let is_store = |path: &Path| path.join("CURRENT").try_exists();
        if is_store(path)? || !is_store(&other)? {
            fs::remove_dir_all(other)?;
        } else {
            remove_if_present(path)?;
            fs::rename(other, path)?;
            sync_parent(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_generation_is_valid_after_a_crash_at_any_step() {
        for (found, valid) in [
            (&["state"][..], "state"),
            (&["state", "state.1"], "state"),
            (&["state.retired", "state.1"], "state.1"),
            (&["state.9", "state.10"], "state.9"),
        ] {
            let root = tempfile::tempdir().unwrap();
            for name in found {
                fs::create_dir(root.path().join(name)).unwrap();
                fs::write(root.path().join(name).join("CURRENT"), name).unwrap();
            }
            fs::create_dir_all(root.path().join("state/incoming")).unwrap();
            settle(&root.path().join("state")).unwrap();
            assert_eq!(
                fs::read_to_string(root.path().join("state/CURRENT")).unwrap(),
                valid
            );
            assert_eq!(root.path().read_dir().unwrap().count(), 1);
        }
    }
}
