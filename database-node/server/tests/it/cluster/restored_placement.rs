//! Placement filters in a cluster that is bootstrapped from a backup.

use serde_json::json;

use super::cli::{json, refused, text};
use super::nodes::{TestCluster, is_settled, names, token, until};
use crate::node::{Node, run_ok};

const IN_EUROPE: &str = "node.labels.region == 'eu'";
const EUROPE: [&str; 2] = ["--node-attributes", "region=eu"];
const AMERICA: [&str; 2] = ["--node-attributes", "region=us"];
const DOCUMENT: &str = "/v1/shop/things/1";

/// Backs up `source`, and bootstraps a cluster from that backup on a node that the filter excludes.
fn restore_from(cluster: &TestCluster, source: &Node) -> Node {
    assert_eq!(source.put(DOCUMENT, "1").status, 201);
    let (backups, data) = (cluster.path("backups"), cluster.path("us-1"));
    let (backups, data) = (backups.to_str().unwrap(), data.to_str().unwrap());
    run_ok(&["backup", "--to", backups, "--server", &source.quic_url()]);
    run_ok(&["restore", "--from", backups, "--data", data]);
    run_ok(&["check", "--data", data]);
    let first = cluster.start("us-1", &AMERICA);
    until(&first, is_settled);
    text(&first, &["rebalance", "configure", "--approval", "manual"]);
    first
}

/// Joins one excluded and three eligible nodes, and switches to quorum mode. No plan is ever approved.
fn assert_only_eligible_nodes_get_replicas(cluster: &TestCluster, first: &Node) {
    let excluded = cluster.join("us-2", &token(first), &AMERICA);
    let _eligible = ["eu-1", "eu-2"].map(|name| cluster.join(name, &token(first), &EUROPE));
    until(first, |status| names(status).len() == 4 && is_settled(status));
    excluded.wait_until_ready();
    assert_eq!(excluded.get(DOCUMENT).body, "1");
    assert_eq!(excluded.put(DOCUMENT, "2").status, 200);
    assert!(refused(first, &["promote", "us-2"], 1).contains("excludes node us-2"));
    assert!(refused(first, &["switch", "quorum"], 1).contains("shop needs 3 eligible nodes"));
    assert_eq!(json(first, &["placement", "explain", "shop"])["satisfied"], false);

    let _third = cluster.join("eu-3", &token(first), &EUROPE);
    until(first, |status| names(status).len() == 5 && is_settled(status));
    text(first, &["switch", "quorum"]);
    let shop = &until(first, is_settled)["databases"][1];
    assert_eq!(
        (&shop["voters"], &shop["replicas"]),
        (&json!(["eu-1", "eu-2", "eu-3"]), &json!([]))
    );
    let explained = json(first, &["placement", "explain", "shop"]);
    assert_eq!(explained["placement"]["filter"], IN_EUROPE);
    assert_eq!(
        (&explained["placement"]["prefer"], &explained["satisfied"]),
        (&json!(null), &json!(true))
    );
    assert_eq!(first.get(DOCUMENT).body, "2");
    assert!(refused(first, &["switch", "one-leader"], 1).contains("placement filter"));
    // That of the database `default`.
    let log = excluded.log();
    assert_eq!(log.matches("installed a snapshot").count(), 1, "{log}");
}

#[test]
fn backup_carries_the_filter_into_the_restored_cluster() {
    let cluster = TestCluster::new();
    let backups = cluster.path("backups");
    let source = cluster.three_with(&[EUROPE, ["--backup-destinations", backups.to_str().unwrap()]].concat());
    text(&source[0], &["switch", "quorum"]);
    text(
        &source[0],
        &[
            "placement",
            "set",
            "shop",
            "--create",
            "--shards",
            "2",
            "--filter",
            IN_EUROPE,
        ],
    );
    let first = restore_from(&cluster, &source[0]);
    drop(source);
    assert_only_eligible_nodes_get_replicas(&cluster, &first);
}

#[test]
fn filter_can_be_set_before_other_nodes_join_and_survives_a_restart() {
    let cluster = TestCluster::new();
    let backups = cluster.path("backups");
    let source = Node::start_with(
        &cluster.path("source"),
        &["--backup-destinations", backups.to_str().unwrap()],
    );
    assert_eq!(source.put("/v1/shop", "").status, 201);
    let first = restore_from(&cluster, &source);
    for filter in ["node.name == 'us-2'", IN_EUROPE] {
        text(&first, &["placement", "set", "shop", "--filter", filter]);
    }
    drop((source, first));
    assert_only_eligible_nodes_get_replicas(&cluster, &cluster.start("us-1", &AMERICA));
}

#[test]
fn automatic_failover_promotes_no_excluded_node() {
    let cluster = TestCluster::new();
    let backups = cluster.path("backups");
    let source = Node::start_with(
        &cluster.path("source"),
        &["--backup-destinations", backups.to_str().unwrap()],
    );
    assert_eq!(source.put("/v1/shop", "").status, 201);
    let first = restore_from(&cluster, &source);
    text(&first, &["placement", "set", "shop", "--filter", IN_EUROPE]);
    let [second, _third] = ["us-2", "us-3"].map(|name| cluster.join(name, &token(&first), &AMERICA));
    until(&first, |status| names(status).len() == 3 && is_settled(status));
    text(&first, &["failover", "automatic", "--delay", "3s"]);
    assert_eq!(first.put(DOCUMENT, "2").status, 200);
    // No status shows when the supervisor has armed the failover, which takes two of its rounds.
    std::thread::sleep(std::time::Duration::from_secs(2));
    drop(first);
    let status = until(&second, |status| {
        status["nodes"][0]["silentSeconds"].as_f64() > Some(8.0)
    });
    assert_eq!(status["leader"], "us-1");

    // The forced leader has no replica of the database, which must not count as a voter.
    text(
        &second,
        &["promote", "us-2", "--force", "--old-leader-is-gone", "--no-wait"],
    );
    until(&second, |status| {
        let mut unhealthy = status["health"]["unhealthy"].as_array().into_iter().flatten();
        status["leader"] == "us-2"
            && unhealthy.any(|group| group["database"] == "shop" && group["hasQuorum"] == false)
    });
}
