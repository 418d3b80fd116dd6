//! Pods spread over Kubernetes nodes that have no zone labels.

use std::collections::BTreeSet;
use std::time::Duration;

use e2e::{Database, Namespace, Testbed, wait_for};
use serde_json::{Value, json};

const ZONE: &str = "topology.kubernetes.io/zone";

/// The Kubernetes nodes as they were before their zone labels were removed. The labels are restored on drop.
struct WithoutZones(Vec<Value>);

impl WithoutZones {
    fn new() -> Self {
        let nodes = Testbed::kubectl(&["get", "nodes", "-o", "json"]).json();
        let removed = Self(nodes["items"].as_array().expect("Kubernetes nodes").clone());
        Testbed::kubectl(&["label", "nodes", "--all", &format!("{ZONE}-")]).ok();
        removed
    }
}

impl Drop for WithoutZones {
    fn drop(&mut self) {
        for metadata in self.0.iter().map(|node| &node["metadata"]) {
            if let (Some(name), Some(zone)) = (metadata["name"].as_str(), metadata["labels"][ZONE].as_str()) {
                Testbed::kubectl(&["label", "--overwrite", "node", name, &format!("{ZONE}={zone}")]);
            }
        }
    }
}

/// A pod that requests half of a Kubernetes node's memory.
fn ballast(node: &Value) -> Value {
    let memory = node["status"]["capacity"]["memory"].as_str().expect("a capacity");
    let (amount, unit) = memory.split_at(memory.trim_end_matches(char::is_alphabetic).len());
    let half = format!("{}{unit}", amount.parse::<u64>().expect("a whole number") / 2);
    let name = &node["metadata"]["name"];
    let container = json!({
        "name": "pause", "image": "pliantdb.invalid/pause:1", "resources": {"requests": {"memory": half}},
        "securityContext": {
            "runAsNonRoot": true, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}
        }
    });
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"nodeName": name, "terminationGracePeriodSeconds": 1, "containers": [container]}
    })
}

#[test]
fn pods_spread_over_nodes_without_zone_labels() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("spreading");
    let nodes = WithoutZones::new();
    // By free resources alone, every pod would now go to the first Kubernetes node.
    for node in &nodes.0[1..] {
        // A pod is refused until the namespace has its default ServiceAccount.
        let create = || namespace.apply(&ballast(node));
        wait_for("a ballast pod", Duration::from_secs(30), create, |output| {
            output.success
        });
    }
    namespace
        .apply(&Database::manifest("db", &json!({"nodes": 3})))
        .ok();
    let node_of = |pod| {
        namespace.get("pod", pod)["spec"]["nodeName"]
            .as_str()
            .map(String::from)
    };
    let scheduled_on = wait_for(
        "three scheduled pods",
        Duration::from_secs(90),
        || ["db-0", "db-1", "db-2"].map(node_of),
        |scheduled_on| scheduled_on.iter().all(Option::is_some),
    );
    assert_eq!(BTreeSet::from_iter(&scheduled_on).len(), 3, "{scheduled_on:?}");
}
