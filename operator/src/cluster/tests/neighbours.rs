//! Other programs and other clusters in the namespace, with names like those that a cluster needs.

use super::*;

/// A founded cluster with one node in each of these groups.
fn with_groups(groups: &[&str]) -> PliantCluster {
    let mut cluster = cluster(true);
    let groups = groups.iter().map(|name| json!({"name": name, "nodes": 1}));
    cluster.spec.node_groups = serde_json::from_value(groups.collect()).expect("groups");
    cluster
}

fn put_claim(api: &Api, name: &str, labels: &Value) {
    let claim = json!({"metadata": {"name": name, "labels": labels}, "status": {"phase": "Bound"}});
    put(api, &format!("{CORE}/persistentvolumeclaims/{name}"), claim);
}

fn has(api: &Api, path: &str) -> bool {
    api.objects().by_path.contains_key(path)
}

#[track_caller]
fn assert_is_taken(api: &Api, what: &str) {
    let conditions = api.objects().by_path[&format!("{CLUSTERS}/shop")]["status"]["conditions"].clone();
    let tells = |condition: &Value| {
        condition["reason"] == "NameTaken" && condition["message"].to_string().contains(what)
    };
    assert!(
        conditions.as_array().expect("conditions").iter().any(tells),
        "{conditions:#}"
    );
}

#[tokio::test]
async fn volumes_of_others_are_not_taken_for_those_of_an_earlier_time() {
    let api = Api::default();
    // Restored by hand, and left by a group that is asked for no more.
    put_claim(&api, "data-shop-0", &json!({names::INSTANCE_LABEL: "restoring"}));
    put_claim(&api, "data-shop-east-0", &json!(names::labels("shop")));
    // Of a Helm release that is called as the cluster is, and of another cluster.
    put_claim(
        &api,
        "data-shop-postgresql-0",
        &json!({names::INSTANCE_LABEL: "shop"}),
    );
    put_claim(&api, "data-shop-west-0", &json!(names::labels("shop-west")));
    let observed = fetch(&samples::context(&api), &cluster(false)).await;
    let volumes = Vec::from_iter(observed.expect("fetched").volumes);
    assert_eq!(volumes, ["shop-0", "shop-east-0"]);
}

#[tokio::test]
async fn no_node_is_made_that_would_mount_the_volume_of_another_program() {
    let cluster = cluster(false);
    let api = api(&cluster);
    put_claim(
        &api,
        "data-shop-0",
        &json!({"app.kubernetes.io/name": "postgresql"}),
    );
    turn(&samples::context(&api), &cluster).await;
    assert!(!has(&api, &format!("{SETS}/shop")));
    assert_is_taken(&api, "data-shop-0");
}

#[tokio::test]
async fn a_group_with_the_name_of_another_cluster_is_left_out_and_the_others_go_on() {
    let cluster = with_groups(&["east", "west"]);
    // That one is still there, or has left its volume.
    for (kind, name) in [
        ("configmaps", "shop-east-release"),
        ("persistentvolumeclaims", "data-shop-east-0"),
    ] {
        let api = api(&cluster);
        let theirs = json!({"metadata": {"name": name, "labels": names::labels("shop-east")}});
        put(&api, &format!("{CORE}/{kind}/{name}"), theirs);
        turn(&samples::context(&api), &cluster).await;
        assert!(!has(&api, &format!("{SETS}/shop-east")), "{name}");
        assert!(has(&api, &format!("{SETS}/shop-west")), "{name}");
        assert_is_taken(&api, name);
    }
}

#[tokio::test]
async fn the_token_of_a_service_account_does_not_become_the_administrators() {
    let cluster = cluster(false);
    let api = api(&cluster);
    let secret = json!({
        "metadata": {"name": "shop-admin"}, "type": "kubernetes.io/service-account-token", "data": {"token": "MDEy"}
    });
    put(&api, &format!("{CORE}/secrets/shop-admin"), secret);
    turn(&samples::context(&api), &cluster).await;
    assert_is_taken(&api, "shop-admin");
}
