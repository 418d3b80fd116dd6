//! A Kubernetes node is partitioned from the others.

use std::time::{Duration, Instant};

use e2e::{Database, Load, Namespace, NodePartition, OutOfService, TESTBED_LOCK, Testbed, wait_for};
use serde_json::{Value, json};

/// Kubernetes detects the partition after 12 to 20 s.
const PARTITION_DURATION: Duration = Duration::from_secs(25);

/// The Kubernetes node that a pod runs on.
fn kubernetes_node(namespace: &Namespace, pod: &str) -> String {
    namespace.get("pod", pod)["spec"]["nodeName"]
        .as_str()
        .expect("a Kubernetes node")
        .to_string()
}

/// Whether the operator runs on a different Kubernetes node than `pod`. It must stay reachable to update the status.
fn is_away_from_operator(namespace: &Namespace, pod: &str) -> bool {
    let operator = ["-n", Testbed::OPERATOR_NAMESPACE, "get", "pods", "-o"];
    let operator_nodes =
        Testbed::kubectl(&[&operator[..], &["jsonpath={.items[*].spec.nodeName}"]].concat()).ok();
    !operator_nodes.contains(&kubernetes_node(namespace, pod))
}

/// Requires each database node to run on its own Kubernetes node. By default, that is only a preference.
pub(super) fn spread(name: &str) -> Value {
    json!({"topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app.kubernetes.io/instance": name}}
    }]})
}

fn promote(database: &Database<'_>, node: &str) {
    let promotion = json!({"request": format!("to-{node}"), "node": node});
    database
        .namespace
        .patch(database.name, &json!({"spec": {"promotion": promotion}}))
        .ok();
    await_leader(database, |leader| *leader == node);
    database.await_ready();
    // Let the replicas catch up with the new leader.
    std::thread::sleep(Duration::from_secs(2));
}

fn await_leader(database: &Database<'_>, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_for(
        "another leader",
        Duration::from_secs(60),
        || database.status()["leader"].clone(),
        |leader| leader.is_string() && is_wanted(leader),
    )
}

fn await_write(database: &Database<'_>) {
    // The Service may still route to the old leader's pod for a while.
    wait_for(
        "a write",
        Duration::from_secs(60),
        || database.curl(&["-X", "PUT", "--json", "{}"], "default/things/after"),
        |response| response.success,
    );
}

#[test]
fn partition_spares_the_quorum_and_triggers_automatic_failover() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("cutting");
    let failover = json!({"policy": "Automatic", "delay": "5s"});
    let automatic = json!({"nodes": 3, "failover": failover, "podTemplate": spread("led")});
    // Both start at the same time.
    namespace.apply(&Database::manifest("led", &automatic)).ok();
    let quorum = json!({"nodes": 3, "mode": "Quorum", "podTemplate": spread("quorum")});
    let quorum = Database::create(&namespace, "quorum", &quorum);
    namespace.await_condition("quorum", "ModeReached", "True", "AsWanted");
    let one_leader = Database::create(&namespace, "led", &automatic);
    let document = json!({"name": "Ada"});
    one_leader.put("ada", &document);
    drop(shared);

    let _exclusive = Testbed::exclusive();
    // Partition the Kubernetes node of the quorum's leader, after moving the other cluster's leader there.
    let leader = quorum.leader().expect("a leader");
    let isolated = kubernetes_node(&namespace, &leader);
    if !is_away_from_operator(&namespace, &leader) {
        Testbed::move_operator_from(&isolated);
    }
    let old = ["led-0", "led-1", "led-2"]
        .into_iter()
        .find(|pod| kubernetes_node(&namespace, pod) == isolated)
        .expect("a pod on each Kubernetes node");
    promote(&one_leader, old);
    // A node forwards a write to the node that executed its previous one, and could not learn the outcome across the
    // partition. Make it execute one itself first.
    let put = ["-X", "PUT", "--json", "1"];
    one_leader.curl_at(old, &put, "default/things/before").ok();
    let load = Load::on(&quorum);
    std::thread::sleep(Duration::from_secs(2));

    let (address, token) = (one_leader.pod_ip(old), one_leader.token());
    let (partition, began) = (NodePartition::new(&isolated), Instant::now());
    let leader = await_leader(&one_leader, |leader| *leader != old);
    std::thread::scope(|scope| {
        // The old leader is fenced: it rejects even clients on its side, and reports that nothing was applied.
        for arguments in [&[][..], &put] {
            let mut curl = Database::curl_command(&address, &token, arguments, "default/things/fenced");
            let partition = &partition;
            scope.spawn(move || {
                let response = partition.run_inside(curl.args(["--max-time", "40"]));
                assert!(response.failed_with(503), "{response:?}");
                assert!(response.stdout.contains("problems/unavailable"), "{response:?}");
            });
        }
        one_leader.await_document("ada", &document);
        await_write(&one_leader);
    });
    std::thread::sleep(PARTITION_DURATION.saturating_sub(began.elapsed()));
    drop(partition);
    one_leader.await_ready();
    assert_eq!(
        one_leader.status()["leader"],
        leader,
        "leadership must not move back"
    );
    let fenced = one_leader.curl_at(leader.as_str().expect("a name"), &[], "default/things/fenced");
    assert!(fenced.failed_with(404), "{fenced:?}");
    quorum.await_ready();
    quorum.await_members(3, Duration::from_secs(60));
    let summary = load.end();
    println!("the quorum's leader was partitioned for 25 s: {summary:?}");
    summary.assert_no_outage();
}

#[test]
fn force_deleted_leader_is_not_replaced_until_its_node_is_out_of_service() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("fencing");
    let database = Database::create(
        &namespace,
        "db",
        &json!({"nodes": 3, "podTemplate": spread("db")}),
    );
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    drop(shared);

    let _exclusive = Testbed::exclusive();
    let pods = ["db-0", "db-1", "db-2"];
    let old = pods
        .into_iter()
        .find(|pod| is_away_from_operator(&namespace, pod))
        .expect("a pod away from the operator");
    promote(&database, old);
    let isolated = kubernetes_node(&namespace, old);
    let partition = NodePartition::new(&isolated);
    // The process keeps running, but Kubernetes no longer tracks it.
    namespace
        .kubectl(&["delete", "pod", old, "--force", "--grace-period=0"])
        .ok();
    let next = pods.into_iter().find(|pod| *pod != old).expect("another node");
    let promotion = json!({"request": "r2", "node": next, "force": "OldLeaderIsGone"});
    database.change(&json!({"promotion": promotion}));
    let promotion = || database.status()["promotion"].clone();
    let is_current = |promotion: &Value| promotion["request"] == "r2";
    let pending = wait_for(
        "the promotion's status",
        Duration::from_secs(30),
        promotion,
        is_current,
    );
    assert_eq!(pending["phase"], "Waiting", "{pending}");
    let message = pending["message"].as_str().expect("a message");
    assert!(
        message.contains(&format!("{old} may still be running")),
        "{message}"
    );
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(
        database.status()["leader"],
        old,
        "no node may replace the leader yet"
    );

    let out_of_service = OutOfService::new(&isolated);
    wait_for("the promotion", Duration::from_secs(60), promotion, |promotion| {
        promotion["phase"] == "Done"
    });
    assert_eq!(database.status()["leader"], next);
    database.await_document("ada", &document);
    await_write(&database);
    drop((out_of_service, partition));
    database.await_ready();
    database.await_members(3, Duration::from_secs(120));
}
