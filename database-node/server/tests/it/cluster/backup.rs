//! Backups of a cluster in which no node holds every database, and the admin routes of recovery.

use std::fs;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_server::config::Settings;
use pliantdb_server::{Collection, Connection, Options, Server, Storage, StorageConnection};
use pliantdb_storage::backup::{BackupTarget, restore};
use pliantdb_storage::check::check;
use pliantdb_storage::encryption::MasterKey;
use pliantdb_storage::internal::recovery::protocol;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::nodes::{EmbeddedCluster, TestCluster, embed_cluster, is_settled, names, send, token, until};
use crate::node::{HttpResponse, Node, command, key_file, run};

const NAMES: [&str; 5] = ["node-0", "node-1", "node-2", "node-3", "node-4"];
const DATABASES: usize = 7;

#[derive(Debug, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "items")]
struct Item(String);

fn database_name(number: usize) -> String {
    format!("db-{number}")
}

/// The items that a round writes to a database. The first database starts with enough data for several chunks.
fn items(database: usize, round: usize) -> Vec<String> {
    let text = format!("{database}/{round};");
    match (database, round) {
        (0, 0) => vec![text.repeat(1 << 16); 10],
        _ => vec![text],
    }
}

/// Five encrypted nodes.
async fn start() -> EmbeddedCluster {
    let root = tempfile::tempdir().unwrap();
    let (key, backups) = (root.path().join("key"), root.path().join("backups"));
    key_file(&key, "a1");
    // The test relies on where the replicas are.
    let cluster = embed_cluster(root, NAMES.len(), "Manual", move |mut inputs| {
        inputs.master_key_file = Some(key.clone());
        inputs.backup_destinations = Some(vec![backups.display().to_string()]);
        Server::builder(Settings::load(inputs, None).unwrap())
    });
    let databases = cluster.nodes[0].databases();
    for number in 0..DATABASES {
        databases
            .create_database::<()>(&database_name(number))
            .await
            .unwrap();
    }
    cluster
}

/// Writes once more to each database, and counts the round.
async fn write(cluster: &EmbeddedCluster, rounds: &mut usize) {
    let databases = cluster.nodes[*rounds % cluster.nodes.len()].databases();
    for number in 0..DATABASES {
        let database = databases.database::<()>(&database_name(number)).await.unwrap();
        for item in items(number, *rounds) {
            database.collection::<Item>().insert(Item(item)).await.unwrap();
        }
    }
    *rounds += 1;
}

fn back_up(cluster: &EmbeddedCluster, node: usize) -> Output {
    let node = &cluster.nodes[node];
    let server = format!(
        "pliant://{}?fingerprint={}",
        node.quic_address(),
        node.fingerprint()
    );
    let mut backup = command();
    backup
        .args(["backup", "--server", &server, "--to"])
        .arg(cluster.path("backups"));
    backup.output().unwrap()
}

/// Backs up at a node, restores, and expects every acknowledged write.
fn assert_complete_backup(cluster: &EmbeddedCluster, node: usize, rounds: usize) {
    let output = back_up(cluster, node);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let restored = cluster.path(&format!("restored-{rounds}"));
    std::thread::scope(|scope| scope.spawn(|| assert_restores(cluster, &restored, rounds)).join()).unwrap();
}

/// Runs outside the runtime, because the storage API blocks.
fn assert_restores(cluster: &EmbeddedCluster, restored: &Path, rounds: usize) {
    let target = BackupTarget::open(cluster.path("backups").to_str().unwrap(), []).unwrap();
    restore(&target, None, restored).unwrap();
    assert!(Storage::open(restored).is_err(), "the backup is not encrypted");
    let key = Arc::new(MasterKey::from_file(&cluster.path("key")).unwrap());
    let report = check(restored, Some(&*key)).unwrap();
    assert!(
        report.is_sound() && report.databases.len() == DATABASES + 1,
        "{report:?}"
    );
    let options = Options {
        encryption: Some(key),
        ..Options::default()
    };
    let storage = Storage::open_with(restored, options).unwrap();
    for number in 0..DATABASES {
        let database = storage.database::<()>(&database_name(number)).unwrap();
        let found = database.collection::<Item>().list().all().unwrap();
        let mut found: Vec<_> = found.into_iter().map(|found| found.contents.0).collect();
        found.sort();
        let written = (0..rounds).flat_map(|round| items(number, round));
        assert!(found == written.collect::<Vec<_>>(), "database {number} differs");
    }
}

