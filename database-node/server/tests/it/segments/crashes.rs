//! Nodes are killed while they repack data that release 0.1.1 wrote.

use std::thread::sleep;
use std::time::Duration;

use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::{Balancer, serve_command};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::cluster::{
    Build, assert_sound, await_packed, crash, is_packed, start, upgrade, verify_replicas, wait_until,
};
use super::{Bookmarks, create_shop};
use crate::declared::ok;
use crate::node::{Node, key_file};
use crate::queue::eventually;

/// 64 MiB, so that a paced repack takes seconds.
const NOTES: usize = 16_384;

fn with_master_key(test: fn(&[String])) {
    let folder = tempfile::tempdir().unwrap();
    let key = key_file(folder.path().join("key"), "07");
    test(&[format!("--master-key-file={key}")]);
}

fn random_delay(rng: &mut StdRng) {
    sleep(Duration::from_millis(rng.random_range(0..300)));
}

fn crash_cluster(key: &[String]) {
    let mut rng = StdRng::seed_from_u64(key.len() as u64);
    let (mut cluster, balancer) = start(Build::Released, key);
    let mut shop = create_shop(&balancer, NOTES);
    let bookmarks = Bookmarks::take(balancer);
    upgrade(&mut cluster, key);
    shop.retry_requests();
    let mut crashes = 0;
    // The first repack cuts the slots that the release wrote, and the later ones join packed segments.
    for count in [20, 10] {
        shop.serve_during(|| {
            cluster.admin(
                "PUT",
                "/databases/shop/shards",
                &json!({"minimum": count, "maxShards": count}),
            );
            cluster.set_approval("Automatic");
            for victims in [&[0][..], &[0, 1, 2], &[1], &[2], &[1, 2]] {
                let mut is_repacking = false;
                wait_until(&cluster, || {
                    is_repacking = cluster
                        .shards("shop")
                        .iter()
                        .any(|shard| shard["bytesRepacked"].is_u64());
                    is_repacking || is_packed(&cluster, count)
                });
                crashes += usize::from(is_repacking);
                random_delay(&mut rng);
                crash(&mut cluster, victims);
            }
            await_packed(&cluster, count);
        });
        shop.verify();
    }
    assert!(crashes > 0, "no node was killed during a repack: raise NOTES");
    bookmarks.assert_cursors_valid();
    verify_replicas(&cluster, key);
}

fn crash_standalone_node(key: &[String]) {
    let mut rng = StdRng::seed_from_u64(key.len() as u64);
    let data = tempfile::tempdir().unwrap();
    let spawn = |build: Build| {
        let mut command = serve_command(build.command(), data.path(), &[], reserved_address);
        command.args(key);
        Node::spawn(command)
    };
    let mut node = spawn(Build::Released);
    let balancer = Balancer::new([node.address]);
    let restart = || {
        let node = spawn(Build::Current);
        balancer.set_backend(0, Some(node.address));
        node
    };
    let mut shop = create_shop(&balancer, NOTES);
    let bookmarks = Bookmarks::take(balancer.clone());
    node.stop();
    node = restart();
    shop.serve_during(|| {});
    shop.retry_requests();
    shop.serve_during(|| {
        let repack_until = |node: &Node, bytes: u64| {
            ok(node.admin_send("POST", "/admin/v1/repack?database=shop", &[], ""));
            eventually(
                || ok(node.admin_get("/admin/v1/repack", &[]))["databases"][0].take(),
                |repack| repack["state"] == "Done" || repack["bytesRepacked"].as_u64() > Some(bytes),
            );
        };
        for _ in 0..6 {
            repack_until(&node, 0);
            random_delay(&mut rng);
            node.kill();
            assert_sound(data.path(), key);
            node = restart();
        }
        repack_until(&node, u64::MAX);
    });
    bookmarks.assert_valid();
    shop.verify();
    node.stop();
    assert_sound(data.path(), key);

    let output = Build::Released
        .command()
        .args(["check-data", "--data"])
        .arg(data.path())
        .args(key)
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("format"), "{output:?}");
}

#[test]
#[ignore = "needs release 0.1.1: run e2e/test segments"]
fn cluster_loses_nothing() {
    crash_cluster(&[]);
}

#[test]
#[ignore = "needs release 0.1.1: run e2e/test segments"]
fn encrypted_cluster_loses_nothing() {
    with_master_key(crash_cluster);
}

#[test]
#[ignore = "needs release 0.1.1: run e2e/test segments"]
fn standalone_node_loses_nothing() {
    crash_standalone_node(&[]);
}

#[test]
#[ignore = "needs release 0.1.1: run e2e/test segments"]
fn encrypted_standalone_node_loses_nothing() {
    with_master_key(crash_standalone_node);
}
