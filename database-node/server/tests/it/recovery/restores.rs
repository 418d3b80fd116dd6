//! Restores onto other numbers of nodes and into directories, and interrupted ones.

use std::path::Path;

use pliantdb_testkit::cluster::node_name;
use serde_json::json;

use super::commands::{Process, Store};
use super::data::{DOCUMENTS, contents, fill, shop};
use super::gate::Gate;
use super::{assert_not_served, get, request};
use crate::cluster::nodes::{ProcessCluster, start_cluster, start_cluster_in};
use crate::node::Node;

const ROLES: &str = "/v1/_roles";

fn add_role(cluster: &ProcessCluster) {
    request(
        cluster.http(),
        &format!("PUT {ROLES}/clerk"),
        &[],
        &json!({"permissions": ["read on database shop"]}),
    );
}

#[test]
fn sharded_backup_restores_onto_one_node_and_into_a_directory() {
    let ((source, written), store) = (shop(3, 4), Store::directory());
    add_role(&source);
    let roles = get(source.http(), ROLES);
    store.backup(&source.urls(), &[]).succeeds();
    drop(source);

    let target = start_cluster(1);
    assert_eq!(store.restored(&target, &[]), written);
    assert_ne!(get(target.http(), ROLES), roles);
    store.restore_copy(&target.urls(), &["--accounts"]).succeeds();
    assert_eq!(get(target.http(), ROLES), roles);

    let data = store.scratch("restored");
    store.restore(&["--data", &data]).succeeds();
    store.spawn(&["check-data", "--data", &data], &[]).succeeds();
    let node = Node::start(Path::new(&data));
    assert_eq!(contents(node.address, "shop"), written);
    assert_eq!(get(node.address, ROLES), roles);
    for (node, database) in [(node.address, "shop"), (target.http(), "copy")] {
        fill(node, database, DOCUMENTS - 1..DOCUMENTS + 1);
        assert_eq!(
            get(node, &format!("/v1/{database}/things/_count"))["count"],
            DOCUMENTS + 1
        );
    }
}

#[test]
fn fractional_shards_are_restored() {
    let ((cluster, written), store) = (shop(3, 1), Store::directory());
    for at in [3.25, 3.5] {
        cluster.admin("POST", "/databases/shop/shards/split", &json!({"at": at}));
    }
    store.backup(&cluster.urls(), &[]).succeeds();
    store.restore_copy(&cluster.urls(), &[]).succeeds();
    assert_eq!(contents(cluster.http(), "copy"), written);
    assert_eq!(
        Vec::from_iter(
            cluster
                .shards("copy")
                .iter()
                .map(|shard| shard["start"].to_string())
        ),
        ["0", "3.25", "3.5"]
    );
    cluster.split("copy");
    assert_eq!(contents(cluster.http(), "copy"), written);
}

#[test]
fn seeded_cluster_restores_onto_more_nodes_and_obeys_the_filter() {
    let ((source, written), store) = (shop(3, 4), Store::directory());
    let in_default = fill(source.http(), "default", 0..3);
    add_role(&source);
    source.admin(
        "PUT",
        "/databases/shop/placement",
        &json!({"filter": format!("node.name != '{}'", node_name(3))}),
    );
    store.backup(&source.urls(), &[]).succeeds();

    let root = tempfile::tempdir().unwrap();
    let data = root.path().join(node_name(0));
    let seed = || {
        store
            .restore(&["--seed", "--skip-existing", "--data", data.to_str().unwrap()])
            .succeeds()
    };
    let report = seed();
    assert_eq!(
        (&report["seeded"], &report["databases"]),
        (&json!(true), &json!(2))
    );
    // A later backup must not change what the seed restores.
    fill(source.http(), "shop", 0..3);
    store.backup(&source.urls(), &[]).succeeds();
    drop(source);
    assert_eq!(seed()["resume"], report["resume"]);

    let target = start_cluster_in(root, 5, &[]);
    assert!(get(target.http(), ROLES).to_string().contains("clerk"));
    assert_not_served(&target, "default");
    assert_not_served(&target, "shop");
    assert!(target.nodes[1].put("/v1/shop", "").status >= 400);
    let urls = target.urls();
    store.backup(&urls, &[]).fails("until its restore has finished");
    let mut options = vec!["--into", &urls];
    options.extend(
        report["resume"]
            .as_array()
            .unwrap()
            .iter()
            .map(|word| word.as_str().unwrap()),
    );
    store.restore(&options).succeeds();
    assert_eq!(contents(target.nodes[3].address, "shop"), written);
    assert_eq!(contents(target.http(), "default"), in_default);
    let replaces = ["--replaces", report["origin"].as_str().unwrap()];
    store.backup(&urls, &replaces).succeeds();
    target.settle();
    let replicas = target.replicas("shop");
    assert_eq!(
        Vec::from_iter(replicas.iter().map(|count| *count > 0)),
        [true, true, true, false, true]
    );
    assert_eq!(replicas.iter().sum::<usize>(), 4 * 3);
}

#[test]
fn partial_restore_is_never_served_and_resumes() {
    let ((mut cluster, written), store) = (shop(3, 4), Store::directory());
    store.backup(&cluster.urls(), &[]).succeeds();
    let gate = Gate::new(&cluster.admin_addresses());
    let restore = Process::held_at(&gate, || store.restore_copy(&gate.urls(), &[]));
    assert_not_served(&cluster, "copy");
    let refused = cluster.nodes[0].get("/v1/copy/things");
    assert!(refused.body.contains("is being restored"), "{refused:?}");
    assert!(cluster.nodes[0].put("/v1/copy", "").status >= 400);

    drop(restore);
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].kill();
        cluster.restart(&[index]);
        cluster.settle();
    }
    assert_not_served(&cluster, "copy");
    // A backup leaves it out.
    let other = Store::directory();
    other.backup(&cluster.urls(), &[]).succeeds();
    assert_eq!(other.restore(&["--verify"]).succeeds()["databases"], 2);
    assert_eq!(store.restored(&cluster, &[]), written);
}

#[test]
fn deleting_the_database_cancels_its_restore() {
    let ((cluster, _), store) = (shop(1, 1), Store::directory());
    store.backup(&cluster.urls(), &[]).succeeds();
    let gate = Gate::new(&cluster.admin_addresses());
    let restore = Process::held_at(&gate, || store.restore_copy(&gate.urls(), &[]));
    cluster.delete("copy");
    cluster.create("copy", 1);
    let written = fill(cluster.http(), "copy", 0..1);
    gate.open();
    restore.fails("deleted");
    assert_eq!(contents(cluster.http(), "copy"), written);
}
