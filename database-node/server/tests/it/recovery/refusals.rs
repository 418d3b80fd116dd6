//! Existing data, damaged stores, wrong keys and unrecoverable times.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::json;

use super::commands::{Store, parse_time};
use super::data::{DOCUMENTS, body, contents, fill, shop};
use super::{assert_not_served, between_writes, request, urls};
use crate::cluster::nodes::{
    ProcessCluster, TestCluster, is_settled, names, start_cluster, start_cluster_in, token, until,
};
use crate::node::{Node, key_file};

#[test]
fn restore_never_overwrites() {
    let ((cluster, _), store) = (shop(1, 1), Store::directory());
    let urls = cluster.urls();
    store.backup(&urls, &[]).succeeds();
    let in_shop = fill(cluster.http(), "shop", 0..3);
    store
        .restore(&["--into", &urls, "--database", "shop"])
        .fails("shop");
    store.restore(&["--into", &urls]).fails("exists");
    store
        .restore(&["--into", &urls, "--database", "unknown"])
        .fails("unknown");

    // Repeating a finished restore changes nothing, and another backup cannot replace it.
    store.restore_copy(&urls, &[]).succeeds();
    let in_copy = fill(cluster.http(), "copy", 3..6);
    store.restore_copy(&urls, &[]).succeeds();
    store.backup(&urls, &[]).succeeds();
    store.restore_copy(&urls, &[]).fails("copy");
    assert_eq!(contents(cluster.http(), "copy"), in_copy);
    assert_eq!(contents(cluster.http(), "shop"), in_shop);

    let (data, file) = (store.scratch("occupied"), store.scratch("occupied/notes"));
    fs::create_dir(&data).unwrap();
    fs::write(&file, "kept").unwrap();
    store.restore(&["--data", &data]).fails(&data);
    store.restore(&["--data", &data, "--seed"]).fails(&data);
    assert_eq!(fs::read_to_string(file).unwrap(), "kept");
}

/// Removes, truncates and corrupts an object in turn, and then repairs it.
fn assert_damage_is_named(store: &Store, cluster: &ProcessCluster, object: &Path) {
    let (name, original) = (
        object.file_name().unwrap().to_str().unwrap(),
        fs::read(object).unwrap(),
    );
    let (mut corrupt, middle) = (original.clone(), original.len() / 2);
    corrupt[middle] ^= 1;
    let data = store.scratch("restored");
    for damaged in [None, Some(&original[..middle]), Some(&corrupt[..])] {
        match damaged {
            None => fs::remove_file(object).unwrap(),
            Some(bytes) => fs::write(object, bytes).unwrap(),
        }
        store.restore(&["--verify"]).fails(name);
        store
            .restore(&["--data", &data, "--if-missing=start-empty"])
            .fails(name);
        assert!(!Path::new(&data).join("FORMAT").exists());
        store.restore_copy(&cluster.urls(), &[]).fails(name);
        assert_not_served(cluster, "copy");
    }
    fs::write(object, original).unwrap();
}

#[test]
fn missing_or_damaged_block_is_named() {
    let ((cluster, written), store) = (shop(1, 1), Store::directory());
    store.backup(&cluster.urls(), &[]).succeeds();
    assert_damage_is_named(&store, &cluster, store.objects("files").last().unwrap());
    assert_eq!(store.restored(&cluster, &[]), written);
}

#[test]
fn missing_or_damaged_archived_writes_are_named() {
    let (cluster, store) = (start_cluster(1), Store::directory());
    cluster.create("shop", 1);
    let archiver = store.archive(&cluster.urls(), &[]);
    let written = fill(cluster.http(), "shop", 0..DOCUMENTS);
    archiver.catch_up();
    archiver.terminate();
    assert_damage_is_named(&store, &cluster, store.objects("archive").last().unwrap());
    assert_eq!(store.restored(&cluster, &[]), written);
}

