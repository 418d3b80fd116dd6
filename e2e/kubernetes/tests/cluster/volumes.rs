//! Volumes grow if their StorageClass allows it, and never shrink.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

fn size(size: &str) -> Value {
    json!({"spec": {"storage": {"size": size}}})
}

#[test]
fn a_volume_grows_without_a_restart() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("growing");
    // With the Delete policy the StatefulSet owns the PVC, which must survive the StatefulSet's recreation.
    let storage =
        json!({"storage": {"size": "256Mi", "storageClassName": "expandable", "retention": "Delete"}});
    let database = Database::create(&namespace, "db", &storage);
    let document = json!({"kept": true});
    database.put("one", &document);
    let before = database.pod_uid();
    namespace.patch("db", &size("512Mi")).ok();
    wait_for(
        "a larger volume",
        Duration::from_secs(90),
        || namespace.get("pvc", "data-db-0")["status"]["capacity"]["storage"].clone(),
        |capacity| *capacity == "512Mi",
    );
    database.await_ready();
    let set = namespace.get("statefulset", "db");
    let template_size = &set["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"];
    assert_eq!(*template_size, "512Mi", "later nodes get the new size");
    assert_eq!(database.pod_uid(), before, "the node was not restarted");
    database.await_document("one", &document);

    let refused = namespace.patch("db", &size("256Mi")).refused();
    assert!(
        refused.contains("spec.storage.size cannot be smaller than the current volume size"),
        "{refused}"
    );
}

#[test]
fn manually_restored_volume_is_used_and_grows() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("restored");
    let pvc = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-db-0"},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": "expandable",
            "resources": {"requests": {"storage": "256Mi"}}
        }
    });
    namespace.apply(&pvc).ok();
    let storage = json!({"storage": {"size": "256Mi", "storageClassName": "expandable"}});
    Database::create(&namespace, "db", &storage);
    assert_eq!(namespace.names("pvc"), ["data-db-0"]);
    namespace.patch("db", &size("300Mi")).ok();
    wait_for(
        "a larger volume",
        Duration::from_secs(90),
        || namespace.get("pvc", "data-db-0")["status"]["capacity"]["storage"].clone(),
        |capacity| *capacity == "300Mi",
    );
}

#[test]
fn unsupported_expansion_is_reported_and_can_be_reverted() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("not-growing");
    let database = Database::create(&namespace, "db", &json!({}));
    let before = database.pod_uid();
    namespace.patch("db", &size("1Gi")).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "ResizeRefused");
    assert!(
        message.contains("cannot expand the PVC data-db-0 to 1Gi"),
        "{message}"
    );
    assert!(message.contains("revert spec.storage.size"), "{message}");
    // Other changes still reach the node.
    database.change(&json!({"resources": {"limits": {"memory": "300Mi"}}}));
    wait_for(
        "the new limit",
        Duration::from_secs(90),
        || namespace.get("pod", "db-0")["spec"]["containers"][0]["resources"]["limits"]["memory"].clone(),
        |limit| *limit == "300Mi",
    );
    namespace.patch("db", &size("256Mi")).ok();
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    database.await_ready();
    assert_ne!(database.pod_uid(), before);
}

#[test]
fn storage_class_is_immutable() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("class");
    namespace.apply(&Database::manifest("db", &json!({}))).ok();
    let change = json!({"spec": {"storage": {"storageClassName": "expandable"}}});
    let refused = namespace.patch("db", &change).refused();
    assert!(
        refused.contains("storageClassName cannot be changed"),
        "{refused}"
    );
}

#[test]
fn mistyped_size_is_reported_and_can_be_reverted() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("mistyped");
    let storage = json!({"storage": {"size": "256Mi", "storageClassName": "expandable"}});
    let database = Database::create(&namespace, "db", &storage);
    let before = database.pod_uid();
    let pvc = || namespace.get("pvc", "data-db-0");
    let await_size = |pointer: &str, size: &str| {
        let read = || pvc().pointer(pointer).cloned().unwrap_or_default();
        wait_for(pointer, Duration::from_secs(90), read, |found| *found == size);
    };
    let request = "/spec/resources/requests/storage";
    // The testbed resizes only volumes with this annotation.
    let provisioned_by = "pv.kubernetes.io/provisioned-by";
    let volume = pvc()["spec"]["volumeName"].as_str().expect("a volume").to_owned();
    namespace
        .kubectl(&["annotate", "pv", &volume, &format!("{provisioned_by}-")])
        .ok();

    namespace.patch("db", &size("100Ti")).ok();
    await_size(request, "100Ti");
    let error = json!({"type": "ControllerResizeError", "status": "True", "message": "the maximum is 16Ti"});
    let status = json!({"status": {"conditions": [error]}}).to_string();
    namespace
        .kubectl(&[
            "patch",
            "pvc",
            "data-db-0",
            "--subresource=status",
            "--type=merge",
            "-p",
            &status,
        ])
        .ok();
    let message = namespace.await_condition("db", "Degraded", "True", "ResizeFailed");
    assert!(message.contains("the maximum is 16Ti"), "{message}");

    namespace.patch("db", &size("256Mi")).ok();
    // Kubernetes lowers a request only to more than the capacity.
    await_size(request, "257Mi");
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    database.await_ready();
    let template = &namespace.get("statefulset", "db")["spec"]["volumeClaimTemplates"][0];
    assert_eq!(template.pointer(request), Some(&json!("256Mi")));
    assert_eq!(database.pod_uid(), before);
    let annotation = format!("{provisioned_by}=testbed.pliantdb.dev/local");
    namespace.kubectl(&["annotate", "pv", &volume, &annotation]).ok();
    await_size("/status/capacity/storage", "257Mi");
}

#[test]
fn node_group_has_its_own_size_and_keeps_its_class() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("group-storage");
    let groups = |storage: Value| json!({"nodeGroups": [{"name": "big", "nodes": 1, "storage": storage}]});
    let own = json!({"size": "300Mi", "storageClassName": "expandable"});
    namespace.apply(&Database::manifest("db", &groups(own))).ok();
    let pvc = wait_for(
        "an annotated PVC",
        Duration::from_secs(60),
        || namespace.get("pvc", "data-db-big-0"),
        |pvc| pvc["metadata"]["annotations"]["argocd.argoproj.io/sync-options"] == "Prune=false,Delete=false",
    );
    assert_eq!(pvc["spec"]["resources"]["requests"]["storage"], "300Mi");
    assert_eq!(pvc["spec"]["storageClassName"], "expandable");
    let refused = namespace
        .patch("db", &json!({"spec": groups(json!({"size": "300Mi"}))}))
        .refused();
    assert!(
        refused.contains("storageClassName of a node group cannot be changed"),
        "{refused}"
    );
}
