//! Services that are reachable from outside the Kubernetes cluster.

use super::*;

/// The type of the main Service and the reason of `Degraded`, after a reconciliation with this template.
async fn expose(api: &Api, context: &Arc<Context>, template: Value) -> (Value, String) {
    set_spec(api, "services", json!({"any": template}));
    run_reconcile(context, &cluster(true)).await;
    let type_ = get(api, &format!("{CORE}/services/shop"))["spec"]["type"].take();
    (type_, condition(api, "Degraded").0)
}

#[tokio::test]
async fn plain_http_is_exposed_only_if_allowed_by_name() {
    let (api, context) = reconciled().await;
    for (template, type_, reason) in [
        (json!({"type": "LoadBalancer"}), "ClusterIP", "InvalidSpec"),
        (json!({"type": "NodePort"}), "ClusterIP", "InvalidSpec"),
        (
            json!({"type": "NodePort", "protocols": ["QUIC"]}),
            "NodePort",
            "AsExpected",
        ),
        (
            json!({"type": "LoadBalancer", "allowPlaintext": true}),
            "LoadBalancer",
            "AsExpected",
        ),
        // As after an upgrade of the operator.
        (json!({"type": "LoadBalancer"}), "LoadBalancer", "InvalidSpec"),
    ] {
        assert_eq!(
            expose(&api, &context, template).await,
            (json!(type_), reason.to_owned())
        );
    }
}

#[tokio::test]
async fn service_is_exposed_once_every_pod_serves_tls() {
    let (api, context) = reconciled().await;
    let path = format!("{CORE}/pods/shop-0");
    let metadata = json!({"name": "shop-0", "namespace": "store", "labels": names::labels("shop")});
    put(
        &api,
        &path,
        json!({"metadata": metadata, "spec": {"containers": []}}),
    );
    set_spec(&api, "tls", json!({"secretName": "own"}));
    let load_balancer = || json!({"type": "LoadBalancer"});
    for _ in 0..2 {
        assert_eq!(expose(&api, &context, load_balancer()).await.0, "ClusterIP");
    }
    let restarted = get(&api, &format!("{SETS}/shop"))["spec"]["template"]["spec"].take();
    edit(&api, &path, |pod| pod["spec"] = restarted);
    assert_eq!(expose(&api, &context, load_balancer()).await.0, "LoadBalancer");
}

#[tokio::test]
async fn service_that_exposes_plain_http_keeps_its_type() {
    for (live, kept) in [
        (json!({"type": "NodePort", "allowPlaintext": true}), "NodePort"),
        (json!({"type": "NodePort", "protocols": ["QUIC"]}), "ClusterIP"),
    ] {
        let (api, context) = reconciled().await;
        expose(&api, &context, live).await;
        assert_eq!(
            expose(&api, &context, json!({"type": "LoadBalancer"})).await,
            (json!(kept), "InvalidSpec".to_owned())
        );
    }
}
