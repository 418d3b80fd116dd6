//! Sidecars, init containers and volumes of `spec.podTemplate`.

use e2e::{Database, Namespace, TESTBED_LOCK};
use serde_json::json;

const BUSYBOX: &str = "pliantdb.invalid/busybox:1";

#[test]
fn sidecar_shares_a_volume_and_a_failed_mount_is_reported() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("sidecar");
    let shared = json!({"name": "shared", "mountPath": "/shared"});
    let template = json!({
        "volumes": [{"name": "shared", "emptyDir": {}}, {"name": "seed", "configMap": {"name": "seed"}}],
        "volumeMounts": [shared],
        "initContainers": [{
            "name": "copy", "image": BUSYBOX, "command": ["cp", "/seed/greeting", "/shared/greeting"],
            "volumeMounts": [shared, {"name": "seed", "mountPath": "/seed"}]
        }],
        "sidecars": [{
            "name": "reader", "image": BUSYBOX, "volumeMounts": [shared],
            "command": ["sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait"]
        }],
        "securityContext": {"runAsUser": 1000, "fsGroup": 2000}
    });
    let spec =
        json!({"podTemplate": template, "serviceAccount": {"annotations": {"example.test/role": "backups"}}});
    namespace.apply(&Database::manifest("db", &spec)).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(message.contains("configmap \"seed\" not found"), "{message}");

    namespace
        .kubectl(&["create", "configmap", "seed", "--from-literal=greeting=hello"])
        .ok();
    let database = Database {
        namespace: &namespace,
        name: "db",
    };
    database.await_ready();
    database.put("one", &json!(1));
    let in_sidecar = |script| {
        namespace
            .kubectl(&["exec", "db-0", "-c", "reader", "--", "sh", "-c", script])
            .ok()
    };
    assert_eq!(in_sidecar("cat /shared/greeting"), "hello");
    assert_eq!(in_sidecar("id -u").trim(), "1000");
    let in_node = std::fs::read_to_string(database.path("db-0", "/shared/greeting"));
    assert_eq!(in_node.expect("the node mounts the volume"), "hello");
    let account = namespace.get("serviceaccount", "db");
    assert_eq!(account["metadata"]["annotations"]["example.test/role"], "backups");

    database.change(&json!({"podTemplate": {"sidecars": [{"name": "reader", "imag": BUSYBOX}]}}));
    let message = namespace.await_condition("db", "Degraded", "True", "InvalidSpec");
    assert!(
        message.contains("spec.podTemplate.sidecars[0]: unknown field \"imag\""),
        "{message}"
    );
}
