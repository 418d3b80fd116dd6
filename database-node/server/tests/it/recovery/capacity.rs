//! A database that is larger than any node's disk, and an archive on a nearly full one.

use std::path::PathBuf;
use std::process::Command;

use pliantdb_testkit::cluster::node_name;
use serde_json::Value;

use super::commands::Store;
use super::data::fill;
use super::{assert_not_served, get, request, wait_for};
use crate::cluster::nodes::{ProcessCluster, start_cluster_in};
use crate::node::succeed;

/// With three replicas, each node holds a quarter of the data. That leaves space for its log and its reserve.
const NODES: usize = 12;
const DISK_BYTES: usize = 256 << 20;
const DOCUMENT_BYTES: usize = 60 << 10;
const CLIENTS: usize = 8;

/// Passes each document's path and body to `visit`. Single requests cost far less than transactions and listings of all shards.
fn for_each_document(database: &str, visit: impl Fn(&str, Value) + Sync) {
    let run = |client: usize| {
        for number in (client..DISK_BYTES / DOCUMENT_BYTES * 21 / 20).step_by(CLIENTS) {
            visit(
                &format!("/v1/{database}/things/{number}"),
                load::text(number as u64, DOCUMENT_BYTES).into(),
            );
        }
    };
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            scope.spawn(move || run(client));
        }
    });
}

/// A small tmpfs, unmounted on drop.
struct Disk(PathBuf);

impl Disk {
    fn mount(path: PathBuf) -> Self {
        std::fs::create_dir(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={DISK_BYTES}"), "tmpfs"]);
        succeed(mount.arg(&path));
        Self(path)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

fn with_small_disks<T>(nodes: usize, run: impl FnOnce(&ProcessCluster) -> T) -> T {
    let root = tempfile::tempdir().unwrap();
    let disks = Vec::from_iter((0..nodes).map(|index| Disk::mount(root.path().join(node_name(index)))));
    let cluster = start_cluster_in(root, nodes, &["--min-free-space=16Mi"]);
    let result = run(&cluster);
    // The cluster cannot remove its directories while they are mounted.
    drop(disks);
    result
}

#[test]
#[ignore = "needs root to mount disks: run e2e/test recovery"]
fn database_larger_than_any_disk_is_backed_up_and_restored() {
    let store = Store::directory();
    with_small_disks(NODES, |source| {
        source.create("shop", 16);
        let node = source.http();
        for_each_document("shop", |path, body| {
            drop(request(node, &format!("PUT {path}"), &[], &body));
        });
        let report = store.backup(&source.urls(), &[]).succeeds();
        assert!(report["bytes"].as_u64() > Some(DISK_BYTES as u64), "{report}");
    });
    with_small_disks(1, |too_small| {
        store.restore_copy(&too_small.urls(), &[]).fails("free");
        assert_not_served(too_small, "copy");
        fill(too_small.http(), "default", 0..1);
    });
    with_small_disks(NODES, |target| {
        store.restore_copy(&target.urls(), &[]).succeeds();
        target.settle();
        assert_eq!(target.replicas("copy").iter().sum::<usize>(), 16 * 3);
        let node = target.http();
        for_each_document("copy", |path, body| assert!(get(node, path) == body, "{path}"));
    });
}

#[test]
#[ignore = "needs root to mount disks: run e2e/test recovery"]
fn nearly_full_disk_interrupts_the_archive_but_not_writes() {
    with_small_disks(1, |cluster| {
        let store = Store::directory();
        cluster.create("shop", 1);
        store.archive(&cluster.urls(), &[]).terminate();
        let disk = cluster.path(&node_name(0));
        let (space, ballast) = (rustix::fs::statvfs(&disk).unwrap(), disk.join("ballast"));
        // This leaves 12 MiB above the reserve, and the archive needs 16.
        let bytes = usize::try_from(space.f_bavail * space.f_frsize).unwrap() - (28 << 20);
        std::fs::write(&ballast, vec![0; bytes]).unwrap();
        wait_for(
            || cluster.nodes[0].log(),
            |log| log.matches("stopped archiving").count() >= 2,
        );
        let written = fill(cluster.http(), "shop", 0..8);

        std::fs::remove_file(ballast).unwrap();
        let archiver = store.archive(&cluster.urls(), &[]);
        archiver.catch_up();
        assert!(archiver.status()["lastGap"].is_object());
        archiver.terminate();
        assert_eq!(store.restored(cluster, &[]), written);
    });
}