#[test]
fn time_outside_the_recoverable_range_is_refused_with_the_range() {
    let ((cluster, written), store) = (shop(1, 1), Store::directory());
    let too_early = between_writes() - Duration::from_secs(60);
    let archiver = store.archive(&cluster.urls(), &[]);
    archiver.terminate();
    let range = store.ranges()["recoverable"][0].take();
    let [from, until] = ["from", "until"].map(|end| parse_time(&range[end]).unwrap());
    let data = store.scratch("restored");
    for time in [too_early, until + Duration::from_millis(2)] {
        let time = format!("--time={time}");
        let error = store
            .restore(&["--data", &data, &time, "--if-missing=start-empty"])
            .fails(range["from"].as_str().unwrap());
        assert!(error.contains(range["until"].as_str().unwrap()), "{error}");
        store
            .restore_copy(&cluster.urls(), &[&time])
            .fails(range["until"].as_str().unwrap());
    }
    store
        .restore_copy(&cluster.urls(), &["--time=yesterday"])
        .fails("yesterday");
    assert_eq!(cluster.nodes[0].get("/v1/copy").status, 404);
    for time in [from, until] {
        assert_eq!(store.restored_at(&cluster, time), written);
    }
}

#[test]
fn standalone_node_refuses_a_restore() {
    let ((cluster, _), store) = (shop(1, 1), Store::directory());
    store.backup(&cluster.urls(), &[]).succeeds();
    let node = Node::start(Path::new(&store.scratch("standalone")));
    store.restore_copy(&urls(&[node.admin]), &[]).fails("standalone");
}

fn master_key(store: &Store, byte: &str) -> String {
    let file = store.scratch(byte);
    key_file(&file, byte);
    format!("--master-key-file={file}")
}

/// Backs up and archives a new cluster. Returns whether the store reveals a backed-up body, an archived body, an id and a role.
fn revealed(store: &Store, cluster: &ProcessCluster) -> [bool; 4] {
    let [id, role] = [100, 101].map(|seed| load::text(seed, 40));
    cluster.create("shop", 1);
    fill(cluster.http(), "shop", 0..32);
    request(
        cluster.http(),
        &format!("PUT /v1/shop/things/{id}"),
        &[],
        &json!(1),
    );
    request(
        cluster.http(),
        &format!("PUT /v1/_roles/{role}"),
        &[],
        &json!({"permissions": ["read on database shop"]}),
    );
    store.backup(&cluster.urls(), &["--verify"]).succeeds();
    let second = store.backup(&cluster.urls(), &[]).succeeds();
    assert!(
        second["sentBytes"].as_u64().unwrap() < second["bytes"].as_u64().unwrap() / 10,
        "{second}"
    );
    let archiver = store.archive(&cluster.urls(), &[]);
    fill(cluster.http(), "shop", 32..33);
    archiver.catch_up();
    archiver.terminate();
    let objects = Vec::from_iter(store.objects("").iter().map(|object| fs::read(object).unwrap())).concat();
    let stored = String::from_utf8_lossy(&objects);
    // Compression can interrupt a string, so any of its parts counts.
    [body(0), body(32), id, role].map(|secret| (0..4).any(|part| stored.contains(&secret[part * 10..][..10])))
}

#[test]
fn encrypted_backup_restores_into_a_plain_cluster_only_if_allowed() {
    let store = Store::directory();
    let key = master_key(&store, "a1");
    let (source, plain) = (
        start_cluster_in(tempfile::tempdir().unwrap(), 1, &[&key]),
        start_cluster(1),
    );
    source.create("shop", 1);
    fill(source.http(), "shop", 0..4);
    store.backup(&source.urls(), &[]).succeeds();
    store
        .restore_copy(&plain.urls(), &[&key])
        .fails("--allow-unencrypted");
    assert_eq!(plain.nodes[0].get("/v1/copy").status, 404);
    assert_eq!(
        store.restored(&plain, &[&key, "--allow-unencrypted"]),
        contents(source.http(), "shop")
    );
}

#[test]
fn encrypted_backup_is_refused_by_a_cluster_with_one_plain_node() {
    let store = Store::directory();
    let key = master_key(&store, "a1");
    let source = start_cluster_in(tempfile::tempdir().unwrap(), 1, &[&key]);
    source.create("shop", 1);
    store.backup(&source.urls(), &[]).succeeds();
    let mixed = TestCluster::new();
    let encrypted = mixed.start("a", &[&key]);
    let _plain = mixed.join("b", &token(&encrypted), &["--allow-unencrypted"]);
    until(&encrypted, |status| {
        names(status).len() == 2 && is_settled(status)
    });
    store
        .restore_copy(&urls(&[encrypted.admin]), &[&key])
        .fails("these nodes of --into are not: b;");
    assert_eq!(encrypted.get("/v1/copy").status, 404);
}

