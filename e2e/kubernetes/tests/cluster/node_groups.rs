//! Node groups, their Services, and the kubectl plugin.

use std::time::Duration;

use e2e::{Database, Load, Namespace, Output, TESTBED_LOCK, Testbed, run, wait_for};
use serde_json::{Value, json};

#[test]
fn node_groups_work_with_services_and_the_plugin() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("groups");
    let groups =
        json!([{"name": "big", "nodes": 2, "labels": {"tier": "fast"}}, {"name": "small", "nodes": 1}]);
    let spec =
        json!({"nodeGroups": groups, "services": {"leader": {"type": "NodePort", "allowPlaintext": true}}});
    let database = Database::create(&namespace, "db", &spec);
    let pliant = |arguments: &[&str]| -> Output {
        let namespace = ["pliant", "--namespace", namespace.name()];
        run(Testbed::command("kubectl").args(namespace).args(arguments))
    };
    let status =
        || -> Value { serde_json::from_str(&pliant(&["status", "db", "-o", "json"]).ok()).expect("JSON") };
    let nodes = status()["nodes"].clone();
    let nodes: Vec<_> = nodes.as_array().into_iter().flatten().collect();
    let names: Vec<_> = nodes.iter().map(|node| &node["name"]).collect();
    assert_eq!(names, ["db-big-0", "db-big-1", "db-small-0"]);
    assert!(nodes.iter().all(|node| node["zone"].is_string()), "{nodes:?}");

    // The leader Service routes to the current leader, also from outside the cluster.
    let token = database.token();
    let jsonpath = r#"jsonpath={.items[0].status.addresses[?(@.type=="InternalIP")].address}"#;
    let node_ip = Testbed::kubectl(&["get", "nodes", "-o", jsonpath]).ok();
    let service = namespace.get("service", "db-leader");
    let ports = service["spec"]["ports"].as_array().cloned().unwrap_or_default();
    let port = ports.iter().find(|port| port["port"] == 6480).expect("HTTP")["nodePort"].clone();
    let put = |id: &str| {
        let path = format!("http://{node_ip}:{port}/v1/default/things/{id}");
        let authorization = format!("Authorization: Bearer {token}");
        let mut curl = std::process::Command::new("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--fail-with-body",
            "--max-time",
            "5",
            "-X",
            "PUT",
        ]);
        run(curl.args(["--json", "1", "--header", &authorization, &path]))
    };
    let is_written = |response: &Output| response.success;
    wait_for(
        "a write from outside",
        Duration::from_secs(30),
        || put("one"),
        is_written,
    );
    let load = Load::on(&database);
    pliant(&["promote", "db", "db-small-0"]).ok();
    assert_eq!(status()["leader"], "db-small-0");
    wait_for(
        "a write on the new leader",
        Duration::from_secs(30),
        || put("two"),
        is_written,
    );

    pliant(&["switch", "db", "quorum", "--wait"]).ok();
    assert_eq!(status()["mode"]["current"], "Quorum");
    load.end();
    let output = pliant(&["shell", "db", "--", "-c", "get things two"]).ok();
    assert!(output.starts_with("two\t"), "{output}");
    let logs = pliant(&["logs", "db", "--since", "10m"]).ok();
    assert!(
        names
            .iter()
            .all(|name| logs.contains(name.as_str().unwrap_or("?"))),
        "{logs}"
    );
    let folder = tempfile::tempdir().expect("a folder");
    let report = folder.path().join("report");
    pliant(&["report", "db", "--to", report.to_str().expect("a path")]).ok();
    let files = std::fs::read_dir(&report).expect("a report");
    let texts = files.map(|file| std::fs::read_to_string(file.expect("a file").path()).expect("a text"));
    let texts: Vec<_> = texts.collect();
    assert!(texts.iter().any(|text| text.contains("Starting the operator")));
    assert!(
        texts.len() > 10 && texts.iter().all(|text| !text.contains(&token)),
        "the report must be complete and must not contain the token"
    );
}

#[test]
fn kubectl_scale_adds_nodes_to_node_groups() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("scaled-groups");
    let groups = json!([{"name": "a", "nodes": 2}, {"name": "b", "nodes": 1}]);
    let database = Database::create(&namespace, "db", &json!({ "nodeGroups": groups }));
    namespace
        .kubectl(&["get", "pliantcluster/db", "--subresource=scale"])
        .ok();
    let scale = |replicas| namespace.kubectl(&["scale", "pliantcluster/db", "--replicas", replicas]);
    assert!(scale("2").refused().contains("lower the nodes of a group"));
    scale("4").ok();
    database.await_members(4, Duration::from_secs(180));
    assert_eq!(
        database.members("Active"),
        ["db-a-0", "db-a-1", "db-a-2", "db-b-0"]
    );
}
