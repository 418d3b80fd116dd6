//! What the objects of a cluster are called, and the labels that tell them apart.

use std::collections::BTreeMap;

/// The field manager of everything that the operator applies.
pub const FIELD_MANAGER: &str = "pliant-operator";
const NAME_LABEL: &str = "app.kubernetes.io/name";
const NAME: &str = "pliantdb";
/// The label that names the cluster an object belongs to.
pub const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
/// The attribute by which a database cluster knows on which machine each node is: the name of a Kubernetes Node.
pub const MACHINE_ATTRIBUTE: &str = "machine";
const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// The label that names the node group that a pod is of.
pub const GROUP_LABEL: &str = "pliantdb.dev/group";
/// The label of the pods that the Service of the leader leads to.
pub const LEADS_LABEL: &str = "pliantdb.dev/leads";
/// The label of the pods that the Service of the replicas leads to.
pub const FOLLOWS_LABEL: &str = "pliantdb.dev/follows";
/// The well-known label of a Kubernetes node's zone.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The well-known label of a Kubernetes node's region.
pub const REGION_LABEL: &str = "topology.kubernetes.io/region";
/// The label that names the version a pod runs.
pub const VERSION_LABEL: &str = "app.kubernetes.io/version";

/// With this annotation set to `true`, a PliantCluster's pods are replaced without a dry run.
pub const SKIP_DRY_RUN_ANNOTATION: &str = "pliantdb.dev/skip-dry-run";

/// The volume of a node, and the prefix of its claim's name.
pub const DATA_VOLUME: &str = "data";
/// What the name of each [`release`] ends with.
pub const RELEASE_SUFFIX: &str = "-release";

/// Selects every object that the operator manages, of all clusters.
pub fn managed_selector() -> String {
    format!("{MANAGED_BY_LABEL}={FIELD_MANAGER}")
}

/// Selects the objects of one cluster.
pub fn cluster_selector(cluster: &str) -> String {
    format!("{MANAGED_BY_LABEL}={FIELD_MANAGER},{INSTANCE_LABEL}={cluster}")
}

/// Whether [`cluster_selector`] selects an object with these labels. The instance alone may be that of any program.
pub fn is_of_cluster(labels: &BTreeMap<String, String>, cluster: &str) -> bool {
    let label = |key| labels.get(key).map(String::as_str);
    label(MANAGED_BY_LABEL) == Some(FIELD_MANAGER) && label(INSTANCE_LABEL) == Some(cluster)
}

/// The label by which an object is another program's or another cluster's, as `key=value`; none if no label says so.
pub fn foreign_label(labels: &BTreeMap<String, String>, cluster: &str) -> Option<String> {
    let other = |key, own| {
        let value = labels.get(key).filter(|value| *value != own)?;
        Some(format!("{key}={value}"))
    };
    // Tools such as Argo CD put an instance of their own on whatever they apply.
    let is_managed = labels.get(MANAGED_BY_LABEL).is_some_and(|by| by == FIELD_MANAGER);
    other(NAME_LABEL, NAME).or(other(INSTANCE_LABEL, cluster).filter(|_| is_managed))
}

/// The labels of every object of a cluster.
pub fn labels(cluster: &str) -> BTreeMap<String, String> {
    [
        (NAME_LABEL, NAME),
        (INSTANCE_LABEL, cluster),
        (COMPONENT_LABEL, "node"),
        (MANAGED_BY_LABEL, FIELD_MANAGER),
    ]
    .map(|(key, value)| (key.to_string(), value.to_string()))
    .into()
}

/// Annotations for objects that can be without an owner. With label tracking, Argo CD takes such an object for part of the
/// Application that its instance label names, and would prune it.
pub fn no_prune_annotations() -> BTreeMap<String, String> {
    [
        ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
        ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    ]
    .map(|(key, value)| (key.to_string(), value.to_string()))
    .into()
}

/// The labels of the objects of a node group; without a name, of the group that has all nodes.
pub fn group_labels(cluster: &str, group: Option<&str>) -> BTreeMap<String, String> {
    let mut labels = labels(cluster);
    labels.extend(group.map(|group| (GROUP_LABEL.to_string(), group.to_string())));
    labels
}

/// The Service that leads to any node, the StatefulSet, the ServiceAccount and the PodDisruptionBudget carry
/// the cluster's own name.
pub fn main(cluster: &str) -> String {
    cluster.to_string()
}

/// The headless Service that gives each node a name of its own.
pub fn nodes_service(cluster: &str) -> String {
    format!("{cluster}-nodes")
}

/// The Service that leads to the node that acknowledges writes.
pub fn leader_service(cluster: &str) -> String {
    format!("{cluster}-leader")
}

/// The Service that leads to the nodes that follow.
pub fn replicas_service(cluster: &str) -> String {
    format!("{cluster}-replicas")
}

/// The StatefulSet of a node group.
pub fn group(cluster: &str, group: &str) -> String {
    format!("{cluster}-{group}")
}

/// The Secret with the authority that issues the nodes' certificates.
pub fn authority(cluster: &str) -> String {
    format!("{cluster}-authority")
}

/// The Secret with the certificate that the nodes show each other and the operator.
pub fn node_certificate(cluster: &str) -> String {
    format!("{cluster}-nodes-tls")
}

/// The Secret with the certificate that was issued to be shown to clients.
pub fn client_certificate(cluster: &str) -> String {
    format!("{cluster}-tls")
}

/// The Secret into which cert-manager issues the certificate that the operator puts into `secret`.
pub fn issued(secret: &str) -> String {
    format!("{secret}-issued")
}

/// What the names of the ConfigMaps with the nodes' configuration begin with.
pub fn config_prefix(cluster: &str) -> String {
    format!("{cluster}-config-")
}

/// The ConfigMap with a certain configuration.
pub fn config_map(cluster: &str, fingerprint: &str) -> String {
    format!(
        "{}{}",
        config_prefix(cluster),
        fingerprint.get(..8).unwrap_or(fingerprint)
    )
}

/// The ConfigMap in which the operator records what it last let the nodes of a StatefulSet run.
pub fn release(set: &str) -> String {
    format!("{set}{RELEASE_SUFFIX}")
}

/// The pod of a node, by its number in a StatefulSet.
pub fn pod(set: &str, ordinal: i32) -> String {
    format!("{set}-{ordinal}")
}

/// The claim of the volume of a pod.
pub fn claim(pod: &str) -> String {
    format!("{DATA_VOLUME}-{pod}")
}

/// The pod whose volume a claim is of; none if it is not the claim of a node's volume.
pub fn pod_of_claim(claim: &str) -> Option<&str> {
    claim.strip_prefix(DATA_VOLUME)?.strip_prefix('-')
}

/// The number of a pod in the StatefulSet `set`; none if its name is not that of one.
pub fn ordinal(pod: &str, set: &str) -> Option<i32> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    let number = digits.parse::<u16>().ok()?;
    // Neither 00 nor +1.
    (number.to_string() == digits).then_some(number.into())
}

/// The Secret with the administrator's token.
pub fn admin_secret(cluster: &str) -> String {
    format!("{cluster}-admin")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_names_are_told_from_similar_ones() {
        assert_eq!(ordinal("shop-0", "shop"), Some(0));
        assert_eq!(ordinal("shop-12", "shop"), Some(12));
        for other in [
            "shop-",
            "shop-x",
            "shop-00",
            "shop-1-0",
            "shop-+1",
            "workshop-0",
            "data-shop-0",
        ] {
            assert_eq!(ordinal(other, "shop"), None, "{other}");
        }
    }
}
