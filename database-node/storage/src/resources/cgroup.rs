//! Reads the limits of the process's cgroups.

use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The folders of the process's cgroups and their ancestors, in the v2 hierarchy and in the v1 hierarchy of `controller`.
///
/// A container often has its own cgroup mounted as the root of a hierarchy, so the root is always included.
pub(super) fn folders(root: &Path, controller: &str) -> Vec<PathBuf> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    // v2: "0::/path". v1: "7:memory:/path", where the second field may list several controllers.
    let hierarchies = groups.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':');
        let (hierarchy, controllers, path) = (fields.next()?, fields.next()?, fields.next()?);
        if hierarchy == "0" && controllers.is_empty() {
            Some((root.join("sys/fs/cgroup"), path))
        } else {
            let has_controller = controllers.split(',').any(|other| other == controller);
            has_controller.then(|| (root.join("sys/fs/cgroup").join(controller), path))
        }
    });
    let folders = hierarchies.flat_map(|(mut folder, path)| {
        let steps = path.split('/').filter(|step| !step.is_empty() && *step != "..");
        std::iter::once(folder.clone()).chain(steps.map(move |step| {
            folder.push(step);
            folder.clone()
        }))
    });
    folders.collect()
}

/// `None` if the file is missing, or says that there is no limit.
pub(super) fn read<T: FromStr>(folder: &Path, file: &str) -> Option<T> {
    fs::read_to_string(folder.join(file)).ok()?.trim().parse().ok()
}

/// A file system root with these files.
#[cfg(test)]
pub(super) fn system(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, content) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    root
}
