//! The cluster admin API.

use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::cluster::{Join, MemberConfig};
use serde_json::{Value, json};

use super::cli::{refused, text};
use super::nodes::{ADMIN, TestCluster, is_settled, names, node, send, status, token, until};
use crate::node::{Node, command, fail, serve, succeed};
use crate::queue::eventually;

#[test]
fn every_node_reports_cluster_status() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &["--node-attributes", "zone=east", "--cluster-name", "shop"]);
    let join_token = token(&a);
    let b = cluster.join("b", &join_token, &[]);
    let status = until(&b, |status| names(status) == ["a", "b"] && is_settled(status));
    assert_eq!((&status["node"], &status["leader"]), (&json!("b"), &json!("a")));
    assert_eq!(
        (&status["mode"], &status["survivesMinorities"]),
        (&json!("OneLeader"), &json!(false))
    );
    assert_eq!(status["failover"], json!({"policy": "Manual"}));
    let first = node(&status, "a");
    assert_eq!(
        (&first["role"], &first["state"]),
        (&json!("Leader"), &json!("Active"))
    );
    assert_eq!(node(&status, "b")["role"], "Replica");
    assert_eq!(first["attributes"], json!({"zone": "east"}));
    assert_eq!(first["http"], format!("http://{}", a.address));
    assert_eq!(
        (&first["quic"], &first["fingerprint"]),
        (&json!(a.quic.to_string()), &json!(a.fingerprint))
    );
    assert_eq!(first["version"], env!("CARGO_PKG_VERSION"));
    let seed = join_token["seeds"][0].as_str().unwrap();
    assert_eq!(first["address"], seed);

    // A renewed certificate's fingerprint appears in the status.
    let before = first["fingerprint"].clone();
    succeed(
        command()
            .args(["certificate", "renew", "--data"])
            .arg(cluster.path("a")),
    );
    until(&b, |status| node(status, "a")["fingerprint"] != before);
}

