//! A database that is larger than any node's disk.

use std::path::PathBuf;
use std::process::Command;

use super::cluster::{Cluster, node_name};
use super::commands::Store;
use super::data::{DOCUMENT_BYTES, contents, fill};
use crate::cluster::nodes::TestCluster;

/// With three replicas, each node holds a quarter of the data. That leaves space for its log and its reserve.
const NODES: usize = 12;
const DISK_BYTES: usize = 256 << 20;

/// A small tmpfs, unmounted on drop.
struct Disk(PathBuf);

impl Disk {
    fn mount(path: PathBuf) -> Self {
        std::fs::create_dir(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={DISK_BYTES}"), "tmpfs"]);
        let output = mount.arg(&path).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        Self(path)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

fn with_small_disks<T>(nodes: usize, run: impl FnOnce(&Cluster) -> T) -> T {
    let directories = TestCluster::new();
    let disks = Vec::from_iter((0..nodes).map(|index| Disk::mount(directories.path(&node_name(index)))));
    let cluster = Cluster::start_in(directories, nodes, &["--min-free-space=16Mi"]);
    let result = run(&cluster);
    // The cluster cannot remove its directories while they are mounted.
    drop(disks);
    result
}

#[test]
#[ignore = "needs root to mount disks: run e2e/test recovery"]
fn database_larger_than_any_disk_is_backed_up_and_restored() {
    let store = Store::directory();
    let written = with_small_disks(NODES, |source| {
        source.create("shop", 16);
        let written = fill(source.http(), "shop", 0..DISK_BYTES / DOCUMENT_BYTES * 21 / 20);
        let report = store.backup(&source.urls(), &[]).succeeds();
        assert!(report["bytes"].as_u64() > Some(DISK_BYTES as u64), "{report}");
        written
    });
    with_small_disks(1, |too_small| {
        store.restore_copy(&too_small.urls(), &[]).fails("free");
        too_small.assert_not_served("copy");
        fill(too_small.http(), "default", 0..1);
    });
    with_small_disks(NODES, |target| {
        store.restore_copy(&target.urls(), &[]).succeeds();
        target.settle();
        assert_eq!(target.replicas("copy").iter().sum::<usize>(), 16 * 3);
        assert!(contents(target.http(), "copy") == written);
    });
}
