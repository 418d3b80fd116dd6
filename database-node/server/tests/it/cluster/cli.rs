//! The `pliant-node cluster` commands.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::nodes::{TestCluster, is_settled, names, send, until};
use crate::node::{Node, command, fail, search_path, succeed};
use crate::queue::eventually;

pub(super) fn command_at(node: &Node, arguments: &[&str]) -> Command {
    let mut command = command();
    let admin = format!("http://{}", node.admin);
    command.arg("cluster").args(arguments).args(["--admin", &admin]);
    command
}

pub(super) fn text(node: &Node, arguments: &[&str]) -> String {
    succeed(&mut command_at(node, arguments))
}

pub(super) fn json(node: &Node, arguments: &[&str]) -> Value {
    let text = text(node, &[&["--output", "json"], arguments].concat());
    assert_eq!(text.lines().count(), 1, "{text}");
    serde_json::from_str(&text).unwrap()
}

pub(super) fn refused(node: &Node, arguments: &[&str], code: i32) -> String {
    fail(&mut command_at(node, arguments), code)
}

/// Runs a printed join command in a shell.
fn join(root: &Path, name: &str, printed: &str) -> Node {
    let mut shell = Command::new("sh");
    shell
        .env_clear()
        .args(["-c", &format!("exec env {printed}")])
        .env("PATH", search_path())
        .env("PLIANT_DATA", root.join(name))
        .env("PLIANT_LOG_FORMAT", "json");
    for listener in ["PLIANT_LISTEN", "PLIANT_QUIC_LISTEN", "PLIANT_ADMIN_LISTEN"] {
        shell.env(listener, "127.0.0.1:0");
    }
    Node::spawn(shell)
}

#[test]
fn printed_join_command_then_switch_and_remove() {
    let cluster = TestCluster::new();
    let folder = tempfile::tempdir().unwrap();
    let a = cluster.start("a", &[]);
    until(&a, |status| status["supervised"] == true);
    text(&a, &["switch", "one-leader"]);
    let printed = text(&a, &["join", "--name", "b"]);
    let b = join(folder.path(), "b", printed.trim());
    until(&b, |status| names(status) == ["a", "b"]);
    let join_token = json(&b, &["join", "--name", "c"]);
    assert_eq!(join_token["seeds"].as_array().unwrap().len(), 2);
    assert!(
        join_token["token"]
            .as_str()
            .unwrap()
            .starts_with("pliant-join-v1.")
    );
    let _c = join(folder.path(), "c", join_token["command"].as_str().unwrap());
    until(&a, |status| {
        names(status) == ["a", "b", "c"] && is_settled(status)
    });

    let output = text(&b, &["status"]);
    for part in [
        "mode         one leader, a",
        "failover     manual",
        "a\tLeader\tactive",
        "c\tReplica\tactive",
    ] {
        assert!(output.contains(part), "{part}: {output}");
    }
    assert_eq!(json(&b, &["status"])["node"], "b");

    assert_eq!(text(&b, &["switch", "quorum"]), "the mode is Quorum\n");
    let output = text(&b, &["status"]);
    assert!(
        output.contains("mode         quorum") && output.contains("any minority"),
        "{output}"
    );
    let error = refused(&b, &["remove", "c"], 1);
    assert!(error.contains("needs 3 active nodes"), "{error}");
    let back = json(&b, &["switch", "one-leader", "--leader", "b"]);
    assert_eq!((&back["leader"], &back["switch"]), (&"b".into(), &Value::Null));
    assert_eq!(text(&a, &["promote", "a"]), "promoted a\n");
    assert_eq!(
        text(&a, &["failover", "automatic", "--delay", "5s"]),
        "failover is Automatic after 5s\n"
    );
    assert!(text(&a, &["status"]).contains("failover     automatic, after 5s"));
    let error = refused(&a, &["drain", "c"], 1);
    assert!(error.contains("automatic failover needs 3"), "{error}");
    text(&a, &["failover", "manual"]);

    assert_eq!(text(&a, &["drain", "c"]), "drained c\n");
    assert_eq!(text(&a, &["undrain", "c"]), "undrained c\n");
    assert_eq!(json(&a, &["remove", "c"])["done"], "removed");
    until(&b, |status| names(status) == ["a", "b"]);
}

