//! Nodes come and go as the spec says, and the data with them.

use std::collections::BTreeSet;
use std::time::Duration;

use e2e::{CALM, Database, Load, Namespace, wait_for};
use serde_json::{Value, json};

/// Asks for so many nodes, and waits until they and no others take part.
#[track_caller]
fn scale(database: &Database<'_>, replicas: usize) {
    let wanted = format!("--replicas={replicas}");
    let namespace = database.namespace;
    namespace.kubectl(&["scale", "pliantcluster/db", &wanted]).ok();
    let names: Vec<String> = (0..replicas).map(|node| format!("db-{node}")).collect();
    wait_for(
        &format!("{replicas} nodes that take part"),
        Duration::from_secs(180),
        || (database.members("Active"), namespace.names("pods")),
        |(members, pods)| *members == names && pods.len() == replicas,
    );
    database.await_ready();
}

#[test]
fn nodes_come_and_go_under_load() {
    let _calm = CALM.read();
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
        "the volumes of those that left to go",
        Duration::from_secs(60),
        volumes,
        |left| left.len() == 3,
    );
    // One that comes back begins anew.
    scale(4);
    scale(2);
    let came = load.end();
    println!("scaled 1, 3, 5, 3, 4, 2: {came:?}");
    came.without_a_stop();
    database.await_document("ada", &document);
}

#[test]
fn voters_of_a_quorum_hand_over_what_they_hold_before_they_leave() {
    let _calm = CALM.read();
    let namespace = Namespace::new("draining");
    let database = Database::create(&namespace, "db", &json!({"nodes": 5, "mode": "Quorum"}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    // So many databases that each node votes in some.
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        // For as long as a node tries, which may yet have to learn who leads.
        let put = |json, path: &str| database.curl(&["--max-time", "30", "-X", "PUT", "--json", json], path);
        put("{}", name).ok();
        put("1", &format!("{name}/things/one")).ok();
    }
    let voters = || {
        let databases = database.account()["databases"].clone();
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
    let came = load.end();
    println!("two of five that voted have left: {came:?}");
    came.without_a_stop();
}

#[test]
fn a_service_that_cannot_be_made_keeps_no_node_from_joining() {
    let _calm = CALM.read();
    let namespace = Namespace::new("quota");
    let database = Database::create(&namespace, "db", &json!({}));
    namespace
        .kubectl(&["create", "quota", "none", "--hard=services.loadbalancers=0"])
        .ok();
    let quota = || namespace.get("quota", "none");
    wait_for("the quota to count", Duration::from_secs(120), quota, |quota| {
        quota["status"]["used"].is_object()
    });
    let services = json!({"spec": {"services": {"any": {"type": "LoadBalancer"}}}});
    namespace.patch("db", &services).ok();
    namespace.await_condition("db", "Degraded", "True", "Refused");
    namespace.patch("db", &json!({"spec": {"nodes": 2}})).ok();
    database.await_members(2, Duration::from_secs(120));
    namespace
        .patch(
            "db",
            &json!({"spec": {"services": {"any": {"type": "ClusterIP"}}}}),
        )
        .ok();
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    database.await_ready();

    // Nor does one that is held while it is deleted.
    let hold = |finalizers: Value| {
        let patch = json!({"metadata": {"finalizers": finalizers}}).to_string();
        let service = [
            "patch",
            "service",
            "db-replicas",
            "--type=merge",
            "--patch",
            &patch,
        ];
        namespace.kubectl(&service).ok();
    };
    hold(json!(["example.test/held"]));
    namespace
        .kubectl(&["delete", "service", "db-replicas", "--wait=false"])
        .ok();
    namespace.patch("db", &json!({"spec": {"nodes": 3}})).ok();
    database.await_members(3, Duration::from_secs(120));
    namespace.await_condition("db", "Progressing", "True", "Waiting");
    hold(json!([]));
    let service = || namespace.get("service", "db-replicas");
    wait_for("another Service", Duration::from_secs(60), service, |service| {
        service["metadata"]["deletionTimestamp"].is_null() && service.is_object()
    });
    database.await_ready();
}
