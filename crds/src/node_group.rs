//! Nodes that are alike, as those of a region.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::{ComputeResources, GroupStorage};

/// Nodes that are alike: one StatefulSet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.storage) && has(self.storage.storageClassName) ? has(oldSelf.storage) && has(oldSelf.storage.storageClassName) && self.storage.storageClassName == oldSelf.storage.storageClassName : !(has(oldSelf.storage) && has(oldSelf.storage.storageClassName))")
        .message("storage.storageClassName of a node group cannot be changed: replace the group with one that has another name and the new class")
        .reason(Reason::FieldValueForbidden)
)]
pub struct NodeGroup {
    /// The name of the group. Its nodes are called CLUSTER-GROUP-0, CLUSTER-GROUP-1 and so on.
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,

    /// How many nodes the group has.
    #[schemars(range(min = 1, max = 100))]
    pub nodes: i32,

    /// What is said of the group's nodes, such as tier: fast. The database knows each node by these, beside group, zone
    /// and region, which it is told by itself. A change restarts the group's nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend(
        "maxProperties" = 16,
        "additionalProperties" = {"type": "string", "maxLength": 63, "pattern": "^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$"}
    ))]
    #[x_kube(
        validation = Rule::new("self.all(key, key.size() <= 63 && key.matches('^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$'))")
            .message("the name of a label is 1 to 63 letters, digits, and - _ . between them"),
        validation = Rule::new("self.all(key, !(key in ['address', 'http', 'quic', 'fingerprint', 'version', 'understands', 'machine', 'group', 'zone', 'region']))")
            .message("address, http, quic, fingerprint, version, understands, machine, group, zone and region are what is said of each node by itself")
    )]
    pub labels: BTreeMap<String, String>,

    /// Labels that a Kubernetes node must carry to run a node of this group, beside those of podTemplate.nodeSelector.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub node_selector: BTreeMap<String, String>,

    /// The CPU and memory of each node of the group. Left out: those of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ComputeResources>,

    /// The volume of each node of the group. Fields that are left out come from spec.storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<GroupStorage>,
}
