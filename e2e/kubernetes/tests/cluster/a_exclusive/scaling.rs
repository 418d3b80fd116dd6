//! Scaling adds and removes nodes, and moves the data accordingly.
//!
//! Five nodes under load need the processors. Beside other tests, their writes take longer than the clients wait.

use std::collections::BTreeSet;
use std::time::Duration;

use e2e::{Database, Load, Namespace, Testbed, wait_for};
use serde_json::json;

/// Scales the cluster, and waits until exactly the expected nodes are active.
#[track_caller]
fn scale(database: &Database<'_>, replicas: usize) {
    let wanted = format!("--replicas={replicas}");
    let namespace = database.namespace;
    namespace.kubectl(&["scale", "pliantcluster/db", &wanted]).ok();
    let names: Vec<String> = (0..replicas).map(|node| format!("db-{node}")).collect();
    wait_for(
        &format!("{replicas} active members"),
        Duration::from_secs(180),
        || (database.members("Active"), namespace.names("pods")),
        |(members, pods)| *members == names && pods.len() == replicas,
    );
    database.await_ready();
}

#[test]
fn scales_out_and_in_under_load() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("scaling");
    let database = Database::create(&namespace, "db", &json!({}));
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    let load = Load::on(&database);
    let scale = |replicas| scale(&database, replicas);
    scale(3);
    scale(5);
    scale(3);
    let volumes = || namespace.names("pvc");
    wait_for(
        "the PVCs of removed nodes to be deleted",
        Duration::from_secs(60),
        volumes,
        |remaining| remaining.len() == 3,
    );
    // A node that is added again starts empty.
    scale(4);
    scale(2);
    let summary = load.end();
    println!("scaled 1, 3, 5, 3, 4, 2: {summary:?}");
    summary.assert_no_outage();
    database.await_document("ada", &document);
}

#[test]
fn scale_in_moves_replicas_before_removing_voters() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("draining");
    let database = Database::create(&namespace, "db", &json!({"nodes": 5, "mode": "Quorum"}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    // Enough databases for every node to be a voter of some.
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        // Wait out the node's own retries, since it may not know the leader yet.
        let put = |json, path: &str| database.curl(&["--max-time", "30", "-X", "PUT", "--json", json], path);
        put("{}", name).ok();
        put("1", &format!("{name}/things/one")).ok();
    }
    let voters = || {
        let databases = database.cluster_status()["databases"].clone();
        let databases = databases.as_array().cloned().unwrap_or_default();
        let voters = databases
            .iter()
            .flat_map(|database| database["voters"].as_array().cloned().unwrap_or_default());
        let voters: BTreeSet<String> = voters
            .filter_map(|voter| voter.as_str().map(str::to_string))
            .collect();
        voters
    };
    assert_eq!(voters().len(), 5);
    let load = Load::on(&database);
    scale(&database, 3);
    assert_eq!(voters().into_iter().collect::<Vec<_>>(), ["db-0", "db-1", "db-2"]);
    for name in names {
        let read = database.curl(&[], &format!("{name}/things/one"));
        assert_eq!(read.ok(), "1");
    }
    let summary = load.end();
    println!("scaled in from five voters to three: {summary:?}");
    summary.assert_no_outage();
}
