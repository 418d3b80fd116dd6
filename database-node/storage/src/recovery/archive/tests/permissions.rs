//! The modes of an archive in a directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use crate::recovery::archive::{Archiver, Settings};
use crate::recovery::backup::BackupTarget;
use crate::recovery::testing::MemoryCluster;

#[test]
fn archiver_closes_the_folders_of_an_earlier_release() {
    let root = tempfile::tempdir().unwrap();
    let folders = ["archive", "backups", "files"].map(|name| root.path().join(name));
    for folder in &folders {
        fs::create_dir(folder).unwrap();
        fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
    }
    let target = BackupTarget::from_env(root.path().to_str().unwrap()).unwrap();
    let settings = Settings {
        interval: Duration::from_secs(300),
        max_backlog: 1 << 20,
    };
    let mut archiver = Archiver::new(Arc::new(MemoryCluster::new(None)), Arc::new(target), settings);
    archiver.round();
    let modes = folders.map(|folder| fs::metadata(folder).unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o700; 3]);
}
