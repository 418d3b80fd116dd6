//! `PliantCluster`: a database cluster that the operator runs.

pub(crate) mod autoscaling;
pub(crate) mod inherited_metadata;
pub(crate) mod integrity;
pub(crate) mod maintenance;
pub(crate) mod mode;
pub(crate) mod node_features;
pub(crate) mod node_group;
pub(crate) mod pod_template;
pub(crate) mod resources;
pub(crate) mod roles;
pub(crate) mod service_account;
pub(crate) mod services;
pub(crate) mod status;
pub(crate) mod storage;
pub(crate) mod tls;

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::{
    Autoscaling, Bootstrap, ComputeResources, Encryption, Failover, InheritedMetadata, Jwt, Maintenance,
    MetricsPort, Mode, NodeGroup, PliantClusterStatus, PodTemplate, Promotion, Rebalance, Roles, Servers,
    ServiceAccountTemplate, Services, Storage, Tenants, Tls, Workers,
};

/// The maximum length of a cluster name. Object names and pod labels add up to 23 characters, and Kubernetes allows 63.
pub const MAX_NAME_LENGTH: usize = 40;

/// The desired state of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantCluster",
    namespaced,
    derive = "PartialEq",
    doc = "A PliantDB cluster. The operator creates a StatefulSet of database nodes with their volumes, \
         Services, configuration and admin token.",
    status = "PliantClusterStatus",
    shortname = "plc",
    category = "pliant",
    scale(
        spec_replicas_path = ".spec.nodes",
        status_replicas_path = ".status.nodes",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Mode", type_ = "string", json_path = ".status.mode.current", description = "The current replication mode"),
    printcolumn(name = "Nodes", type_ = "integer", json_path = ".status.nodes", description = "The number of database nodes"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether every node serves requests"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason", description = "The reason of the Ready condition"),
    printcolumn(name = "Disk%", type_ = "integer", json_path = ".status.capacity.diskPercent", description = "The use of the fullest disk"),
    printcolumn(name = "Leader", type_ = "string", json_path = ".status.leader", description = "The leader, in OneLeader mode"),
    printcolumn(name = "Image", type_ = "string", json_path = ".status.image", description = "The image of the nodes", priority = 1),
    printcolumn(name = "Endpoint", type_ = "string", json_path = ".status.endpoint", description = "The client URL inside the Kubernetes cluster", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("metadata.name must consist of at most 40 lower-case letters, digits and hyphens, start with a \
             letter and not end with a hyphen, because Service and pod names are derived from it"),
    validation = Rule::new("!has(self.status) || !has(self.status.volumeSize) || !quantity(self.spec.storage.size).isLessThan(quantity(self.status.volumeSize))")
        .message("spec.storage.size cannot be smaller than the current volume size (status.volumeSize): volumes \
             cannot shrink"),
    validation = Rule::new(format!("has(self.spec.autoscaling) || !has(oldSelf.spec.autoscaling) || !has(self.status) || !has(self.status.capacity) || {} >= self.status.capacity.nodes", nodes_in("self.spec")))
        .message("removing spec.autoscaling would remove the nodes that it added, outside any window: also set spec.nodes \
             to status.capacity.nodes"),
    validation = Rule::new("has(self.spec.storage.maxSize) || !has(oldSelf.spec.storage.maxSize) || !has(self.status) || !has(self.status.capacity) || !has(self.status.capacity.volumeSize) \
             || !quantity(self.spec.storage.size).isLessThan(quantity(self.status.capacity.volumeSize)) \
             || has(self.spec.nodeGroups) && self.spec.nodeGroups.exists(group, has(group.storage) && has(group.storage.size) && !quantity(group.storage.size).isLessThan(quantity(self.status.capacity.volumeSize)))")
        .message("without spec.storage.maxSize, new nodes would get volumes that are too small for the data: also set \
             spec.storage.size, and each node group's storage.size, to status.capacity.volumeSize, or lower maxSize first if the volumes cannot expand"),
    validation = Rule::new("!has(self.spec.nodeGroups) || self.spec.nodeGroups.all(group, size(self.metadata.name) + size(group.name) <= 51)")
        .message("the cluster name and each node group name must have at most 51 characters together, because pod \
             names are derived from them")
)]
#[x_kube(
    validation = Rule::new("!(has(self.version) && has(self.image))").message("set version or image, not both: the image determines the version"),
    validation = Rule::new("has(self.encryption) == has(oldSelf.encryption)")
        .message("encryption cannot be turned on or off in an existing cluster: create another PliantCluster and copy the documents over"),
    validation = Rule::new("!has(self.nodeGroups) || self.nodes == 1 || self.nodes == oldSelf.nodes || self.nodes >= self.nodeGroups.map(group, group.nodes).sum()")
        .message("nodes cannot be less than the sum of the node groups: lower the nodes of a group instead"),
    validation = Rule::new("!has(self.storage.maxSize) || !has(self.nodeGroups) || self.nodeGroups.all(group, !has(group.storage) || !has(group.storage.size) || !quantity(self.storage.maxSize).isLessThan(quantity(group.storage.size)))")
        .message("storage.maxSize cannot be less than the storage.size of a node group: raise maxSize, or remove it"),
    validation = Rule::new(format!("!has(self.autoscaling) || {}", is_quorum("self")))
        .message("autoscaling needs Quorum mode, in which more nodes add capacity: set nodes to 3 or more, and remove mode"),
    validation = Rule::new(format!("!has(self.autoscaling) || self.autoscaling.maxNodes >= {}", nodes_in("self")))
        .message("autoscaling.maxNodes cannot be less than the number of nodes, which is the minimum: raise maxNodes"),
    validation = Rule::new(format!("!has(self.mode) || self.mode != 'Quorum' || {} >= 3", nodes_in("self")))
        .message("Quorum mode needs at least 3 nodes: a smaller cluster cannot tolerate a node failure"),
    validation = Rule::new(format!("!{} || {} >= self.replicationFactor", is_quorum("self"), nodes_in("self")))
        .message("replicationFactor cannot be greater than the number of nodes"),
    validation = Rule::new(format!("has(self.mode) || {} >= 3 || !{}", nodes_in("self"), is_quorum("oldSelf")))
        .message("fewer than 3 nodes would end Quorum mode: set mode to OneLeader to accept that a failover can lose \
             acknowledged writes"),
    validation = services::plaintext_rule("any"),
    validation = services::plaintext_rule("leader"),
    validation = services::plaintext_rule("replicas"),
    validation = Rule::new(format!("!has(self.failover) || !has(self.failover.policy) || self.failover.policy != 'Automatic' || {} >= 3", nodes_in("self")))
        .message("failover.policy Automatic needs at least 3 nodes: two nodes cannot tell a failed peer from a \
             network partition")
)]
pub struct PliantClusterSpec {
    /// The replication mode. It can be changed at any time, without downtime or data loss. Defaults to Quorum with three or
    /// more nodes, and to OneLeader with fewer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,

