//! Reconciliations against an in-memory API server that runs no pods.

mod admission;
mod convergence;
mod exposure;
mod kept_volumes;
mod name_conflicts;
mod previous_release;
mod restores;
mod storage;
mod stuck;

use std::sync::Arc;

use kube::runtime::controller::Action;
use pliant_crds::PliantCluster;
use serde_json::{Value, json};

use super::observe::fetch::fetch;
use super::reconcile;
use crate::runtime::context::Context;
use crate::runtime::names;
use crate::samples;
use crate::samples::api::Api;

const CORE: &str = "/api/v1/namespaces/store";
const SETS: &str = "/apis/apps/v1/namespaces/store/statefulsets";
const CLUSTERS: &str = "/apis/pliantdb.dev/v1alpha1/namespaces/store/pliantclusters";

fn cluster(bootstrapped: bool) -> PliantCluster {
    let mut cluster = samples::cluster();
    let status = json!({"cluster": bootstrapped.then_some("c1")});
    cluster.status = Some(serde_json::from_value(status).expect("a status"));
    cluster
}

fn put(api: &Api, path: &str, object: Value) {
    api.objects().by_path.insert(path.to_owned(), object);
}

/// An API server with this cluster and its admin token.
fn api(cluster: &PliantCluster) -> Api {
    let api = Api::default();
    let path = format!("{CLUSTERS}/shop");
    put(&api, &path, serde_json::to_value(cluster).expect("JSON"));
    let token = json!({"metadata": {"name": "shop-admin"}, "data": {"token": "MDEyMzQ1Njc4OWFiY2RlZg=="}});
    put(&api, &format!("{CORE}/secrets/shop-admin"), token);
    api
}

async fn run_reconcile(context: &Arc<Context>, cluster: &PliantCluster) -> Action {
    let result = reconcile(Arc::new(cluster.clone()), Arc::clone(context));
    result.await.expect("reconciled")
}

fn get(api: &Api, path: &str) -> Value {
    api.objects().by_path.get(path).cloned().unwrap_or_default()
}

fn edit(api: &Api, path: &str, edit: impl FnOnce(&mut Value)) {
    edit(api.objects().by_path.get_mut(path).expect("the object exists"));
}

/// Sets a field of the cluster's spec.
fn set_spec(api: &Api, field: &str, value: Value) {
    edit(api, &format!("{CLUSTERS}/shop"), |cluster| {
        cluster["spec"][field] = value;
    });
}

/// The reason and message of one of the cluster's conditions.
fn condition(api: &Api, type_: &str) -> (String, String) {
    let cluster = get(api, &format!("{CLUSTERS}/shop"));
    let mut conditions = cluster["status"]["conditions"]
        .as_array()
        .expect("conditions")
        .iter();
    let found = conditions
        .find(|found| found["type"] == type_)
        .expect("the condition");
    let text = |field: &str| found[field].as_str().expect("a string").to_owned();
    (text("reason"), text("message"))
}

/// An operator that has created the objects of a one-node cluster. There are no pods yet.
async fn reconciled() -> (Api, Arc<Context>) {
    let api = api(&cluster(true));
    let context = samples::context(&api);
    run_reconcile(&context, &cluster(true)).await;
    (api, context)
}

#[tokio::test]
async fn noop_reconcile_reads_each_kind_once_and_writes_nothing() {
    let cluster = cluster(true);
    let api = api(&cluster);
    let context = samples::context(&api);
    for _ in 0..3 {
        run_reconcile(&context, &cluster).await;
    }
    let writes = api.objects().writes;
    api.objects().reads.clear();
    run_reconcile(&context, &cluster).await;
    let objects = api.objects();
    assert_eq!(objects.writes, writes);
    let own = names::cluster_selector("shop");
    let reads = objects.reads.iter().map(|read| {
        let (_, read) = read.split_once("/namespaces/store/").expect("a namespace");
        read.replace(&own, "own")
    });
    let mut reads: Vec<String> = reads.collect();
    reads.sort();
    assert_eq!(
        reads,
        [
            "configmaps?own",
            "persistentvolumeclaims?own",
            "pliantclusters/shop",
            "poddisruptionbudgets?own",
            "pods?own",
            "secrets/shop-admin",
            "secrets/shop-authority",
            "secrets/shop-nodes-tls",
            "serviceaccounts?own",
            "services?own",
            "statefulsets?own",
        ]
    );
}

