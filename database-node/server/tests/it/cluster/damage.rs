//! Nodes repair damaged files from each other, and no request fails meanwhile.

use std::fs;
use std::path::{Path, PathBuf};

use pliantdb_testkit::cluster::{node_name, nodes};
use pliantdb_testkit::http::list_documents;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::nodes::{ProcessCluster, start_cluster, start_cluster_in};
use crate::declared::{apply, ok, wait_for};
use crate::node::{key_file, run_ok};
use crate::queue::eventually;

const DOCUMENTS: usize = 40;
const SCHEMA: &str = r"
version: 1
collections:
  notes:
    fields: {text: {type: string}, reads: {type: integer}}
endpoints:
  all:
    from: notes
    select: [reads]
    limit: 100
    fallback: {scan: {maxDocuments: 1000}}
  touch:
    parameters: {id: {type: string, required: true}}
    write: [{update: notes, where: doc.id == params.id, set: {reads: doc.reads + 1}, required: true}]
";

/// It cannot be compressed, so that a test finds it in the files.
fn text(number: usize, length: usize) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(number as u64), length)
}

fn note_path(number: usize) -> String {
    format!("/v1/shop/notes/{number}")
}

/// Fills the database `shop`, and writes one document to `other`.
fn fill(cluster: &ProcessCluster, shards: usize, length: usize) {
    cluster.create("shop", shards);
    cluster.create("other", 1);
    let node = &cluster.nodes[0];
    ok(apply(node, "shop", SCHEMA));
    wait_for(node, "shop", "Ready");
    for number in 0..DOCUMENTS {
        ok(node.put(
            &note_path(number),
            &json!({"text": text(number, length), "reads": 0}).to_string(),
        ));
    }
    ok(node.put("/v1/other/things/one", "1"));
    cluster.until(|status| nodes(status).all(|node| node["lag"] == 0));
}

