//! Failures that other controllers report only as Events.

use super::*;
use crate::runtime::intervals;

const LONG_AGO: &str = "2020-01-01T00:00:00Z";

/// Makes an object old, and adds a warning. The mock API server returns it for any object.
fn warn(api: &Api, path: &str, message: &str) {
    edit(api, path, |object| {
        object["metadata"]["creationTimestamp"] = LONG_AGO.into();
    });
    let event =
        json!({"type": "Warning", "reason": "Failed", "message": message, "firstTimestamp": LONG_AGO});
    put(api, &format!("{CORE}/events/warning"), event);
}

#[tokio::test]
async fn missing_pod_degrades_the_cluster_and_its_correction_needs_no_window() {
    let (api, context) = reconciled().await;
    let refusal = "create Pod shop-0 in StatefulSet shop failed error: must specify limits.cpu";
    warn(&api, &format!("{SETS}/shop"), refusal);
    run_reconcile(&context, &cluster(true)).await;
    let expected = (
        "NodesFailing".into(),
        format!("shop-0 cannot be created: {refusal}"),
    );
    assert_eq!(condition(&api, "Degraded"), expected);
    assert_eq!(condition(&api, "Ready"), expected);

    // The window is too short for any restart.
    let window = json!({"name": "short", "start": "@yearly", "duration": "1m"});
    set_spec(
        &api,
        "maintenance",
        json!({"windows": [window], "apply": {"upgrade": "InWindow"}}),
    );
    set_spec(&api, "resources", json!({"limits": {"cpu": 1}}));
    run_reconcile(&context, &cluster(true)).await;
    let set = get(&api, &format!("{SETS}/shop"));
    assert_eq!(
        set["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"],
        "1"
    );
}

#[tokio::test]
async fn load_balancer_failure_is_reported_until_there_is_an_address() {
    let (api, context) = reconciled().await;
    set_spec(
        &api,
        "services",
        json!({"any": {"type": "LoadBalancer", "allowPlaintext": true}}),
    );
    run_reconcile(&context, &cluster(true)).await;
    let service = format!("{CORE}/services/shop");
    warn(&api, &service, "no subnet");
    run_reconcile(&context, &cluster(true)).await;
    let message = "cannot provision a load balancer for the Service shop: no subnet";
    assert_eq!(
        condition(&api, "Degraded"),
        ("LoadBalancerFailed".into(), message.into())
    );

    edit(&api, &service, |service| {
        service["status"] = json!({"loadBalancer": {"ingress": [{"hostname": "lb.example.test"}]}});
    });
    run_reconcile(&context, &cluster(true)).await;
    assert_eq!(condition(&api, "Degraded").0, "AsExpected");
}

#[tokio::test]
async fn unready_pod_is_polled_and_degrades_the_cluster_after_the_grace_period() {
    let (api, context) = reconciled().await;
    // A paused cluster has no other reason for an early requeue.
    set_spec(&api, "paused", json!(true));
    let path = format!("{CORE}/pods/shop-0");
    let tomorrow = jiff::Timestamp::now().as_second() / 60 + 24 * 60;
    put(&api, &path, samples::unready_pod(tomorrow, tomorrow));
    let action = run_reconcile(&context, &cluster(true)).await;
    assert_eq!(action, Action::requeue(intervals::REQUEUE_STUCK));
    assert_eq!(condition(&api, "Degraded").0, "AsExpected");

    put(&api, &path, samples::unready_pod(0, 0));
    run_reconcile(&context, &cluster(true)).await;
    let (reason, message) = condition(&api, "Degraded");
    assert_eq!(reason, "ReadinessTimeout");
    assert!(
        message.contains("kubectl logs shop-0 -n store -c node"),
        "{message}"
    );

    edit(&api, &path, |pod| {
        pod["status"]["conditions"][0]["status"] = json!("True");
    });
    let action = run_reconcile(&context, &cluster(true)).await;
    assert_eq!(action, Action::requeue(intervals::REQUEUE_IDLE));
    assert_eq!(condition(&api, "Degraded").0, "AsExpected");
}
