//! Per-database placement in the admin API, under `/admin/v1/cluster`.
//!
//! | Method | Path | Request | Response |
//! |---|---|---|---|
//! | `GET` | `…/databases/{name}/placement` | | [`Explanation`] |
//! | `PUT` | `…/databases/{name}/placement` | [`Placement`] | [`Explanation`] |
//! | `DELETE` | `…/databases/{name}` | | |
//! | `PUT` | `…/nodes/{name}/topology` | [`Topology`] | |
//!
//! `PUT …/placement` takes `?create=true`, which creates a missing database on the nodes that the rule selects, and
//! `?dryRun=true`, which changes nothing and reports a refusal in [`Explanation::refusal`] instead of as an error.
//! `?shards=` and `?slots=` set the layout of the new database. For an existing database, `shards` sets the
//! minimum, and `slots` must match.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::DatabaseName;

/// Where the replicas of one database go in quorum mode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Placement {
    /// 3, 5 or 7. Defaults to the cluster's replication factor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u8>,
    /// A CEL expression over `node.name` and `node.labels`. Only nodes for which it is true get a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// A CEL expression like `filter`. Nodes for which it is true are chosen first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefer: Option<String>,
    /// The node attribute over whose values the replicas spread, before they spread over machines. Defaults to `zone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread_by: Option<String>,
}

/// How a placement rule applies to each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    /// The database.
    pub database: DatabaseName,
    /// The number of shards. `None` if the database does not exist, or the node predates shards.
    #[serde(default)]
    pub shards: Option<u16>,
    /// The number of slots. `None` in the same cases as `shards`.
    #[serde(default)]
    pub slots: Option<u16>,
    /// The minimum number of shards. `None` if the database does not exist.
    #[serde(default)]
    pub minimum_shards: Option<u16>,
    /// The rule.
    pub placement: Placement,
    /// The replication factor in effect.
    pub replication_factor: u8,
    /// Why the rule cannot be met, and the fix.
    pub refusal: Option<String>,
    /// Whether the database exists, is settled, and has its replicas only on eligible nodes.
    pub satisfied: bool,
    /// Every node of the cluster.
    pub nodes: Vec<NodeExplanation>,
}

/// How a placement rule applies to one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeExplanation {
    /// The node's name.
    pub name: String,
    /// Why the node gets no replica; `None` if it is eligible.
    pub excluded: Option<String>,
    /// Whether `prefer` is true for the node.
    pub preferred: bool,
    /// The node's value of the `spreadBy` attribute.
    pub domain: Option<String>,
    /// Whether the node has a voting replica of any shard now.
    pub has_replica: bool,
}

/// Attributes that a node cannot find out itself, such as its zone. The node's own attributes take precedence.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// Replaces the attributes that were set this way before. They appear in [`super::NodeStatus::attributes`].
    pub attributes: BTreeMap<String, String>,
}
