//! The objects that the operator creates for a cluster.

use k8s_openapi::api::core::v1::Pod;

/// The container of a pod that runs the node.
pub(crate) const CONTAINER: &str = "node";

/// The label that names the version a pod runs.
pub(crate) const VERSION_LABEL: &str = "app.kubernetes.io/version";

/// Selects the objects of a cluster.
pub(crate) fn selector(cluster: &str) -> String {
    format!("app.kubernetes.io/managed-by=pliant-operator,app.kubernetes.io/instance={cluster}")
}

/// Whether a pod is ready and not terminating.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    let conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let mut ready = conditions.filter(|condition| condition.type_ == "Ready");
    pod.metadata.deletion_timestamp.is_none() && ready.any(|condition| condition.status == "True")
}