    /// The number of database nodes, or with autoscaling the minimum. A new node becomes active once it has caught up. A node
    /// is removed only after its data is on other nodes. With nodeGroups, any nodes beyond their sum are spread over them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // The scale subresource fails without a value.
    #[schemars(range(min = 1, max = 100), extend("default" = 1))]
    pub nodes: Option<i32>,

    /// Adds nodes as the data and the week's peak load grow, and removes them again. The operator never changes the spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscaling: Option<Autoscaling>,

    /// Groups of identically configured nodes, for example one per region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(min = 1, max = 16),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub node_groups: Vec<NodeGroup>,

    /// The number of replicas of each database in Quorum mode: 3, 5 or 7, which tolerate the loss of one, two or three
    /// nodes. In OneLeader mode every node has a replica.
    #[serde(default = "default_replication_factor")]
    #[x_kube(
        validation = Rule::new("self in [3, 5, 7]").message("replicationFactor must be 3, 5 or 7: an even number adds no fault tolerance")
    )]
    pub replication_factor: i32,

    /// How a failed leader is replaced in OneLeader mode.
    #[serde(default)]
    pub failover: Failover,

    /// A one-time request to change the leader. Written by `kubectl pliant promote`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,

    /// Whether stateless servers and workers run beside the nodes. It can be changed at any time. A change restarts the nodes.
    #[serde(default)]
    pub roles: Roles,

    /// The servers, if roles is ServerWorker. Defaults to two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<Servers>,

    /// The workers, if roles is ServerWorker. Defaults to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers: Option<Workers>,

    /// The PliantDB version to run, such as 0.1.0. If version and image are both unset, the nodes run the version that
    /// was the operator's default when this spec last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$"))]
    pub version: Option<String>,

    /// The container image of the nodes. Mutually exclusive with version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512), regex(pattern = r"^[^\s]+$"))]
    pub image: Option<String>,

    /// The volume of each node.
    pub storage: Storage,

    /// The CPU and memory of each node. Defaults to requests of 100m CPU and 256Mi memory, and a memory limit of 512Mi.
    /// A change restarts the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // Kubernetes 1.31 estimates the cost of an int-or-string by the largest request, which leaves no budget for all
    // resource names or for node groups. The operator checks those.
    #[x_kube(
        validation = Rule::new("!has(self.limits) || !has(self.requests) || ['cpu', 'memory', 'ephemeral-storage'].all(name, !(name in self.requests) || !(name in self.limits) || !(type(self.requests[name]) == int ? quantity('0').add(int(self.requests[name])) : quantity(self.requests[name])).isGreaterThan(type(self.limits[name]) == int ? quantity('0').add(int(self.limits[name])) : quantity(self.limits[name])))")
            .message("requests cannot be greater than limits")
    )]
    pub resources: Option<ComputeResources>,

    /// The TLS certificate for client connections. If unset, HTTP and WebSocket are unencrypted, and QUIC uses a
    /// self-signed certificate whose fingerprint the node logs. Changing any field except names restarts the nodes.
    /// Traffic between nodes always uses mutual TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,

    /// Exposes the database outside the Kubernetes cluster. By default it is not exposed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Services>,

    /// Maintenance windows for non-urgent operations. If unset, all operations start immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,

    /// How data moves between the nodes. Defaults to automatic approval, automatic pacing and a repair delay of 10m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Rebalance>,

    /// Additions to the pods that run the nodes. A change restarts the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,

    /// Labels and annotations for the cluster's pods, PVCs, Services, Secrets, Jobs and other objects. A change restarts the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_metadata: Option<InheritedMetadata>,

    /// The other namespaces that may have PliantDatabases, PliantUsers and PliantRoles in this cluster. The first entry that
    /// selects a namespace applies. By default there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub tenants: Vec<Tenants>,

    /// Additions to the pods' ServiceAccount. A change does not restart the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<ServiceAccountTemplate>,

    /// Creates the cluster from a backup. It is ignored once the restore has finished, and in an existing cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<Bootstrap>,

    /// Encrypts the volumes' contents and the backups. It can be set only when the cluster is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,

    /// Accepts JWTs from an identity provider. A change restarts the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwt: Option<Jwt>,

    /// The IP addresses or CIDR ranges of the proxies whose X-Forwarded-For header names the client. A change restarts the
    /// nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 256),
        inner(length(max = 49), regex(pattern = r"^[0-9a-fA-F:.]+(/[1-9][0-9]{0,2})?$"))
    )]
    pub trusted_proxies: Vec<String>,

    /// Opens a port for Prometheus. A change restarts the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsPort>,

    /// If true, all pods stop, and the volumes are kept. Other changes of the spec wait until it is false again.
    #[serde(default)]
    pub hibernated: bool,

    /// If true, the operator only updates the status and changes nothing else. The nodes keep running.
    #[serde(default)]
    pub paused: bool,
}

