//! How many nodes may be down for maintenance of the Kubernetes nodes: one at a time. A cluster of a single
//! node may be moved too, else it would keep its Kubernetes node from ever being drained.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{ValidCluster, metadata, names, selector};

pub(super) fn build(cluster: &ValidCluster) -> PodDisruptionBudget {
    // An unready node may still vote, so it stays while another is down. Kubernetes never finds the budget of a single
    // unready pod healthy, which would block the drain for ever.
    let policy = match cluster.groups.iter().map(|group| group.nodes).sum() {
        1 => "AlwaysAllow",
        _ => "IfHealthyBudget",
    };
    PodDisruptionBudget {
        metadata: metadata(cluster, names::main(&cluster.name)),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(1)),
            selector: Some(selector(names::labels(&cluster.name))),
            unhealthy_pod_eviction_policy: Some(policy.into()),
            ..PodDisruptionBudgetSpec::default()
        }),
        status: None,
    }
}
