//! The PodDisruptionBudget, which allows one eviction at a time. That includes a single-node cluster, which would
//! otherwise block the drain of its Kubernetes node forever.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{ValidCluster, metadata, names, selector};

pub(super) fn build(cluster: &ValidCluster) -> PodDisruptionBudget {
    // An unready node may still vote, so it is not evicted while another is down. The budget of a single unready pod is
    // never healthy, which would block the drain forever.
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