impl PliantClusterSpec {
    /// `mode`, or its default for the number of nodes.
    pub fn desired_mode(&self) -> Mode {
        match self.mode {
            Some(mode) => mode,
            None if self.total_nodes() >= 3 => Mode::Quorum,
            None => Mode::OneLeader,
        }
    }

    /// The desired number of nodes across all groups, or with `autoscaling` the minimum.
    pub fn total_nodes(&self) -> i32 {
        let sum = self
            .node_groups
            .iter()
            .fold(0, |sum: i32, group| sum.saturating_add(group.nodes));
        self.nodes.unwrap_or(1).max(sum)
    }

    /// How [`Self::total_nodes`] is divided among `node_groups`.
    pub fn group_nodes(&self) -> Vec<i32> {
        let own = Vec::from_iter(self.node_groups.iter().map(|group| group.nodes));
        spread_nodes(&own, own.clone(), self.total_nodes())
    }
}

/// Adds or removes nodes until `counts` has `total`, keeping them in proportion to `minimums`, and none below.
pub fn spread_nodes(minimums: &[i32], mut counts: Vec<i32>, total: i32) -> Vec<i32> {
    let sum = counts
        .iter()
        .fold(0, |sum: i32, count| sum.saturating_add(*count));
    for _ in 0..total.abs_diff(sum) {
        let groups = counts.iter_mut().zip(minimums);
        let ratio = |(count, minimum): &(&mut i32, &i32)| f64::from(**count) / f64::from(**minimum);
        let by_ratio = |one: &_, other: &_| ratio(one).total_cmp(&ratio(other));
        let (chosen, change) = if total > sum {
            (groups.min_by(by_ratio), 1)
        } else {
            (
                groups
                    .filter(|(count, minimum)| **count > **minimum)
                    .max_by(by_ratio),
                -1,
            )
        };
        if let Some((count, _)) = chosen {
            *count += change;
        }
    }
    counts
}

/// [`PliantClusterSpec::total_nodes`] as a CEL expression.
fn nodes_in(spec: &str) -> String {
    format!(
        "[{spec}.nodes, has({spec}.nodeGroups) ? {spec}.nodeGroups.map(group, group.nodes).sum() : 1].max()"
    )
}

/// Whether [`PliantClusterSpec::desired_mode`] is Quorum, as a CEL expression.
fn is_quorum(spec: &str) -> String {
    format!(
        "(has({spec}.mode) ? {spec}.mode == 'Quorum' : {} >= 3)",
        nodes_in(spec)
    )
}

fn default_replication_factor() -> i32 {
    3
}
