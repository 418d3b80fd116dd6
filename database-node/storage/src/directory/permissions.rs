//! Keeps stored data private to the user that runs the program, whatever the umask.
//!
//! A directory with the set-group-ID bit shares its contents with its group. Kubernetes sets that bit on a volume for
//! `fsGroup`, whose pods may run as different users.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

const SET_GROUP_ID: u32 = 0o2000;

/// The permission bits that an entry at `path` may have. The nearest existing ancestor decides.
fn allowed(path: &Path) -> u32 {
    let path = std::path::absolute(path).unwrap_or_default();
    let parent = path
        .ancestors()
        .skip(1)
        .find_map(|folder| fs::metadata(folder).ok());
    match parent {
        Some(parent) if parent.permissions().mode() & SET_GROUP_ID != 0 => 0o770,
        _ => 0o700,
    }
}

/// Creates a folder and its ancestors, unless it exists.
pub(crate) fn create_folders(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(allowed(path)).create(path)
}

/// Fails if the folder exists.
pub(crate) fn create_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(allowed(path)).create(path)
}

/// Fails if the file exists.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    let mode = allowed(path) & 0o666;
    File::options().write(true).create_new(true).mode(mode).open(path)
}

/// Closes a folder that an earlier release created for every user. The folder may be missing, belong to another user, or
/// be on a file system without modes, so errors are ignored.
pub(crate) fn restrict(path: &Path) {
    let Ok(metadata) = fs::metadata(path) else { return };
    let mode = metadata.permissions().mode();
    let restricted = mode & (allowed(path) | !0o777);
    if restricted != mode {
        let _ = fs::set_permissions(path, Permissions::from_mode(restricted));
    }
}
