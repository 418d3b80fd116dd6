//! Pods that admission would refuse.

use jiff::Timestamp;

use super::*;
use crate::controllers::cluster::execute::restart;
use crate::controllers::cluster::plan::Next;

const NO_CLASS: &str = "pods \"shop-0\" is forbidden: no PriorityClass with name nope was found";

fn pod_spec(api: &Api) -> Value {
    get(api, &format!("{SETS}/shop"))["spec"]["template"]["spec"].clone()
}

/// Adds a ready pod of an older revision than its StatefulSet.
fn put_outdated_pod(api: &Api) {
    edit(api, &format!("{SETS}/shop"), |set| {
        set["status"] = json!({"replicas": 1, "observedGeneration": set["metadata"]["generation"], "updateRevision": "new"});
    });
    let pod = json!({
        "metadata": {"name": "shop-0", "namespace": "store", "labels": names::labels("shop")},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]}
    });
    put(api, &format!("{CORE}/pods/shop-0"), pod);
}

/// Whether the outdated pod survives the choice of the next restart.
async fn is_kept(api: &Api, context: &Context) -> bool {
    let observed = fetch(context, &cluster(true)).await.expect("fetched");
    let valid = samples::valid_cluster();
    let chosen = restart::choose(context, &valid, &observed, Timestamp::now())
        .await
        .expect("chosen");
    let is_kept = !matches!(chosen.next, Next::Restart(_));
    assert_eq!(chosen.problem.is_some(), is_kept, "{:?}", api.objects().refusal);
    is_kept
}

#[tokio::test]
async fn refused_template_does_not_reach_the_stateful_set_until_it_is_admitted() {
    let (api, context) = reconciled().await;
    let before = pod_spec(&api);
    api.objects().refusal = Some(NO_CLASS.into());
    set_spec(&api, "podTemplate", json!({"priorityClassName": "nope"}));
    run_reconcile(&context, &cluster(true)).await;
    assert_eq!(pod_spec(&api), before);
    let (reason, message) = condition(&api, "Degraded");
    assert!(
        reason == "Refused" && message.contains(NO_CLASS),
        "{reason}: {message}"
    );

    api.objects().refusal = None;
    run_reconcile(&context, &cluster(true)).await;
    assert_eq!(pod_spec(&api)["priorityClassName"], "nope");
    assert_eq!(condition(&api, "Degraded").0, "AsExpected");
}

#[tokio::test]
async fn annotation_skips_the_dry_run() {
    let (api, context) = reconciled().await;
    api.objects().refusal = Some("only controllers may create pods".into());
    set_spec(&api, "podTemplate", json!({"priorityClassName": "high"}));
    edit(&api, &format!("{CLUSTERS}/shop"), |cluster| {
        cluster["metadata"]["annotations"] = json!({names::SKIP_DRY_RUN_ANNOTATION: "true"});
    });
    run_reconcile(&context, &cluster(true)).await;
    assert_eq!(pod_spec(&api)["priorityClassName"], "high");
}

#[tokio::test]
async fn pod_restarts_only_if_its_replacement_is_admitted() {
    let (api, context) = reconciled().await;
    put_outdated_pod(&api);
    assert!(!is_kept(&api, &context).await, "only its name is taken");
    api.objects().refusal = Some(NO_CLASS.into());
    assert!(is_kept(&api, &context).await);
    let full = "exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1";
    api.objects().refusal = Some(full.into());
    assert!(!is_kept(&api, &context).await, "the old pod frees its share");
}

#[tokio::test]
async fn openshift_assigns_the_user_and_groups() {
    let (plain, _) = reconciled().await;
    assert_eq!(pod_spec(&plain)["securityContext"]["fsGroup"], 65_532);

    let api = api(&cluster(true));
    let discovery = json!({"groupVersion": "security.openshift.io/v1", "resources": []});
    put(&api, "/apis/security.openshift.io/v1", discovery);
    run_reconcile(&samples::context(&api), &cluster(true)).await;
    let security = &pod_spec(&api)["securityContext"];
    assert_eq!(security["runAsNonRoot"], true);
    for id in ["runAsUser", "runAsGroup", "fsGroup"] {
        assert_eq!(security[id], Value::Null, "{id}");
    }
}