fn holds(database: &Value, node: &str) -> bool {
    let nodes = ["voters", "replicas"].map(|role| database[role].as_array().unwrap());
    nodes.iter().any(|nodes| nodes.contains(&json!(node)))
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_backs_up_the_databases_that_it_does_not_hold() {
    let (mut cluster, mut rounds) = (start().await, 0);
    let status = cluster.until(is_settled);
    for name in NAMES {
        let mut databases = status["databases"].as_array().unwrap().iter();
        assert!(!databases.all(|database| holds(database, name)), "{status:#}");
    }
    for node in [0, 4] {
        write(&cluster, &mut rounds).await;
        assert_complete_backup(&cluster, node, rounds);
    }

    // With one node down, nodes without a replica find the new leaders for their writes, and backups use other sources.
    cluster.nodes.remove(1).stop().await;
    for _ in 0..cluster.nodes.len() {
        write(&cluster, &mut rounds).await;
    }
    assert_complete_backup(&cluster, 2, rounds);

    // With two nodes down, a database that both of them hold has no leader.
    let mut running = vec![NAMES[0], NAMES[2], NAMES[3], NAMES[4]];
    let leaderless = |second| {
        let databases = status["databases"].as_array().unwrap().iter();
        databases.filter(move |database| holds(database, NAMES[1]) && holds(database, second))
    };
    let shared = |node: &usize| leaderless(running[*node]).count();
    let second = (0..running.len())
        .filter(|node| shared(node) > 0)
        .min_by_key(shared)
        .unwrap();
    cluster.nodes.remove(second).stop().await;
    let second = running.remove(second);
    // Until its lease of under a second expires, the last replica may still serve a backup.
    sleep(Duration::from_secs(2)).await;
    // A node that does not hold such a database fails only after it has begun the backup.
    let held = |node: &usize| {
        leaderless(second)
            .filter(|database| holds(database, running[*node]))
            .count()
    };
    let backup_node = (0..running.len()).min_by_key(held).unwrap();
    let backups = || fs::read_dir(cluster.path("backups/backups")).unwrap().count();
    let before = backups();
    let refused = back_up(&cluster, backup_node);
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && reason.contains("no backup was made"),
        "{reason}"
    );
    assert_eq!(backups(), before);
    for node in std::mem::take(&mut cluster.nodes) {
        node.stop().await;
    }
}

#[test]
fn nodes_with_different_master_keys_or_none_write_one_encrypted_backup() {
    let cluster = TestCluster::new();
    let path = |name: &str| cluster.path(name).display().to_string();
    let [first_key, second_key] = ["a1", "b2"].map(|byte| {
        key_file(path(byte), byte);
        format!("--master-key-file={}", path(byte))
    });
    let (backups, data) = (path("backups"), path("restored"));
    // The key comes from the first encrypted node, and the blocks from the first follower.
    let a = cluster.start("a", &[&first_key]);
    let _b = cluster.join("b", &token(&a), &[&second_key]);
    let c = cluster.join(
        "c",
        &token(&a),
        &["--backup-destinations", &backups, "--allow-unencrypted"],
    );
    until(&a, |status| names(status).len() == 3 && is_settled(status));
    assert_eq!(a.put("/v1/default/items/1", "7").status, 201);
    let output = run(&["backup", "--to", &backups, "--server", &c.quic_url()]);
    assert!(output.status.success(), "{output:?}");
    for (key, fits) in [(&second_key, false), (&first_key, true)] {
        let output = run(&["restore", "--from", &backups, "--data", &data, key]);
        assert_eq!(output.status.success(), fits, "{output:?}");
    }
    let restored = Node::start_with(Path::new(&data), &[&first_key]);
    assert_eq!(restored.get("/v1/default/items/1").body, "7");
    let keyless = recovery_request(&a, "open-export", &json!({"database": 1}), &[]);
    assert!(
        keyless.status == 409 && keyless.body.contains("encrypted"),
        "{keyless:?}"
    );
}

