//! The nodes' persistent volumes.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Quantity;

/// The volume of each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.storageClassName) == has(oldSelf.storageClassName) && (!has(self.storageClassName) || self.storageClassName == oldSelf.storageClassName)")
        .message("storageClassName cannot be changed, because a volume's storage class is immutable. Create a \
             PliantCluster with the new class and copy the documents over")
        .reason(Reason::FieldValueForbidden),
    validation = Rule::new("!has(self.maxSize) || !quantity(self.maxSize).isLessThan(quantity(self.size))")
        .message("maxSize cannot be less than size: raise maxSize, or remove it")
)]
pub struct Storage {
    /// The size of each node's volume, such as 10Gi. It can be increased if the storage class sets
    /// allowVolumeExpansion. Existing volumes cannot shrink.
    #[x_kube(
        validation = Rule::new("!quantity(self).isLessThan(quantity('256Mi'))").message("size must be at least 256Mi: the node reserves at least 64Mi of free space")
    )]
    pub size: Quantity,

    /// The size up to which volumes grow by themselves, before they are 70 % full. The storage class must set
    /// allowVolumeExpansion. It also applies to node groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_size: Option<Quantity>,

    /// The storage class of the volumes. Defaults to the Kubernetes cluster's default class. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,

    /// What happens to the volumes when this PliantCluster is deleted. Retain keeps them, and a new PliantCluster with
    /// the same name reuses the data. Delete deletes the volumes and their data.
    #[serde(default)]
    pub retention: Retention,
}

/// The volume of each node of a node group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupStorage {
    /// The size of each volume, such as 10Gi. A larger size expands the volumes; a smaller one applies only to new volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(
        validation = Rule::new("!quantity(self).isLessThan(quantity('256Mi'))").message("size must be at least 256Mi: the node reserves at least 64Mi of free space")
    )]
    pub size: Option<Quantity>,

    /// The storage class of the volumes. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

/// What happens to the volumes of a cluster that is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Retention {
    /// The volumes and their data are kept.
    #[default]
    Retain,
    /// The volumes and their data are deleted.
    Delete,
}
