//! Backups while the cluster changes, and their size.

use pliantdb_testkit::cluster::node_name;
use serde_json::{Value, json};

use super::commands::{Process, Store};
use super::data::{DOCUMENT_BYTES, DOCUMENTS, fill, shop};
use super::gate::Gate;
use super::wait_for;
use crate::cluster::nodes::{ProcessCluster, start_cluster};

/// Holds a backup midway, overwrites documents of all shards in one transaction, and calls `change`. The backup may restart with a
/// later snapshot, but must not mix the two.
fn assert_backup_survives(change: impl FnOnce(&mut ProcessCluster)) {
    let (mut cluster, before) = shop(4, 4);
    let (store, gate) = (Store::directory(), Gate::new(&cluster.admin_addresses()));
    let backup = Process::held_at(&gate, || store.backup(&gate.urls(), &["--verify"]));
    let listed = store
        .spawn(&["backups", "--from", &store.location], &[])
        .succeeds();
    assert_eq!(listed["backups"], json!([]));
    let after = fill(cluster.http(), "shop", 0..32);
    change(&mut cluster);
    gate.open();
    assert_eq!(backup.succeeds()["verified"], true);
    let restored = store.restored(&cluster, &[]);
    assert!(restored == before || restored == after, "{restored:?}");
}

#[test]
fn backup_survives_splits() {
    assert_backup_survives(|cluster| {
        for _ in 0..4 {
            cluster.split("shop");
        }
    });
}

#[test]
fn backup_survives_a_move() {
    assert_backup_survives(|cluster| {
        assert_ne!(cluster.replicas("shop")[1], 0);
        cluster.admin("POST", &format!("/nodes/{}/drain", node_name(1)), &json!({}));
        wait_for(|| cluster.replicas("shop"), |replicas| replicas[1] == 0);
    });
}

#[test]
fn backup_survives_a_restart_of_each_node() {
    assert_backup_survives(|cluster| {
        for index in 0..cluster.nodes.len() {
            cluster.nodes[index].kill();
            cluster.restart(&[index]);
            cluster.settle();
        }
    });
}

fn sent_bytes(report: &Value) -> usize {
    usize::try_from(report["sentBytes"].as_u64().unwrap()).unwrap()
}

#[test]
fn unchanged_data_is_not_uploaded_after_a_merge_or_from_another_replica() {
    let ((mut cluster, written), store) = (shop(3, 2), Store::directory());
    let first = store.backup(&cluster.urls(), &[]).succeeds();
    assert!(
        sent_bytes(&first) > DOCUMENTS * DOCUMENT_BYTES * 9 / 10,
        "{first}"
    );
    cluster.switch("OneLeader");
    assert_eq!(cluster.shards("shop").len(), 1);
    cluster.switch("Quorum");
    let killed = cluster.kill_leader("shop");
    let second = store.backup(&cluster.urls(), &[]).succeeds();
    assert!(sent_bytes(&second) < sent_bytes(&first) / 50, "{second}");
    cluster.restart(&[killed]);
    cluster.settle();
    assert_eq!(store.prune()["backups"], json!([first["backup"]]));
    assert_eq!(store.restored(&cluster, &[]), written);
}

#[test]
fn backup_after_appending_one_percent_uploads_under_a_tenth() {
    let (cluster, store) = (start_cluster(1), Store::directory());
    // An append changes the last blocks of every segment.
    cluster.create("shop", 1);
    let count = (128 << 20) / DOCUMENT_BYTES;
    fill(cluster.http(), "shop", 0..count);
    let first = store.backup(&cluster.urls(), &[]).succeeds();
    let written = fill(cluster.http(), "shop", count..count + count / 100);
    let second = store.backup(&cluster.urls(), &[]).succeeds();
    assert!(sent_bytes(&second) < sent_bytes(&first) / 10, "{first} {second}");
    assert!(store.restored(&cluster, &[]) == written);
}