/// The message must be shorter than 128 bytes, so that its length is valid UTF-8.
fn recovery_request(node: &Node, name: &str, message: &Value, headers: &[(&str, &str)]) -> HttpResponse {
    let body = String::from_utf8(protocol::encode(message, &[]).unwrap()).unwrap();
    node.admin_send("POST", &format!("/admin/v1/recovery/{name}"), headers, &body)
}

#[test]
fn recovery_routes_refuse_bad_input_and_callers_who_do_not_administer() {
    let cluster = TestCluster::new();
    let node = cluster.start("a", &[]);
    until(&node, is_settled);
    let load = |database: u32| json!({"database": database, "slot": 0, "number": 0, "is_base": true});
    for (name, message, status, detail) in [
        ("stop-archive", json!({}), 200, "null"),
        ("rewind", json!({}), 501, "rewind"),
        ("open-export", json!({}), 409, "database"),
        ("open-export", json!({"database": 9}), 410, "deleted"),
        (
            "read-export",
            json!({"id": "x", "slot": 0, "after": []}),
            409,
            "open-export",
        ),
        ("load", load(1), 409, "default is not being restored"),
        ("load", load(9), 409, "cancelled"),
    ] {
        let response = recovery_request(&node, name, &message, &[]);
        assert!(
            response.status == status && response.body.contains(detail),
            "{name}: {response:?}"
        );
    }
    let stop = |headers: &[(&str, &str)]| recovery_request(&node, "stop-archive", &json!({}), headers).status;
    assert_eq!(stop(&[("Content-Type", "text/plain")]), 415);

    let password = "correct horse battery";
    let log_in = |user: &str, role: &str, headers: &[(&str, &str)]| {
        let account = json!({"password": password, "roles": [role]}).to_string();
        assert_eq!(
            node.send("PUT", &format!("/v1/_users/{user}"), headers, &account)
                .status,
            204
        );
        let login = json!({"user": user, "password": password}).to_string();
        let session = node.send("POST", "/v1/_login", &[], &login).json();
        format!("Bearer {}", session["token"].as_str().unwrap())
    };
    let root = log_in("root", "administrator", &[]);
    let writer = log_in("ada", "writer", &[("Authorization", root.as_str())]);
    assert_eq!(stop(&[]), 401);
    assert_eq!(stop(&[("Authorization", writer.as_str())]), 403);
    assert_eq!(stop(&[("Authorization", root.as_str())]), 200);
}

#[test]
fn reservation_is_listed_and_never_affects_a_served_database() {
    let cluster = TestCluster::new();
    let node = cluster.start("a", &[]);
    until(&node, is_settled);
    assert_eq!(send(&node, "PUT", "/restores/default", &json!({})).status, 409);
    assert_eq!(send(&node, "PUT", "/restores/shop", &json!({})).status, 204);
    assert_eq!(
        send(&node, "GET", "/restores", &Value::Null).json(),
        json!(["shop"])
    );
    assert_eq!(until(&node, is_settled)["restoring"], json!(["shop"]));
    assert_eq!(node.get("/v1/shop/items/1").status, 503);
    for name in ["default", "shop"] {
        assert_eq!(
            send(&node, "DELETE", &format!("/restores/{name}"), &Value::Null).status,
            204
        );
    }
    assert_eq!(
        (node.get("/v1/default").status, node.put("/v1/shop", "").status),
        (200, 201)
    );
}
