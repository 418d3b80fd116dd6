//! `PliantDatabase`: one database of a cluster, the placement of its replicas and its schema.

pub(crate) mod function;
pub(crate) mod schema;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    DatabaseBootstrap, Function, FunctionStatus, RawObject, RestoreStatus, SchemaStatus, SchemaVersion,
    Subject,
};

/// The desired state of the database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantDatabase",
    namespaced,
    derive = "PartialEq",
    doc = "One database in a PliantCluster. The operator creates or adopts it, and sets its replication factor, placement rule and schema.",
    status = "PliantDatabaseStatus",
    shortname = "pld",
    category = "pliant",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster", description = "The PliantCluster"),
    printcolumn(name = "Shards", type_ = "integer", json_path = ".status.shards", description = "The number of shards"),
    printcolumn(name = "Replicas", type_ = "integer", json_path = ".status.replicationFactor", description = "The replication factor"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether the database exists and has this rule"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason", description = "The reason of the Ready condition"),
    printcolumn(name = "Placed", type_ = "string", json_path = ".status.conditions[?(@.type==\"Placed\")].status", description = "Whether the replicas are on eligible nodes"),
    printcolumn(name = "Schema", type_ = "string", json_path = ".status.conditions[?(@.type==\"SchemaReady\")].reason", description = "The reason of the SchemaReady condition"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("has(self.spec.name) || size(self.metadata.name) <= 63")
        .message("a database name has at most 63 characters: shorten metadata.name or set spec.name")
)]
#[x_kube(
    validation = Rule::new("self.cluster == oldSelf.cluster").message("cluster is immutable: create another PliantDatabase"),
    validation = Rule::new("has(self.clusterNamespace) == has(oldSelf.clusterNamespace) && (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)")
        .message("clusterNamespace is immutable: create another PliantDatabase"),
    validation = Rule::new("has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)")
        .message("name is immutable: create another PliantDatabase"),
    validation = Rule::new("has(self.slots) == has(oldSelf.slots) && (!has(self.slots) || self.slots == oldSelf.slots)")
        .message("slots is immutable: create another PliantDatabase"),
    validation = Rule::new("!has(self.shards) || !has(self.maxShards) || self.shards <= self.maxShards")
        .message("shards must not exceed maxShards")
)]
pub struct PliantDatabaseSpec {
    /// The PliantCluster. Immutable.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster: String,

    /// The namespace of the PliantCluster, whose spec.tenants must select this namespace. Defaults to this namespace. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub cluster_namespace: Option<String>,

    /// The name of the database. Defaults to metadata.name. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub name: Option<String>,

    /// The initial and minimum number of shards. In OneLeader mode, a database has one shard, and the minimum applies from
    /// the next switch to Quorum mode. If omitted, a new database starts with one shard, and an existing one keeps its minimum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 256))]
    pub shards: Option<i32>,

    /// The most shards that splits may make; 1 keeps the database whole. A database that has more is merged in the next
    /// maintenance windows. Removing this field removes the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 256))]
    pub max_shards: Option<i32>,

    /// How many read replicas each shard gets in Quorum mode: Auto, or a number. A read replica is a copy that serves linearizable
    /// reads and does not vote. With Auto, the default, the cluster adds them when reads limit its capacity. They are added and removed
    /// in maintenance windows, but 0 removes them at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("type(self) == int ? self >= 0 && self <= 65535 : self == 'Auto'")
        .message("readReplicas must be Auto or a number from 0 to 65535"))]
    pub read_replicas: Option<IntOrString>,

    /// The number of hash slots. It does not limit the shards, because they can divide a slot.
    /// Defaults to 16, or to 64 for more than 16 shards. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 256))]
    pub slots: Option<i32>,

    /// The number of replicas in Quorum mode: 3, 5 or 7. Defaults to the cluster's replication factor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self in [3, 5, 7]").message("replicationFactor must be 3, 5 or 7"))]
    pub replication_factor: Option<i32>,

    /// Which nodes get the replicas in Quorum mode. By default they spread over zones, then over Kubernetes nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,

    /// The declared schema: version, collections, endpoints and migration, as in the file for `pliant-node schema apply`.
    /// The nodes validate it, and the SchemaReady condition reports errors. If omitted, the database keeps its schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<RawObject>,

    /// The WebAssembly functions that back endpoints. The FunctionsReady condition reports errors. Removing an entry deletes
    /// its function.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub functions: Vec<Function>,

    /// Restores the database from a backup if it is missing, instead of creating it empty. It never overwrites a database.
    /// Tenants cannot set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<DatabaseBootstrap>,

    /// What happens to the data when this resource is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

impl PliantDatabase {
    /// The database that it manages.
    pub fn subject(&self) -> Subject<'_> {
        let spec = &self.spec;
        Subject::new(
            &self.metadata,
            &spec.cluster,
            spec.cluster_namespace.as_deref(),
            spec.name.as_deref(),
        )
    }
}

/// Which nodes get the replicas of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Placement {
    /// A CEL expression over node.name and node.labels, such as node.labels.region == 'eu'. Only nodes for which it is
    /// true get a replica. The labels are zone, region, machine (the Kubernetes node), group and those of the node
    /// group. Requires Quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub filter: Option<String>,

    /// A CEL expression like filter. Nodes for which it is true are chosen first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub prefer: Option<String>,

    /// The node label over whose values the replicas spread. Defaults to zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub spread_by: Option<String>,
}

/// What happens to the data when its `PliantDatabase` is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// The database and its placement rule stay.
    #[default]
    Retain,
    /// The database is deleted, unless another PliantDatabase names it.
    Delete,
}

/// The observed state of the database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PliantDatabaseStatus {
    /// The generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Ready, Placed and, with spec.schema, SchemaReady. docs/reference/conditions.md lists their reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,

    /// The name in the cluster, which applications use. A tenant's starts with its namespace and two underscores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database_name: Option<String>,

    /// The status.cluster of the PliantCluster in which the database was last seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,

    /// The progress or result of spec.bootstrap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreStatus>,

    /// The number of shards that the database has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<i32>,

    /// The spec.maxShards that the operator has set. Without one, it keeps a limit that was set through the admin API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_shards: Option<i32>,

    /// The spec.readReplicas that the operator has set. Without one, it keeps a number that was set through the admin API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_replicas: Option<IntOrString>,

    /// The effective replication factor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<i32>,

    /// How the spec's placement rule applies to each node, also if the rule was refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodePlacement>,

    /// The schema that the database serves. Present only with spec.schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<SchemaStatus>,

    /// The last 100 versions that spec.schema has had, ending with the current one. The operator uses them to detect that
    /// a database lacks a migration, as after a restore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_history: Vec<SchemaVersion>,

    /// The functions that this resource has deployed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub functions: Vec<FunctionStatus>,
}

/// How a placement rule applies to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodePlacement {
    /// The node name.
    pub name: String,
    /// Why the node gets no replica. Absent if it is eligible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excluded: Option<String>,
    /// Whether prefer is true for the node.
    #[serde(default)]
    pub preferred: bool,
    /// The node's value of the spreadBy label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// Whether the node has a voting replica of any shard.
    #[serde(default)]
    pub has_replica: bool,
}
