//! `kubectl drain` fails no request.

use e2e::{Database, Load, Namespace, StrictWriter, Testbed};
use serde_json::json;

use super::network_partition::spread;

/// The name of the database. Only its pods are evicted, because other tests' databases wait on the same Kubernetes nodes.
const NAME: &str = "drained";

/// A drained Kubernetes node, which is uncordoned on drop.
struct Drained(String);

impl Drained {
    fn new(kubernetes_node: &str) -> Self {
        let drained = Self(kubernetes_node.to_owned());
        let selector = format!("--pod-selector=app.kubernetes.io/instance={NAME}");
        Testbed::kubectl(&["drain", kubernetes_node, &selector, "--timeout=2m"]).ok();
        drained
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        Testbed::kubectl(&["uncordon", &self.0]);
    }
}

#[test]
fn draining_every_node_fails_no_request_in_either_mode() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("drain");
    let database = Database::create(
        &namespace,
        NAME,
        &json!({"nodes": 3, "podTemplate": spread(NAME)}),
    );
    let load = Load::on(&database);
    drain_every_node(&database, "OneLeader");
    assert!(
        !namespace.events("PromotingNode").is_empty(),
        "the operator starts the transfer during the preStop sleep"
    );
    assert_eq!(database.status()["mode"]["forced"], 0);
    drain_every_node(&database, "Quorum");
    let summary = load.end();
    println!("six drains: {summary:?}");
    summary.assert_no_outage();
}

fn drain_every_node(database: &Database<'_>, mode: &str) {
    let namespace = database.namespace;
    database.change(&json!({"mode": mode}));
    namespace.await_condition(NAME, "ModeReached", "True", "AsWanted");
    database.await_ready();
    let writer = StrictWriter::start(database);
    for pod in namespace.names("pods") {
        let kubernetes_node = namespace.get("pod", &pod)["spec"]["nodeName"].clone();
        let drained = Drained::new(kubernetes_node.as_str().expect("a Kubernetes node"));
        // The pod's volume is local, so it stays down until the uncordon.
        database.put(&pod, &json!(mode));
        drop(drained);
        database.await_ready();
        namespace.await_condition(NAME, "Degraded", "False", "AsExpected");
        if mode == "OneLeader" {
            assert_ne!(database.status()["leader"], pod, "leadership does not move back");
        }
    }
    let requests = writer.finish();
    println!("{mode}: three drains, {requests} requests without retries");
}
