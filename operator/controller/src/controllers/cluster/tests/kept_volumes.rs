//! A cluster that is created over the PVCs of an earlier one, and a master key that differs from theirs.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;
use crate::controllers::cluster::observe::master_key::DIGEST_ANNOTATION;

const BUDGET: &str = "/apis/policy/v1/namespaces/store/poddisruptionbudgets/shop";

fn put_pvc(api: &Api, annotations: &Value) {
    let metadata = json!({"name": "data-shop-0", "namespace": "store", "labels": names::labels("shop"), "annotations": annotations});
    let size = json!({"storage": "1Gi"});
    let pvc = json!({"metadata": metadata, "spec": {"resources": {"requests": size}}, "status": {"phase": "Bound", "capacity": size}});
    put(api, &format!("{CORE}/persistentvolumeclaims/data-shop-0"), pvc);
}

fn put_serving_pod(api: &Api, started_at: &str) {
    let state = json!({"running": {"startedAt": started_at}});
    let container =
        json!({"name": "node", "image": "", "imageID": "", "ready": true, "restartCount": 0, "state": state});
    let running = json!({
        "metadata": {"name": "shop-0", "namespace": "store", "labels": names::labels("shop")},
        "status": {"conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [container]}
    });
    put(api, &format!("{CORE}/pods/shop-0"), running);
}

#[tokio::test]
async fn start_empty_manifest_uses_volumes_that_have_data() {
    let member = json!({names::MEMBER_ANNOTATION: "true"});
    for (mut backup, annotations, is_used) in [
        (json!({"ifMissing": "StartEmpty"}), &member, true),
        (json!({"ifMissing": "StartEmpty"}), &json!({}), false),
        (json!({"ifMissing": "StartEmpty", "id": "b1"}), &member, false),
        (json!({}), &member, false),
    ] {
        let api = api(&cluster(false));
        backup["source"] = json!({"url": "s3://b"});
        set_spec(&api, "bootstrap", json!({"backup": backup}));
        put_pvc(&api, annotations);
        for _ in 0..2 {
            run_reconcile(&samples::context(&api), &cluster(false)).await;
        }
        assert_eq!(
            get(&api, &format!("{SETS}/shop")).is_object(),
            is_used,
            "{backup}"
        );
        let phase = get(&api, &format!("{CLUSTERS}/shop"))["status"]["restore"]["phase"].take();
        assert_eq!(phase == "Skipped", is_used, "{backup}");
        assert_eq!(
            condition(&api, "Degraded").0 == "RestoreFailed",
            !is_used,
            "{backup}"
        );
        assert!(!api.objects().by_path.keys().any(|path| path.contains("/jobs/")));
    }
}

#[tokio::test]
async fn changed_master_key_degrades_the_cluster_and_stops_no_node() {
    let (api, key) = (api(&cluster(true)), "a1".repeat(32));
    let context = samples::context(&api);
    let (set, pod) = (format!("{SETS}/shop"), format!("{CORE}/pods/shop-0"));
    let reconcile_with = async |data: Value| {
        put(
            &api,
            &format!("{CORE}/secrets/key"),
            json!({"metadata": {"name": "key", "creationTimestamp": "2020-01-01T00:00:00Z"}, "data": data}),
        );
        run_reconcile(&context, &cluster(true)).await;
        condition(&api, "Degraded")
    };
    let secret = |key: &str| json!({"key": STANDARD.encode(key)});
    set_spec(&api, "encryption", json!({"secretName": "key"}));
    reconcile_with(secret(&key)).await;
    put_pvc(&api, &json!({}));
    put_serving_pod(&api, "2020-01-02T00:00:00Z");
    reconcile_with(secret(&key)).await;
    let same = format!("{}\n", key.to_uppercase());
    assert_eq!(reconcile_with(secret(&same)).await.0, "AsExpected");

    // The pod is outdated, and the spec asks for a new image, more nodes and then hibernation.
    edit(&api, &set, |set| {
        set["status"] = json!({"replicas": 1, "observedGeneration": set["metadata"]["generation"], "updateRevision": "new"});
    });
    let before = get(&api, &set)["spec"].take();
    set_spec(&api, "version", json!("9"));
    set_spec(&api, "nodes", json!(2));
    for (data, is_hibernated) in [(secret(&"b2".repeat(32)), false), (json!({}), true)] {
        set_spec(&api, "hibernated", json!(is_hibernated));
        let (reason, message) = reconcile_with(data).await;
        assert!(
            reason == "MasterKeyChanged" && message.contains("data-shop-0"),
            "{message}"
        );
        assert_eq!(condition(&api, "Progressing").0, "Blocked");
        assert!(get(&api, &pod).is_object() && get(&api, &set)["spec"] == before);
        assert_eq!(get(&api, BUDGET)["spec"]["maxUnavailable"], 0);
    }

    set_spec(&api, "hibernated", json!(false));
    assert_eq!(reconcile_with(secret(&key)).await.0, "AsExpected");
    assert_eq!(get(&api, &set)["spec"]["replicas"], 2);
}

#[tokio::test]
async fn digest_is_recorded_only_for_a_node_that_started_after_the_secret_was_written() {
    let api = api(&cluster(true));
    let context = samples::context(&api);
    let writes = json!([{"manager": "kubectl", "time": "2020-01-03T00:00:00Z"}]);
    let metadata =
        json!({"name": "key", "creationTimestamp": "2020-01-01T00:00:00Z", "managedFields": writes});
    let secret = json!({"metadata": metadata, "data": {"key": STANDARD.encode("a1".repeat(32))}});
    put(&api, &format!("{CORE}/secrets/key"), secret);
    set_spec(&api, "encryption", json!({"secretName": "key"}));
    run_reconcile(&context, &cluster(true)).await;
    put_pvc(&api, &json!({}));
    for (started_at, is_recorded) in [("2020-01-02T00:00:00Z", false), ("2020-01-04T00:00:00Z", true)] {
        put_serving_pod(&api, started_at);
        run_reconcile(&context, &cluster(true)).await;
        let pvc = get(&api, &format!("{CORE}/persistentvolumeclaims/data-shop-0"));
        assert_eq!(
            pvc["metadata"]["annotations"][DIGEST_ANNOTATION].is_string(),
            is_recorded
        );
    }
}

#[tokio::test]
async fn previous_key_is_needed_until_the_node_has_restarted_with_the_new_one() {
    let api = api(&cluster(true));
    let (context, pod) = (samples::context(&api), format!("{CORE}/pods/shop-0"));
    for (name, key) in [
        ("old", "a1".repeat(32)),
        ("new", "b2".repeat(32)),
        ("short", "c3".into()),
    ] {
        let metadata = json!({"name": name, "creationTimestamp": "2020-01-01T00:00:00Z"});
        let secret = json!({"metadata": metadata, "data": {"key": STANDARD.encode(key)}});
        put(&api, &format!("{CORE}/secrets/{name}"), secret);
    }
    let restart = || {
        put_serving_pod(&api, "2020-01-02T00:00:00Z");
        let spec = get(&api, &format!("{SETS}/shop"))["spec"]["template"]["spec"].take();
        edit(&api, &pod, |pod| pod["spec"] = spec.clone());
    };
    let is_refused = async |current: &str, previous: &[&str]| {
        let previous = Vec::from_iter(previous.iter().map(|name| json!({ "secretName": name })));
        set_spec(
            &api,
            "encryption",
            json!({"secretName": current, "previousKeys": previous}),
        );
        run_reconcile(&context, &cluster(true)).await;
        condition(&api, "Degraded").0 == "MasterKeyChanged"
    };
    assert!(!is_refused("old", &[]).await);
    put_pvc(&api, &json!({}));
    restart();
    assert!(!is_refused("old", &[]).await);
    assert!(is_refused("short", &["old"]).await && is_refused("new", &["old", "missing"]).await);
    assert!(!is_refused("new", &["old"]).await && is_refused("new", &[]).await);
    restart();
    assert!(
        is_refused("old", &[]).await,
        "the node may have rotated its volume"
    );
    assert!(!is_refused("new", &["old"]).await && !is_refused("new", &[]).await);
    assert!(is_refused("old", &[]).await);
}
