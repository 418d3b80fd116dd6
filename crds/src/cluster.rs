//! `PliantCluster`: a database that the operator runs.

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::{
    ComputeResources, Failover, Maintenance, Mode, NodeGroup, PliantClusterStatus, PodTemplate, Promotion,
    Rebalance, ServiceAccountTemplate, Services, Storage, Tls,
};

/// The longest name of a cluster. Its objects and the labels of its pods add up to 23 characters, and
/// Kubernetes allows 63.
pub const MAX_NAME_LENGTH: usize = 40;

/// What the database should be.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantCluster",
    namespaced,
    derive = "PartialEq",
    doc = "A PliantDB database. The operator turns it into a StatefulSet of database nodes with their volumes, Services, configuration and administrator token.",
    status = "PliantClusterStatus",
    shortname = "plc",
    category = "pliant",
    scale(
        spec_replicas_path = ".spec.nodes",
        status_replicas_path = ".status.nodes",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Mode", type_ = "string", json_path = ".status.mode.current", description = "Who acknowledges writes"),
    printcolumn(name = "Nodes", type_ = "integer", json_path = ".status.nodes", description = "How many nodes there are"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether every node serves requests"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason", description = "The reason of the condition Ready"),
    printcolumn(name = "Leader", type_ = "string", json_path = ".status.leader", description = "The node that acknowledges writes, in the mode OneLeader"),
    printcolumn(name = "Image", type_ = "string", json_path = ".status.image", description = "The image of the nodes", priority = 1),
    printcolumn(name = "Endpoint", type_ = "string", json_path = ".status.endpoint", description = "Where applications inside the Kubernetes cluster reach the database", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("metadata.name must be at most 40 lower-case letters, digits and hyphens, begin with a letter and not end with a hyphen: Services and pod names are made from it"),
    validation = Rule::new("!has(self.status) || !has(self.status.volumeSize) || !quantity(self.spec.storage.size).isLessThan(quantity(self.status.volumeSize))")
        .message("spec.storage.size cannot be smaller than the volumes already are (status.volumeSize): a volume only grows"),
    validation = Rule::new("!has(self.spec.nodeGroups) || self.spec.nodeGroups.all(group, size(self.metadata.name) + size(group.name) <= 51)")
        .message("the names of the cluster and of each node group have at most 51 characters together: pod names are made from them")
)]
#[x_kube(
    validation = Rule::new("!(has(self.version) && has(self.image))").message("set version or image, not both: an image already names its version"),
    validation = Rule::new("!(has(self.nodes) && has(self.nodeGroups))").message("set nodes or nodeGroups, not both: with groups each says how many nodes it has"),
    validation = Rule::new("self.mode != 'Quorum' || (has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : (has(self.nodes) ? self.nodes : 1)) >= 3")
        .message("the mode Quorum needs at least 3 nodes: with fewer, none can be lost"),
    validation = Rule::new("self.mode != 'Quorum' || (has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : (has(self.nodes) ? self.nodes : 1)) >= self.replicationFactor")
        .message("replicationFactor cannot be greater than the number of nodes"),
    validation = Rule::new("!has(self.failover) || !has(self.failover.policy) || self.failover.policy != 'Automatic' || (has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : (has(self.nodes) ? self.nodes : 1)) >= 3")
        .message("failover.policy Automatic needs at least 3 nodes: of two, neither can tell that the other is gone")
)]
pub struct PliantClusterSpec {
    /// Who acknowledges writes. It can be changed at any time, while clients write: nothing is lost and nothing stops.
    #[serde(default)]
    pub mode: Mode,

    /// How many nodes the database has; 1 when left out. A node that comes takes part when it has caught up; one that
    /// goes does so when others have what it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100))]
    pub nodes: Option<i32>,

    /// Instead of nodes: groups of nodes that are alike, as those of a region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(min = 1, max = 16),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub node_groups: Vec<NodeGroup>,

    /// On how many nodes the data is in the mode Quorum. With 3, any one node may be lost, with 5 any two, with 7 any
    /// three. In the mode OneLeader it is on all.
    #[serde(default = "default_replication_factor")]
    #[x_kube(
        validation = Rule::new("self in [3, 5, 7]").message("replicationFactor must be 3, 5 or 7: an even number more makes nothing safer")
    )]
    pub replication_factor: i32,

    /// What happens in the mode OneLeader when the leader is gone.
    #[serde(default)]
    pub failover: Failover,

    /// Asks for another leader, once. `kubectl pliant promote` writes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,

    /// The version of PliantDB that the nodes run, such as 0.1.0. Left out, and without an image: the version
    /// that came with the operator when this spec was last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$"))]
    pub version: Option<String>,

    /// The image that the nodes run, instead of the one that the version stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512), regex(pattern = r"^[^\s]+$"))]
    pub image: Option<String>,

    /// The volume of each node.
    pub storage: Storage,

    /// The CPU and memory of each node. Left out: requests of 100m CPU and 256Mi memory, and a memory limit of
    /// 512Mi. A change restarts the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // Kubernetes 1.31 estimates the cost of an int-or-string by the largest request, which leaves no budget for all
    // resource names or for node groups. The operator checks those.
    #[x_kube(
        validation = Rule::new("!has(self.limits) || !has(self.requests) || ['cpu', 'memory', 'ephemeral-storage'].all(name, !(name in self.requests) || !(name in self.limits) || !(type(self.requests[name]) == int ? quantity('0').add(int(self.requests[name])) : quantity(self.requests[name])).isGreaterThan(type(self.limits[name]) == int ? quantity('0').add(int(self.limits[name])) : quantity(self.limits[name])))")
            .message("requests cannot be greater than limits")
    )]
    pub resources: Option<ComputeResources>,

    /// The certificate that the nodes show their clients. Left out: HTTP and WebSocket without TLS, and QUIC with a
    /// certificate that the node makes itself and whose fingerprint it logs. A change restarts the nodes, but for one
    /// of names. Among each other the nodes always use certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,

    /// How clients outside of the Kubernetes cluster reach the database. Left out: not at all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Services>,

    /// When work may be done that can wait. Left out: everything is done at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,

    /// How data moves between the nodes. Defaults to automatic approval, 32Mi per second, two moves at once and a repair
    /// delay of 10m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Rebalance>,

    /// Additions to the pods that run the nodes. A change restarts the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,

    /// Additions to the pods' ServiceAccount. A change restarts no node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<ServiceAccountTemplate>,

    /// True: the operator changes nothing of this cluster and only reports its status. The nodes go on.
    #[serde(default)]
    pub paused: bool,
}

impl PliantClusterSpec {
    /// How many nodes the database is to have, of all groups.
    pub fn all_nodes(&self) -> i32 {
        match self.node_groups.as_slice() {
            [] => self.nodes.unwrap_or(1),
            groups => groups
                .iter()
                .fold(0, |sum, group| sum.saturating_add(group.nodes)),
        }
    }
}

fn default_replication_factor() -> i32 {
    3
}