#[test]
fn join_token_is_single_use() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let join_token = token(&a);
    let b = cluster.join("b", &join_token, &[]);
    until(&b, |status| names(status) == ["a", "b"]);
    // A second node with the same token is rejected.
    let join = Join::from_response(&join_token, cluster.path("c.token")).unwrap();
    let member = MemberConfig::new("c", reserved_address(), Some(join));
    let error = fail(serve(&cluster.path("c"), &[]).args(member.arguments()), 1);
    assert!(error.contains("was already used"), "{error}");
    assert!(
        !error.contains(join_token["token"].as_str().unwrap())
            && !a.log().contains(join_token["token"].as_str().unwrap())
    );

    let path = format!("{ADMIN}/join-tokens");
    let create_token = |body: &str| a.admin_send("POST", &path, &[], body);
    create_token(r#"{"lifetime": "soon"}"#).invalid("lifetime", "soon");
    create_token(r#"{"lifetime": "200h"}"#).explains(409, "refused", "must be positive and at most");
    create_token(r#"{"lifetimes": "1h"}"#).explains(400, "invalid-value", "`lifetime`");
}

#[test]
fn switches_mode_then_drains_and_removes_node() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    // Sent to a node that is not the meta leader.
    let started = send(&c, "PUT", "/mode", &json!({"mode": "Quorum"}));
    assert_eq!(started.status, 202, "{}", started.body);
    assert!(started.json()["switch"].is_u64());
    let is_quorum = |status: &Value| status["mode"] == "Quorum" && is_settled(status);
    until(&b, |status| {
        is_quorum(status) && status["survivesMinorities"] == true
    });
    until(&c, is_quorum);
    let again = send(&c, "PUT", "/mode", &json!({"mode": "Quorum"}));
    assert_eq!((again.status, again.json()), (200, json!({"switch": null})));
    send(&b, "POST", "/nodes/c/drain", &Value::Null).explains(409, "refused", "needs 3 active nodes");
    send(&b, "POST", "/promote", &json!({"node": "c"})).explains(409, "refused", "quorum mode");

    // Switch back, with a different leader.
    let back = send(&b, "PUT", "/mode", &json!({"mode": "OneLeader", "leader": "b"}));
    assert_eq!(back.status, 202, "{}", back.body);
    until(&a, |status| status["leader"] == "b" && is_settled(status));
    send(&a, "DELETE", "/nodes/b", &Value::Null).explains(409, "refused", "n2 (b) is the leader");
    let promoted = send(&a, "POST", "/promote", &json!({"node": "a"}));
    assert_eq!(promoted.status, 202, "{}", promoted.body);
    until(&a, |status| status["leader"] == "a" && is_settled(status));

    // A node can be removed only after it has drained.
    send(&a, "DELETE", "/nodes/c", &Value::Null).explains(409, "refused", "drain it first");
    for (path, state) in [
        ("drain", "Draining"),
        ("undrain", "Active"),
        ("drain", "Draining"),
    ] {
        assert_eq!(
            send(&b, "POST", &format!("/nodes/c/{path}"), &Value::Null).status,
            204
        );
        until(&a, |status| {
            node(status, "c")["state"] == state && is_settled(status)
        });
    }
    assert_eq!(send(&b, "DELETE", "/nodes/c", &Value::Null).status, 204);
    until(&a, |status| names(status) == ["a", "b"]);
}

#[test]
fn stuck_switch_can_be_aborted() {
    let cluster = TestCluster::new();
    let [mut a, b, mut c] = cluster.three();
    let to_quorum = || send(&b, "PUT", "/mode", &json!({"mode": "Quorum"}));
    c.kill();
    let started = to_quorum();
    assert_eq!(started.status, 202, "{}", started.body);
    let status = until(&b, |status| status["switch"]["phase"] == "Running");
    assert_eq!(
        (&status["switch"]["to"], &status["mode"]),
        (&json!("Quorum"), &json!("OneLeader"))
    );
    // The switch is stuck waiting for the dead node.
    send(&a, "PUT", "/mode", &json!({"mode": "OneLeader", "leader": "b"})).explains(
        409,
        "refused",
        "is in progress",
    );
    assert_eq!(
        send(&b, "PUT", "/mode", &json!({"mode": "OneLeader"})).status,
        202
    );
    // The abort does not wait for the dead node, although it is a voter of the meta group.
    let status = until(&b, |status| {
        status["switch"].is_null() && status["settled"] == status["groups"]
    });
    assert_eq!(
        (&status["mode"], &status["leader"]),
        (&json!("OneLeader"), &json!("a"))
    );

    // A new switch would get stuck too. The restarted meta leader has had no contact with c, and must reject it.
    let address = node(&status, "a")["address"].clone();
    a.kill();
    // Reuse the address: without a, no majority could commit an address change.
    let again = ["--nodes-listen", address.as_str().unwrap(), "--node-name", "a"];
    let a = Node::start_with(&cluster.path("a"), &again);
    until(&b, |status| {
        node(status, "c")["silentSeconds"].as_f64() > Some(16.0)
    });
    to_quorum().explains(409, "refused", "c is unreachable");
    assert_eq!(send(&b, "DELETE", "/nodes/c?lost=true", &Value::Null).status, 204);
    let status = until(&a, is_settled);
    assert_eq!(names(&status), ["a", "b"]);
}

#[test]
fn forced_promotion_requires_explicit_confirmation() {
    let cluster = TestCluster::new();
    let [mut a, b, c] = cluster.three();
    a.kill();
    let neither = send(&b, "POST", "/promote", &json!({"node": "b", "force": true}));
    neither.invalid("force", "neither");
    let both = json!({"node": "b", "force": true, "acceptSplitBrain": true, "oldLeaderIsGone": true});
    send(&b, "POST", "/promote", &both).invalid("force", "both");
    let without = send(
        &b,
        "POST",
        "/promote",
        &json!({"node": "b", "acceptSplitBrain": true}),
    );
    without.invalid("force", "false");
    let recovery = json!({"node": "b", "force": true, "oldLeaderIsGone": true, "unsafeRecovery": true});
    send(&c, "POST", "/promote", &recovery).invalid("node", "b");
    let unknown = send(&b, "POST", "/promote", &json!({"node": "d"})).problem(404, "unknown-node");
    assert_eq!(unknown["known"], json!(["a", "b", "c"]));
    let promotion = json!({"node": "b", "force": true, "oldLeaderIsGone": true});
    let start = std::time::Instant::now();
    loop {
        let forced = send(&c, "POST", "/promote", &promotion);
        match forced.status {
            200 => {
                until(&c, |status| status["leader"] == "b" && status["switch"].is_null());
                break;
            }
            // Nothing was stored yet, so the survivors can get a leader without force.
            409 => {
                forced.explains(409, "refused", "promote without force");
                break;
            }
            // The request was forwarded to the dead leader.
            _ => forced.problem(504, "unknown-outcome"),
        };
        assert!(start.elapsed() < std::time::Duration::from_secs(20));
    }
}

#[test]
fn unsafe_recovery_of_two_node_cluster() {
    let cluster = TestCluster::new();
    let [mut a, b] = cluster.two();
    a.kill();
    let without_recovery = json!({"node": "b", "force": true, "oldLeaderIsGone": true});
    let response = send(&b, "POST", "/promote", &without_recovery);
    // The request may have been forwarded to the dead leader.
    if response.status != 504 {
        response.explains(503, "undecided", "unsafeRecovery");
    }
    let promotion = json!({"node": "b", "force": true, "oldLeaderIsGone": true, "unsafeRecovery": true});
    let promote = || {
        let response = send(&b, "POST", "/promote", &promotion);
        // Rejected until the leader has been unreachable for long enough.
        if response.status != 200 {
            response.problem(409, "refused");
        }
        response
    };
    eventually(promote, |response| response.status == 200);
    until(&b, |status| {
        status["leader"] == "b" && status["supervised"] == true
    });
}

#[test]
fn impossible_requests_are_rejected_with_reason() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    until(&a, |status| status["supervised"] == true);
    send(&a, "PUT", "/mode", &json!({"mode": "Quorum"})).explains(
        409,
        "refused",
        "quorum mode needs 3 active nodes, but would have 1",
    );
    send(&a, "PUT", "/mode", &json!({"mode": "Quorum", "leader": "a"})).invalid("leader", "a");
    let unknown = send(&a, "POST", "/nodes/b/drain", &Value::Null).problem(404, "unknown-node");
    assert_eq!(
        (&unknown["node"], &unknown["known"]),
        (&json!("b"), &json!(["a"]))
    );
    let too_few = send(
        &a,
        "PUT",
        "/failover",
        &json!({"policy": "Automatic", "delay": "10s"}),
    );
    too_few.problem(409, "refused");
    send(
        &a,
        "PUT",
        "/failover",
        &json!({"policy": "Automatic", "delay": "soon"}),
    )
    .invalid("delay", "soon");
    send(
        &a,
        "PUT",
        "/failover",
        &json!({"policy": "Manual", "delay": "3s"}),
    )
    .invalid("delay", "3s");
    assert_eq!(
        send(&a, "PUT", "/failover", &json!({"policy": "Manual"})).status,
        204
    );
    send(&a, "PUT", "/replication-factor", &json!({"replicationFactor": 4}))
        .invalid("replicationFactor", "4");
    assert_eq!(
        send(&a, "PUT", "/replication-factor", &json!({"replicationFactor": 5})).status,
        204
    );
    until(&a, |status| status["replicationFactor"] == 5);
    send(&a, "DELETE", "/nodes/a?lost=maybe", &Value::Null).problem(400, "invalid-value");
    send(&a, "POST", "/mode", &json!({})).problem(405, "method-not-allowed");

    let standalone = tempfile::tempdir().unwrap();
    let standalone = Node::start(standalone.path());
    standalone
        .admin_get(ADMIN, &[])
        .explains(409, "no-cluster", "--nodes-listen");
    assert_eq!(
        standalone.get(ADMIN).status,
        404,
        "the client listener has no admin API"
    );
}

