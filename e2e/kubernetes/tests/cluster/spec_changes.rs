//! Changes to a PliantCluster's spec take effect as documented.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::json;

#[test]
fn new_resources_restart_the_node_and_keep_its_documents() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("resources");
    let database = Database::create(&namespace, "db", &json!({}));
    let document = json!({"kept": true});
    database.put("one", &document);
    let before = database.pod_uid();
    database.change(&json!({"resources": {"limits": {"memory": "320Mi"}}}));
    database.await_ready();
    assert_ne!(database.pod_uid(), before, "the node restarted");
    let pod = namespace.get("pod", "db-0");
    assert_eq!(
        pod["spec"]["containers"][0]["resources"]["limits"]["memory"],
        "320Mi"
    );
    database.await_document("one", &document);
}

#[test]
fn bad_image_is_reported_and_can_be_corrected() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("image");
    let database = Database::create(&namespace, "db", &json!({}));
    let document = json!({"kept": true});
    database.put("one", &document);
    database.change(&json!({"image": "pliantdb.invalid/no-such-image:1"}));
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(
        message.contains("db-0 cannot pull the image pliantdb.invalid/no-such-image:1"),
        "{message}"
    );
    assert_eq!(namespace.condition("db", "Ready").0, "False");
    database.change(&json!({"image": null}));
    database.await_ready();
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    database.await_document("one", &document);
}

#[test]
fn pod_template_changes_reach_the_pod() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("pod-template");
    let database = Database::create(&namespace, "db", &json!({}));
    let before = database.pod_uid();
    let additions = json!({
        "labels": {"team": "shop"},
        "annotations": {"note": "kept"},
        "env": [{"name": "PLIANT_LOG_LEVEL", "value": "debug"}],
        "terminationGracePeriodSeconds": 12
    });
    database.change(&json!({"podTemplate": &additions}));
    database.await_ready();
    assert_ne!(database.pod_uid(), before);
    let pod = namespace.get("pod", "db-0");
    assert_eq!(pod["metadata"]["labels"]["team"], "shop");
    assert_eq!(pod["metadata"]["annotations"]["note"], "kept");
    let variables = pod["spec"]["containers"][0]["env"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    assert!(variables.contains(&additions["env"][0]), "{variables:?}");
    assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], 12);
    let volumes = pod["spec"]["volumes"].as_array().cloned().unwrap_or_default();
    let config = volumes
        .iter()
        .find_map(|volume| volume["configMap"]["name"].as_str())
        .expect("a ConfigMap");
    wait_for(
        "the unused ConfigMap to be deleted",
        Duration::from_secs(30),
        || namespace.names("configmaps"),
        |names| {
            names
                .iter()
                .filter(|name| name.starts_with("db-config-"))
                .eq([config])
        },
    );
    let config = namespace.get("configmap", config)["data"]["config.yaml"].to_string();
    assert!(config.contains("shutdownTimeout: 4s"), "{config}");
}

#[test]
fn paused_cluster_is_not_updated() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("paused");
    let database = Database::create(&namespace, "db", &json!({}));
    let before = database.pod_uid();
    database.change(&json!({"paused": true, "resources": {"limits": {"memory": "300Mi"}}}));
    namespace.await_condition("db", "Progressing", "False", "Paused");
    assert_eq!(database.pod_uid(), before);
    let set = namespace.get("statefulset", "db");
    assert_eq!(
        set["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"],
        "256Mi"
    );
    database.change(&json!({"paused": false}));
    wait_for(
        "the pod to be recreated",
        Duration::from_secs(90),
        || database.pod_uid(),
        |uid| *uid != before && !uid.is_empty(),
    );
    database.await_ready();
}