#[tokio::test]
async fn unlabelled_pvc_is_found() {
    let pvc = |name: &str| json!({"metadata": {"name": name}, "status": {"phase": "Bound"}});
    for bootstrapped in [false, true] {
        let cluster = cluster(bootstrapped);
        let api = api(&cluster);
        let pod = json!({"metadata": {"name": "shop-0", "labels": names::labels("shop")}});
        put(&api, &format!("{CORE}/pods/shop-0"), pod);
        for name in ["data-shop-0", "data-else-0"] {
            put(&api, &format!("{CORE}/persistentvolumeclaims/{name}"), pvc(name));
        }
        let observed = fetch(&samples::context(&api), &cluster).await.expect("fetched");
        assert_eq!(observed.volumes, ["shop-0".to_string()].into(), "{bootstrapped}");
        assert_eq!(observed.pvcs().count(), 1);
    }
}

#[tokio::test]
async fn bootstrap_finds_partly_labelled_pvcs_without_listing_those_of_other_clusters() {
    let cluster = cluster(false);
    let api = api(&cluster);
    let mut no_instance = names::labels("shop");
    no_instance.remove(names::INSTANCE_LABEL);
    let other_manager = json!({"app.kubernetes.io/managed-by": "Helm", names::INSTANCE_LABEL: "restore"});
    for (name, labels) in [
        ("data-shop-0", json!(names::labels("shop"))),
        ("data-shop-1", json!(no_instance)),
        ("data-shop-2", other_manager),
        ("data-else-0", json!(names::labels("else"))),
    ] {
        let mut pvc = json!({"metadata": {"name": name, "labels": labels}});
        if name == "data-else-0" {
            // A response that includes it cannot be parsed.
            pvc["spec"] = json!(0);
        }
        put(&api, &format!("{CORE}/persistentvolumeclaims/{name}"), pvc);
    }
    let observed = fetch(&samples::context(&api), &cluster).await.expect("fetched");
    assert_eq!(observed.pvcs().count(), 3);
}

#[tokio::test]
async fn no_reconcile_starts_during_shutdown() {
    let cluster = cluster(true);
    let api = api(&cluster);
    let context = samples::context(&api);
    context.reconcile_slots.close();
    assert_eq!(run_reconcile(&context, &cluster).await, Action::await_change());
    assert!(api.objects().reads.is_empty());
}

#[tokio::test]
async fn nodes_keep_their_release_while_the_jwt_issuer_is_missing() {
    let api = api(&cluster(true));
    let context = samples::context(&api);
    let template = || get(&api, &format!("{SETS}/shop"))["spec"]["template"].take();
    let mut jwt = json!({"jwksUrl": "https://login.test/keys", "audience": "us"});
    set_spec(&api, "jwt", jwt.clone());
    run_reconcile(&context, &cluster(true)).await;
    let before = template();

    set_spec(&api, "version", json!("9"));
    run_reconcile(&context, &cluster(true)).await;
    assert_eq!(template(), before);
    let (reason, message) = condition(&api, "Degraded");
    assert!(
        reason == "InvalidSpec" && message.contains("spec.jwt.issuer"),
        "{message}"
    );

    jwt["issuer"] = json!("https://login.test");
    set_spec(&api, "jwt", jwt);
    run_reconcile(&context, &cluster(true)).await;
    assert_ne!(template(), before);
}