#[test]
fn malformed_input_gets_bounded_client_error() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let before = until(&a, |status| status["supervised"] == true);
    let long = format!("{{\"node\": \"{}\"}}", "x".repeat(100_000));
    let bodies = [
        "",
        "[]",
        "{",
        "\"x\"",
        "null",
        "{\"mode\":1}",
        "{\"node\":[]}",
        "\u{7f}",
        &long,
    ];
    let paths = [
        ("POST", "/bootstrap"),
        ("POST", "/join-tokens"),
        ("PUT", "/mode"),
        ("POST", "/promote"),
        ("PUT", "/failover"),
        ("PUT", "/replication-factor"),
    ];
    for (method, path) in paths {
        for body in bodies {
            let response = a.admin_send(method, &format!("{ADMIN}{path}"), &[], body);
            assert!(
                (400..500).contains(&response.status),
                "{method} {path} {body:.40}: {}",
                response.body
            );
            assert!(response.body.len() < 4000, "{}", response.body);
        }
    }
    let name = "n".repeat(10_000);
    for name in ["%00", "a%2Fb", "%FF", "..", "%20", name.as_str()] {
        for (method, path) in [("POST", "/drain"), ("POST", "/undrain"), ("DELETE", "")] {
            let response = a.admin_send(method, &format!("{ADMIN}/nodes/{name}{path}"), &[], "");
            assert!(
                (400..500).contains(&response.status),
                "{name:.40}: {}",
                response.body
            );
            assert!(response.body.len() < 4000, "{}", response.body);
        }
    }
    let after = status(&a);
    assert_eq!(
        (&before["mode"], &before["failover"]),
        (&after["mode"], &after["failover"])
    );
    assert_eq!(names(&after), ["a"]);
}