fn largest_file(data: &Path, extension: &str) -> PathBuf {
    let files = fs::read_dir(data.join("state"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = files.filter(|file| file.extension().is_some_and(|other| other == extension));
    files.max_by_key(|file| file.metadata().unwrap().len()).unwrap()
}

/// Flips a bit in the largest table, at this percentage of its length.
fn flip_bit(percent: usize) -> impl Fn(&Path) {
    move |data| {
        let file = largest_file(data, "sst");
        let mut bytes = fs::read(&file).unwrap();
        let at = bytes.len() * percent / 100;
        bytes[at] ^= 1;
        fs::write(file, bytes).unwrap();
    }
}

type Fault<'a> = &'a dyn Fn(&Path);

/// Restarts nodes with damaged files. A restart flushes the memtables and empties the cache.
fn damage(cluster: &mut ProcessCluster, damages: &[(usize, Fault)]) {
    for (index, damage) in damages {
        cluster.nodes[*index].stop();
        damage(&cluster.path(&node_name(*index)));
    }
    cluster.restart(&Vec::from_iter(damages.iter().map(|(index, _)| *index)));
}

/// Reads every document through every node, and sends each request only once.
fn assert_readable(cluster: &ProcessCluster, length: usize) {
    for node in &cluster.nodes {
        for number in 0..DOCUMENTS {
            assert_eq!(ok(node.get(&note_path(number)))["text"], text(number, length));
        }
        assert_eq!(ok(node.get("/v1/other/things/one")), 1);
    }
}

fn admin_url(cluster: &ProcessCluster) -> String {
    format!("http://{}", cluster.admin_addresses()[0])
}

fn wait_for_repair(cluster: &ProcessCluster, damaged: &[usize]) {
    for node in damaged.iter().map(|index| &cluster.nodes[*index]) {
        let state = || {
            ["replicas_rebuilt_total", "replicas_damaged"]
                .map(|name| node.metric(&format!("pliantdb_cluster_{name}")))
        };
        eventually(state, |[rebuilt, damaged]| *rebuilt > 0.0 && *damaged == 0.0);
    }
    cluster.until(|status| nodes(status).all(|node| node["damage"].is_null() && node["halted"] == json!([])));
    cluster.settle();
}

#[test]
fn each_node_in_turn_repairs_a_flipped_bit_while_scans_and_writes_succeed() {
    let mut cluster = start_cluster(3);
    fill(&cluster, 4, 8_000);
    for index in 0..3 {
        damage(&mut cluster, &[(index, &flip_bit(45))]);
        let node = &cluster.nodes[index];
        assert_eq!(
            list_documents("/v1/shop/notes", |path| ok(node.get(path))).len(),
            DOCUMENTS
        );
        assert_eq!(
            ok(node.get("/api/shop/all"))["items"].as_array().unwrap().len(),
            DOCUMENTS
        );
        for number in 0..DOCUMENTS {
            ok(node.send(
                "POST",
                "/api/shop/touch",
                &[],
                &json!({"id": number.to_string()}).to_string(),
            ));
        }
        wait_for_repair(&cluster, &[index]);
    }
    cluster.nodes.drain(..).for_each(|mut node| node.kill());
    cluster.restart_all();
    assert_readable(&cluster, 8_000);
    for number in 0..DOCUMENTS {
        assert_eq!(ok(cluster.nodes[1].get(&note_path(number)))["reads"], 3);
    }
}

#[test]
fn two_encrypted_nodes_repair_their_damage_at_once() {
    let root = tempfile::tempdir().unwrap();
    let key = key_file(root.path().join("key"), "ab");
    let mut cluster = start_cluster_in(root, 3, &["--master-key-file", &key]);
    fill(&cluster, 1, 8_000);
    damage(&mut cluster, &[(1, &flip_bit(30)), (2, &flip_bit(70))]);
    assert_readable(&cluster, 8_000);
    wait_for_repair(&cluster, &[1, 2]);
    cluster.nodes[1].stop();
    cluster.restart(&[1]);
    assert_readable(&cluster, 8_000);
}

#[test]
fn node_starts_without_a_table_file_and_gets_its_replicas_back() {
    let mut cluster = start_cluster(3);
    fill(&cluster, 2, 8_000);
    damage(
        &mut cluster,
        &[(1, &|data| fs::remove_file(largest_file(data, "sst")).unwrap())],
    );
    assert_readable(&cluster, 8_000);
    wait_for_repair(&cluster, &[1]);
    assert_readable(&cluster, 8_000);
}

fn damage_manifest(data: &Path) {
    let state = data.join("state");
    let manifest = state.join(fs::read_to_string(state.join("CURRENT")).unwrap().trim_end());
    let mut bytes = fs::read(&manifest).unwrap();
    bytes[10] ^= 1;
    fs::write(manifest, bytes).unwrap();
}

#[test]
fn node_rebuilds_a_state_store_that_it_cannot_open() {
    // The logs of nodes that join later cannot rebuild their state.
    let mut cluster = start_cluster(1);
    fill(&cluster, 1, 8_000);
    (0..2).for_each(|_| cluster.add_node());
    cluster.settle();
    damage(&mut cluster, &[(1, &damage_manifest)]);
    assert_readable(&cluster, 8_000);
    wait_for_repair(&cluster, &[1]);
    let quarantine = cluster.path(&node_name(1)).join("damaged");
    eventually(|| quarantine.exists(), |exists| !exists);
    assert_readable(&cluster, 8_000);
}

#[test]
fn backup_reads_another_replica_when_blob_files_are_missing() {
    let mut cluster = start_cluster(3);
    fill(&cluster, 3, 70_000);
    let remove_blob = |data: &Path| fs::remove_file(largest_file(data, "blob")).unwrap();
    damage(&mut cluster, &[(0, &remove_blob)]);
    let [backup, restored] = ["backup", "restored"].map(|name| cluster.path(name).display().to_string());
    run_ok(&["backup", "--pull", &cluster.urls(), "--to", &backup]);
    run_ok(&["restore", "--from", &backup, "--data", &restored]);
    let copy = crate::node::Node::start(Path::new(&restored));
    assert_eq!(
        list_documents("/v1/shop/notes", |path| ok(copy.get(path))).len(),
        DOCUMENTS
    );
    assert_readable(&cluster, 70_000);
    wait_for_repair(&cluster, &[0]);
}

#[test]
fn single_node_keeps_its_files_and_serves_the_rest() {
    let mut cluster = start_cluster(1);
    fill(&cluster, 1, 8_000);
    damage(&mut cluster, &[(0, &flip_bit(45))]);
    let node = &cluster.nodes[0];
    let failed = (0..DOCUMENTS)
        .map(|number| node.get(&note_path(number)))
        .filter(|response| response.status != 200);
    let failed = Vec::from_iter(failed.map(|response| response.problem(500, "corrupt-data")));
    assert!((1..=4).contains(&failed.len()), "{failed:?}");
    ok(node.put("/v1/other/things/two", "2"));
    let is_reported = |status: &Value| status["nodes"][0]["damage"]["repair"] == "NoIntactCopy";
    let status = cluster.until(is_reported);
    assert!(
        status["nodes"][0]["damage"]["reason"]
            .as_str()
            .unwrap()
            .contains(".sst"),
        "{status}"
    );
    let shown = run_ok(&["cluster", "status", "--admin", &admin_url(&cluster)]);
    assert!(shown.contains("shop has no intact replica"), "{shown}");
}

#[test]
fn lost_node_is_replaced_although_the_leader_is_damaged() {
    let mut cluster = start_cluster(3);
    fill(&cluster, 1, 8_000);
    let leader_name = cluster.shards("shop")[0]["leader"].clone();
    let leader = (0..3).find(|index| leader_name == node_name(*index)).unwrap();
    damage(&mut cluster, &[(leader, &flip_bit(45))]);
    cluster.settle();
    let lost = if leader == 2 { 1 } else { 2 };
    cluster.nodes[lost].kill();
    cluster.add_node();
    cluster.nodes.remove(lost);
    run_ok(&[
        "cluster",
        "remove",
        &node_name(lost),
        "--lost",
        "--admin",
        &admin_url(&cluster),
    ]);
    cluster.until(|status| status["integrity"]["repairs"][0]["node"] == leader_name);
    cluster.settle();
    assert_eq!(scrub(&cluster)["findings"], json!([]));
    assert_readable(&cluster, 8_000);
}

fn scrub(cluster: &ProcessCluster) -> Value {
    serde_json::from_str(&run_ok(&[
        "cluster",
        "scrub",
        "--output",
        "json",
        "--admin",
        &admin_url(cluster),
    ]))
    .unwrap()
}

#[test]
fn scrub_finds_damage_behind_the_cache_and_reports_its_repair() {
    let mut cluster = start_cluster(3);
    fill(&cluster, 4, 8_000);
    damage(&mut cluster, &[(1, &|_| {})]);
    assert_readable(&cluster, 8_000);
    let clean = scrub(&cluster);
    assert_eq!(
        (&clean["findings"], &clean["uncheckedReplicas"]),
        (&json!([]), &json!(0)),
        "{clean}"
    );
    assert!(
        clean["bytes"].as_u64() > Some(8_000 * DOCUMENTS as u64),
        "{clean}"
    );

    flip_bit(45)(&cluster.path(&node_name(1)));
    let found = scrub(&cluster);
    let finding = &found["findings"][0];
    assert_eq!(
        json!([
            finding["database"],
            finding["node"],
            finding["fault"],
            finding["repaired"]
        ]),
        json!(["shop", node_name(1), "Damaged", true]),
        "{found}"
    );
    cluster.until(|status| status["integrity"]["repairs"][0]["node"] == node_name(1));
    cluster.nodes.drain(..).for_each(|mut node| node.kill());
    cluster.restart_all();
    let shown = run_ok(&["cluster", "status", "--admin", &admin_url(&cluster)]);
    assert!(
        shown.contains("was damaged, and is repaired") && shown.contains(".sst"),
        "{shown}"
    );
    assert_eq!(scrub(&cluster)["findings"], json!([]));
    assert_readable(&cluster, 8_000);
}

#[test]
fn scrub_repairs_a_running_node_whose_store_could_not_be_opened_again() {
    let mut cluster = start_cluster(3);
    fill(&cluster, 1, 8_000);
    damage(&mut cluster, &[(1, &|_| {})]);
    cluster.settle();
    damage_manifest(&cluster.path(&node_name(1)));
    assert_eq!(scrub(&cluster)["findings"][0]["node"], node_name(1));
    cluster.nodes[1].stop();
    cluster.restart(&[1]);
    assert_eq!(scrub(&cluster)["findings"], json!([]));
    assert_eq!(
        cluster.nodes[1].metric("pliantdb_cluster_damage_found_total"),
        0.0
    );
}

#[test]
fn scrub_starts_by_itself_and_finds_a_missing_blob_file() {
    let root = tempfile::tempdir().unwrap();
    let key = key_file(root.path().join("key"), "ab");
    let mut cluster = start_cluster_in(root, 3, &["--master-key-file", &key, "--scrub-interval", "2s"]);
    fill(&cluster, 1, 70_000);
    damage(
        &mut cluster,
        &[(2, &|data| fs::remove_file(largest_file(data, "blob")).unwrap())],
    );
    wait_for_repair(&cluster, &[2]);
    let unrepaired = "pliantdb_cluster_scrub_replicas_unrepaired";
    cluster.until(|status| status["integrity"]["lastScrub"]["findings"] == json!([]));
    eventually(|| cluster.nodes[0].metric(unrepaired), |count| *count == 0.0);
    assert_readable(&cluster, 70_000);
}
