//! The names and labels of a cluster's objects.

use std::collections::BTreeMap;

/// The field manager of everything that the operator applies.
pub const FIELD_MANAGER: &str = "pliant-operator";
const NAME_LABEL: &str = "app.kubernetes.io/name";
const NAME: &str = "pliantdb";
/// The label that names the cluster an object belongs to.
pub const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
/// The node attribute that holds the name of a database node's Kubernetes node.
pub const MACHINE_ATTRIBUTE: &str = "machine";
pub const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// The label with a pod's node group.
pub const GROUP_LABEL: &str = "pliantdb.dev/group";
/// The label that the leader Service selects.
pub const LEADS_LABEL: &str = "pliantdb.dev/leads";
/// The label that the replicas Service selects.
pub const FOLLOWS_LABEL: &str = "pliantdb.dev/follows";
/// The well-known label of a Kubernetes node's zone.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The well-known label of a Kubernetes node's region.
pub const REGION_LABEL: &str = "topology.kubernetes.io/region";
/// The label that names the version a pod runs.
pub const VERSION_LABEL: &str = "app.kubernetes.io/version";

/// With this annotation set to `true`, a PliantCluster's pods are replaced without a dry run.
pub const SKIP_DRY_RUN_ANNOTATION: &str = "pliantdb.dev/skip-dry-run";
/// With this annotation set to `true`, a PliantCluster of an earlier release is upgraded by restarting all its pods.
pub const RESTART_ALL_ANNOTATION: &str = "pliantdb.dev/restart-all-nodes";
/// On a PVC: its node has served as a member of a cluster that had no unfinished restore.
pub const MEMBER_ANNOTATION: &str = "pliantdb.dev/member";
/// The annotation on the PVC of a node that is being removed. Its value is the cluster ID and node ID, which are never
/// reused.
pub const REMOVED_ANNOTATION: &str = "pliantdb.dev/removed-node";

/// The ConfigMap that records which databases of a namespace's clusters were restored.
pub const RESTORED_DATABASES: &str = "pliantdb-restored-databases";
/// The ConfigMap with the names of the API keys that the operator has revoked in a namespace.
pub const REVOKED_KEYS: &str = "pliantdb-revoked-api-keys";
/// Its entry, which separates the names with commas.
pub const REVOKED_KEYS_ENTRY: &str = "names";

/// The name of a node's data volume, and the prefix of its PVC's name.
pub const DATA_VOLUME: &str = "data";
/// The suffix of each [`release`] name.
pub const RELEASE_SUFFIX: &str = "-release";

/// Selects every object that the operator manages, of all clusters.
pub fn managed_selector() -> String {
    format!("{MANAGED_BY_LABEL}={FIELD_MANAGER}")
}

/// Selects the objects of one cluster.
pub fn cluster_selector(cluster: &str) -> String {
    format!("{MANAGED_BY_LABEL}={FIELD_MANAGER},{INSTANCE_LABEL}={cluster}")
}

/// Together, these select every object that the operator has not labelled for another cluster. The cluster's own come last,
/// so that an object that is labelled between two lists is still found.
pub fn candidate_selectors(cluster: &str) -> [String; 3] {
    [
        format!("{MANAGED_BY_LABEL}!={FIELD_MANAGER}"),
        format!("{MANAGED_BY_LABEL}={FIELD_MANAGER},!{INSTANCE_LABEL}"),
        cluster_selector(cluster),
    ]
}

/// Whether [`cluster_selector`] matches these labels. The instance label alone could belong to any application.
pub fn is_of_cluster(labels: &BTreeMap<String, String>, cluster: &str) -> bool {
    let label = |key| labels.get(key).map(String::as_str);
    label(MANAGED_BY_LABEL) == Some(FIELD_MANAGER) && label(INSTANCE_LABEL) == Some(cluster)
}

/// The label, as `key=value`, that shows an object to belong to another application or cluster, if there is one.
pub fn foreign_label(labels: &BTreeMap<String, String>, cluster: &str) -> Option<String> {
    let other = |key, own| {
        let value = labels.get(key).filter(|value| *value != own)?;
        Some(format!("{key}={value}"))
    };
    // Tools such as Argo CD set their own instance label on everything they apply.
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

/// The role of a Deployment's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    Server,
    Worker,
}

impl Component {
    pub const ALL: [Self; 2] = [Self::Server, Self::Worker];

    pub fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Worker => "worker",
        }
    }
}

pub fn deployment(cluster: &str, component: Component) -> String {
    format!("{cluster}-{}s", component.name())
}

/// The labels of the servers' or workers' pods. [`cluster_selector`] does not match them, because it selects nodes.
pub fn stateless_labels(cluster: &str, component: Component) -> BTreeMap<String, String> {
    let mut labels = labels(cluster);
    labels.remove(MANAGED_BY_LABEL);
    labels.insert(COMPONENT_LABEL.to_string(), component.name().to_string());
    labels
}