fn index_emails(cluster: &ProcessCluster, plaintext: &str) {
    let schema = format!(
        "version: 1\ncollections:\n  users:\n    fields: {{email: {{type: string}}}}\n    \
         indexes: [{{fields: [email]}}]\n    plaintext: [{plaintext}]"
    );
    let applied = cluster.nodes[0].send("POST", "/v1/shop/_schema/apply", &[], &schema);
    assert_eq!(applied.status, 200, "{applied:?}");
}

#[test]
fn plain_backup_brings_unlisted_keys_into_an_encrypted_store_only_if_allowed() {
    let store = Store::directory();
    let (key, data) = (master_key(&store, "a1"), store.scratch("restored"));
    let (source, encrypted) = (
        start_cluster(1),
        start_cluster_in(tempfile::tempdir().unwrap(), 1, &[&key]),
    );
    source.create("shop", 1);
    index_emails(&source, "");
    store.backup(&source.urls(), &[]).succeeds();
    store
        .restore_copy(&encrypted.urls(), &[])
        .fails("copy/users.email");
    assert_eq!(encrypted.nodes[0].get("/v1/copy").status, 404);
    store.restore(&["--data", &data, &key]).fails("shop/users.email");
    assert!(!Path::new(&data).exists());
    store
        .restore(&["--data", &data, &key, "--allow-plaintext-keys"])
        .succeeds();
    store
        .restore_copy(&encrypted.urls(), &["--allow-plaintext-keys"])
        .succeeds();

    // An encrypted store that has such keys restores its own backups without the flag.
    let own = Store::directory();
    own.backup(&encrypted.urls(), &[]).succeeds();
    own.restore(&["--data", &own.scratch("restored"), &key])
        .succeeds();
    own.restore(&["--into", &encrypted.urls(), "--database=copy", "--as=again", &key])
        .succeeds();
}

#[test]
fn restore_into_an_encrypted_store_checks_the_schema_of_the_restored_time() {
    let (store, source) = (Store::directory(), start_cluster(1));
    let key = master_key(&store, "a1");
    source.create("shop", 1);
    let archiver = store.archive(&source.urls(), &[]);
    let undeclared = archiver.catch_up();
    let [unlisted, listed] = ["", "email"].map(|plaintext| {
        index_emails(&source, plaintext);
        archiver.catch_up()
    });
    archiver.terminate();
    let restore = |name: &str, time: jiff::Timestamp| {
        store.restore(&["--data", &store.scratch(name), "--time", &time.to_string(), &key])
    };
    restore("undeclared", undeclared).succeeds();
    restore("unlisted", unlisted).fails("shop/users.email");
    restore("listed", listed).succeeds();
}

#[test]
fn plain_backup_of_format_1_is_refused_with_a_master_key() {
    let store = Store::directory();
    let (source, data) = (store.scratch("source"), store.scratch("restored"));
    Node::start(Path::new(&source)).kill();
    store
        .spawn(&["backup", "--data", &source, "--to", &store.location], &[])
        .succeeds();
    store
        .restore(&["--data", &data, &master_key(&store, "a1")])
        .fails("cannot encrypt it");
    assert!(!Path::new(&data).exists());
    store.restore(&["--data", &data]).succeeds();
}

#[test]
fn encrypted_cluster_stores_no_plaintext_and_needs_its_key() {
    assert_eq!(revealed(&Store::directory(), &start_cluster(1)), [true; 4]);
    let store = Store::directory();
    let (key, wrong_key) = (master_key(&store, "a1"), master_key(&store, "b2"));
    let cluster = start_cluster_in(tempfile::tempdir().unwrap(), 1, &[&key]);
    assert_eq!(revealed(&store, &cluster), [false; 4]);

    let verified = store.restore(&["--verify"]).succeeds();
    let (needed, data) = (verified["masterKey"].as_str().unwrap(), store.scratch("restored"));
    store.restore_copy(&cluster.urls(), &[]).fails(needed);
    store.restore_copy(&cluster.urls(), &[&wrong_key]).fails(needed);
    store.restore(&["--data", &data, &wrong_key]).fails(needed);
    assert_eq!(cluster.nodes[0].get("/v1/copy").status, 404);

    let written = contents(cluster.http(), "shop");
    assert_eq!(store.restored(&cluster, &[&key]), written);
    store.restore(&["--data", &data, &key]).succeeds();
    store
        .spawn(&["check-data", "--data", &data], &[])
        .fails("encrypted");
    let node = Node::start_with(Path::new(&data), &[&key]);
    assert_eq!(contents(node.address, "shop"), written);
}