#[test]
fn errors_name_what_is_missing() {
    let cluster = TestCluster::new();
    let [a, b, mut c] = cluster.three();
    let error = refused(&a, &["promote", "b", "--force"], 3);
    assert!(
        error.contains("--old-leader-is-gone") && error.contains("--accept-split-brain"),
        "{error}"
    );
    let error = refused(&a, &["drain", "d"], 1);
    assert!(error.contains("its nodes are a, b, c"), "{error}");
    let error = refused(&a, &["switch", "quorum", "--leader", "b"], 3);
    assert!(error.contains("omit the leader"), "{error}");
    refused(&a, &["failover", "automatic"], 3);
    c.kill();
    let error = refused(&b, &["switch", "quorum", "--timeout", "6s"], 1);
    assert!(
        error.contains("the operation continues") && error.contains("unreachable: c"),
        "{error}"
    );
    until(&b, |status| status["settled"] == 1);
    let output = text(&b, &["status"]);
    assert!(output.contains("in progress  to quorum; 1 of 2 "), "{output}");
    // Aborting does not need the dead node.
    assert!(text(&b, &["switch", "one-leader"]).contains("the mode is OneLeader, leader a"));
    text(&b, &["remove", "c", "--lost"]);

    fail(
        command().args(["cluster", "status", "--admin", "http://127.0.0.1:1"]),
        4,
    );
}

#[test]
fn old_leader_keeps_lost_writes_after_forced_failover() {
    let cluster = TestCluster::new();
    let [mut a, b, c] = cluster.three();
    assert_eq!(a.put("/v1/default/people/ada", r#"{"name": "Ada"}"#).status, 201);
    let local = [("consistency", "local")];
    for node in [&b, &c] {
        let read = || node.send("GET", "/v1/default/people/ada", &local, "");
        eventually(read, |response| response.status == 200);
        node.signal(Signal::STOP);
    }
    // Wait until the leader gives up on them. Entries sent earlier would arrive when they resume.
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(
        a.put("/v1/default/people/ada", r#"{"name": "Ada L."}"#).status,
        200
    );
    assert_eq!(
        a.put("/v1/default/people/grace", r#"{"name": "Grace"}"#).status,
        201
    );
    assert_eq!(a.send("DELETE", "/v1/default/people/ada", &[], "").status, 204);
    a.kill();
    for node in [&b, &c] {
        node.signal(Signal::CONT);
    }
    text(&b, &["promote", "b", "--force", "--old-leader-is-gone"]);

    let a = cluster.start("a", &[]);
    until(&b, is_settled);
    assert_eq!(a.get("/v1/default/people/ada").json(), json!({"name": "Ada"}));
    let lost = |args: &[&str]| {
        let printed = text(&a, &[&["lost-writes"], args].concat());
        let lines = printed
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.collect::<Vec<_>>()
    };
    let writes = eventually(|| lost(&[]), |writes| writes.len() == 3);
    let changes: Vec<_> = writes.iter().map(|write| write["change"].clone()).collect();
    let ada = json!({"collection": "people", "id": "ada", "contents": {"name": "Ada L."}});
    let grace = json!({"collection": "people", "id": "grace", "contents": {"name": "Grace"}});
    let deleted = json!({"collection": "people", "id": "ada"});
    let expected = [
        json!({"document": ada}),
        json!({"document": grace}),
        json!({"deletedDocument": deleted}),
    ];
    assert_eq!(changes, expected);
    assert_eq!(writes[0]["database"], "default");

    let position = writes[1]["place"].as_str().unwrap();
    let after = send(&a, "GET", &format!("/lost-writes?after={position}"), &Value::Null);
    assert_eq!(after.json(), json!({"writes": [writes[2]]}));
    send(&a, "GET", "/lost-writes?after=x", &Value::Null).invalid("after", "x");
    assert_eq!(lost(&["--forget"]).len(), 3);
    assert!(lost(&[]).is_empty());
}

#[test]
fn unsafe_recovery_of_two_node_cluster() {
    let cluster = TestCluster::new();
    let [mut a, b] = cluster.two();
    a.kill();
    let force = ["promote", "b", "--force", "--old-leader-is-gone"];
    let start = Instant::now();
    loop {
        let output = command_at(&b, &[&force[..], &["--unsafe-recovery"]].concat())
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) => break,
            // Rejected while the last contact with the leader is recent.
            _ => assert!(
                error.contains("unsafe recovery is not needed") && start.elapsed().as_secs() < 20,
                "{error}"
            ),
        }
    }
    assert!(text(&b, &["status"]).contains("mode         one leader, b"));
    assert_eq!(text(&b, &["remove", "a", "--lost"]), "removed a\n");
}