/// Selects the pods of a cluster's servers and workers.
pub fn stateless_selector(cluster: &str) -> String {
    format!("{NAME_LABEL}={NAME},{INSTANCE_LABEL}={cluster},{COMPONENT_LABEL} in (server,worker)")
}

/// The labels of the pods that back up, prune and restore. Like [`stateless_labels`], they match no node selector.
pub fn job_labels(cluster: &str) -> BTreeMap<String, String> {
    let mut labels = stateless_labels(cluster, Component::Worker);
    labels.insert(COMPONENT_LABEL.to_string(), "backup".to_string());
    labels
}

/// The Deployment that archives a cluster's writes.
pub fn archiver(cluster: &str) -> String {
    format!("{cluster}-archiver")
}

/// The labels of that Deployment and its pod.
pub fn archiver_labels(cluster: &str) -> BTreeMap<String, String> {
    let mut labels = job_labels(cluster);
    labels.insert(COMPONENT_LABEL.to_string(), "archiver".to_string());
    labels
}

pub fn archiver_selector(cluster: &str) -> String {
    format!("{NAME_LABEL}={NAME},{INSTANCE_LABEL}={cluster},{COMPONENT_LABEL}=archiver")
}

/// The Job that restores into the object with this UID. The Job of a deleted object is thus not taken for its successor's.
pub fn restore_job(cluster: &str, uid: &str) -> String {
    format!("{cluster}-restore-{}", uid.get(..8).unwrap_or(uid))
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

/// The labels of a node group's objects. `group` is `None` for a cluster without node groups.
pub fn group_labels(cluster: &str, group: Option<&str>) -> BTreeMap<String, String> {
    let mut labels = labels(cluster);
    labels.extend(group.map(|group| (GROUP_LABEL.to_string(), group.to_string())));
    labels
}

/// The name of the main Service, the StatefulSet, the ServiceAccount and the PodDisruptionBudget.
pub fn main(cluster: &str) -> String {
    cluster.to_string()
}

/// The headless Service that gives each node a DNS name.
pub fn nodes_service(cluster: &str) -> String {
    format!("{cluster}-nodes")
}

/// The Service that routes to the leader.
pub fn leader_service(cluster: &str) -> String {
    format!("{cluster}-leader")
}

/// The Service that routes to the followers.
pub fn replicas_service(cluster: &str) -> String {
    format!("{cluster}-replicas")
}

/// The StatefulSet of a node group.
pub fn group(cluster: &str, group: &str) -> String {
    format!("{cluster}-{group}")
}

/// The Secret with the cluster's CA.
pub fn authority(cluster: &str) -> String {
    format!("{cluster}-authority")
}

/// The Secret with the certificate that nodes present to each other and to the operator.
pub fn node_certificate(cluster: &str) -> String {
    format!("{cluster}-nodes-tls")
}

/// The Secret with the issued certificate that nodes present to clients.
pub fn client_certificate(cluster: &str) -> String {
    format!("{cluster}-tls")
}

/// The Secret that cert-manager writes, from which the operator fills `secret`.
pub fn issued(secret: &str) -> String {
    format!("{secret}-issued")
}

/// The name prefix of the node configuration ConfigMaps.
pub fn config_prefix(cluster: &str) -> String {
    format!("{cluster}-config-")
}

/// The ConfigMap of the configuration with this fingerprint.
pub fn config_map(cluster: &str, fingerprint: &str) -> String {
    format!(
        "{}{}",
        config_prefix(cluster),
        fingerprint.get(..8).unwrap_or(fingerprint)
    )
}

/// The ConfigMap with the release record of a StatefulSet.
pub fn release(set: &str) -> String {
    format!("{set}{RELEASE_SUFFIX}")
}

pub fn pod(set: &str, ordinal: i32) -> String {
    format!("{set}-{ordinal}")
}

/// The PVC of a pod's data volume.
pub fn pvc(pod: &str) -> String {
    format!("{DATA_VOLUME}-{pod}")
}

/// The inverse of [`pvc`].
pub fn pod_of_pvc(pvc: &str) -> Option<&str> {
    pvc.strip_prefix(DATA_VOLUME)?.strip_prefix('-')
}

/// The ordinal of a pod in the StatefulSet `set`, or `None` if the name does not match.
pub fn ordinal(pod: &str, set: &str) -> Option<i32> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    let number = digits.parse::<u16>().ok()?;
    // Rejects `00` and `+1`.
    (number.to_string() == digits).then_some(number.into())
}

/// Orders pods by StatefulSet, then numerically by ordinal.
pub fn sort_key(pod: &str) -> (&str, u16) {
    let (set, ordinal) = pod.rsplit_once('-').unwrap_or((pod, ""));
    (set, ordinal.parse().unwrap_or_default())
}

/// The Secret with the admin token.
pub fn admin_secret(cluster: &str) -> String {
    format!("{cluster}-admin")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinal_rejects_similar_names() {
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
