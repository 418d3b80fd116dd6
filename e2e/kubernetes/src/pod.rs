//! Pods that a test creates itself, such as an object store or a client.

use serde_json::{Value, json};

/// The operator's default request. CPU is shared in proportion to the requests, so on a busy testbed a pod that requests
/// less, or nothing, can take minutes to start.
pub(crate) const CPU_REQUEST: &str = "100m";

/// The manifest of a pod with one container. It meets the restricted Pod Security level.
pub fn restricted_pod(name: &str, mut container: Value, volumes: &Value) -> Value {
    container["resources"]["requests"]["cpu"] = CPU_REQUEST.into();
    container["securityContext"]["allowPrivilegeEscalation"] = false.into();
    container["securityContext"]["capabilities"] = json!({"drop": ["ALL"]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65532, "fsGroup": 65532, "seccompProfile": {"type": "RuntimeDefault"}},
    }})
}
