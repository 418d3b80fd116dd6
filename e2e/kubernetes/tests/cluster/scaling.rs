//! Scaling continues while a Service cannot be reconciled.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

#[test]
fn failing_service_does_not_block_joins() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("quota");
    let database = Database::create(&namespace, "db", &json!({}));
    namespace
        .kubectl(&["create", "quota", "none", "--hard=services.loadbalancers=0"])
        .ok();
    let quota = || namespace.get("quota", "none");
    wait_for(
        "the quota to take effect",
        Duration::from_secs(120),
        quota,
        |quota| quota["status"]["used"].is_object(),
    );
    let services = json!({"spec": {"services": {"any": {"type": "LoadBalancer", "allowPlaintext": true}}}});
    namespace.patch("db", &services).ok();
    namespace.await_condition("db", "Degraded", "True", "Refused");
    database.change(&json!({"nodes": 2}));
    database.await_members(2, Duration::from_secs(120));
    database.change(&json!({"services": {"any": {"type": "ClusterIP"}}}));
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    database.await_ready();

    // A Service that a finalizer keeps terminating does not block joins either.
    let set_finalizers = |finalizers: Value| {
        let patch = json!({"metadata": {"finalizers": finalizers}}).to_string();
        let service = [
            "patch",
            "service",
            "db-replicas",
            "--type=merge",
            "--patch",
            &patch,
        ];
        namespace.kubectl(&service).ok();
    };
    set_finalizers(json!(["example.test/held"]));
    namespace
        .kubectl(&["delete", "service", "db-replicas", "--wait=false"])
        .ok();
    database.change(&json!({"nodes": 3}));
    database.await_members(3, Duration::from_secs(120));
    namespace.await_condition("db", "Progressing", "True", "Waiting");
    set_finalizers(json!([]));
    let service = || namespace.get("service", "db-replicas");
    wait_for(
        "the Service to be recreated",
        Duration::from_secs(60),
        service,
        |service| service["metadata"]["deletionTimestamp"].is_null() && service.is_object(),
    );
    database.await_ready();
}
