//! `kubectl drain` fails no request.

use e2e::{Bed, Database, Load, Namespace, StrictWriter};
use serde_json::json;

use super::cutting::spread;

/// The name of the database. Only its pods are evicted, because other tests' databases wait on the same Kubernetes nodes.
const NAME: &str = "drained";

/// A drained Kubernetes node, which is uncordoned on drop.
struct Drained(String);

impl Drained {
    fn new(machine: &str) -> Self {
        let drained = Self(machine.to_owned());
        let selector = format!("--pod-selector=app.kubernetes.io/instance={NAME}");
        Bed::kubectl(&["drain", machine, &selector, "--timeout=2m"]).ok();
        drained
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        Bed::kubectl(&["uncordon", &self.0]);
    }
}

#[test]
fn draining_every_machine_fails_no_request_in_either_mode() {
    let _alone = Bed::alone();
    let namespace = Namespace::new("drain");
    let database = Database::create(
        &namespace,
        NAME,
        &json!({"nodes": 3, "podTemplate": spread(NAME)}),
    );
    let load = Load::on(&database);
    drain_every_machine(&database, "OneLeader");
    assert!(
        !namespace.events("PromotingNode").is_empty(),
        "the operator starts the transfer during the preStop sleep"
    );
    assert_eq!(database.status()["mode"]["forced"], 0);
    drain_every_machine(&database, "Quorum");
    let came = load.end();
    println!("six drains: {came:?}");
    came.without_a_stop();
}

fn drain_every_machine(database: &Database<'_>, mode: &str) {
    let namespace = database.namespace;
    database.change(&json!({"mode": mode}));
    namespace.await_condition(NAME, "ModeReached", "True", "AsWanted");
    database.await_ready();
    let writer = StrictWriter::start(database);
    for pod in namespace.names("pods") {
        let machine = namespace.get("pod", &pod)["spec"]["nodeName"].clone();
        let drained = Drained::new(machine.as_str().expect("a Kubernetes node"));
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