#[test]
fn admin_api_requires_authentication() {
    let cluster = TestCluster::new();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    std::fs::write(&file, "0123456789abcdef").unwrap();
    let a = cluster.start("a", &["--token-file", file.to_str().unwrap()]);
    assert_eq!(status(&a), json!({}));
    a.admin_get(ADMIN, &[]).problem(401, "unauthorized");
    let bearer = [("Authorization", "Bearer 0123456789abcdef")];
    let path = format!("{ADMIN}/join-tokens");
    assert_eq!(a.admin_send("POST", &path, &[], "{}").status, 401);
    eventually(
        || a.admin_send("POST", &path, &bearer, "{}").status,
        |status| *status == 201,
    );
    // The command line needs the token too.
    refused(&a, &["status"], 5);
    text(&a, &["status", "--token-file", file.to_str().unwrap()]);
    // The audit log records the request but not the join token.
    a.wait_for_log("make join token");
    assert!(!a.log().contains("pliant-join-v1"));
    assert_eq!(
        a.admin_get("/metrics", &[]).status,
        200,
        "metrics stay open on loopback"
    );
}

#[test]
fn exports_cluster_metrics() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    let metric = |node: &Node, name: &str| node.metric(&format!("pliantdb_cluster_{name}"));
    // After a stall another node may lead the meta group for a moment, until it transfers the leadership back.
    until(&a, |_| {
        [&a, &b, &c].map(|node| metric(node, "is_meta_leader")) == [1.0, 0.0, 0.0]
    });
    assert_eq!((metric(&b, "nodes"), metric(&b, "switching")), (3.0, 0.0));
    assert!(metric(&a, "leaderships_total") >= 1.0);
    let days = metric(&b, "certificate_expires_seconds") / 86_400.0;
    assert!((89.0..=90.0).contains(&days), "{days}");
    assert_eq!(
        (metric(&a, "entries_lost_total"), metric(&c, "halts_total")),
        (0.0, 0.0)
    );
    for name in [
        "log_syncs_total",
        "log_written_bytes_total",
        "envelopes_sent_total",
        "sent_bytes_total",
    ] {
        assert!(metric(&b, name) > 0.0, "{name}");
    }
    // Store and disk metrics are exported as on a standalone node.
    assert_eq!(a.metric("pliantdb_store_writable"), 1.0);
    for name in [
        "store_wal_syncs_total",
        "store_memtables_bytes",
        "disk_free_bytes",
        "uptime_seconds",
    ] {
        assert!(a.metric(&format!("pliantdb_{name}")) > 0.0, "{name}");
    }
    assert!(metric(&a, r#"replica_lag_entries{node="b",database="default"}"#) < 10.0);
    for node in ["a", "b", "c"] {
        let series = format!("node_last_contact_seconds{{node=\"{node}\"}}");
        assert!(metric(&a, &series) < 3.0, "{series}");
    }
    assert!(!b.metrics().contains("cluster_node_last_contact"));
}
