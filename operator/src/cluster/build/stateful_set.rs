//! The nodes, each with a volume of its own.

use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec, StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PodTemplateSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pliant_crds::{Quantity, Retention};

use super::{ValidCluster, metadata, names, selector};

/// What differs from one StatefulSet of a cluster to the other.
#[derive(Clone, Debug)]
pub struct Nodes<'a> {
    /// The name of the StatefulSet.
    pub set: &'a str,
    /// What the owner calls the group, if there are several.
    pub group: Option<&'a str>,
    /// How many nodes there are to be now.
    pub replicas: i32,
    /// The size in the claim template, which is the group's unless the storage class refuses to grow to it.
    pub claim_size: &'a Quantity,
    /// The storage class in the claim template.
    pub storage_class_name: Option<&'a str>,
    /// What they run.
    pub template: PodTemplateSpec,
}

/// Builds the nodes of a group.
pub fn stateful_set(cluster: &ValidCluster, nodes: Nodes<'_>) -> StatefulSet {
    let labels = names::group_labels(&cluster.name, nodes.group);
    StatefulSet {
        metadata: ObjectMeta {
            labels: Some(labels.clone()),
            ..metadata(cluster, nodes.set.to_string())
        },
        spec: Some(StatefulSetSpec {
            replicas: Some(nodes.replicas),
            service_name: Some(names::nodes_service(&cluster.name)),
            selector: selector(labels),
            // A node does not need the one before it in order to start.
            pod_management_policy: Some("Parallel".into()),
            // The operator alone decides when a node restarts.
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("OnDelete".into()),
                rolling_update: None,
            }),
            template: nodes.template,
            volume_claim_templates: Some(vec![claim_template(
                cluster,
                nodes.claim_size,
                nodes.storage_class_name,
            )]),
            persistent_volume_claim_retention_policy: Some(StatefulSetPersistentVolumeClaimRetentionPolicy {
                when_deleted: Some(
                    match cluster.retention {
                        Retention::Retain => "Retain",
                        Retention::Delete => "Delete",
                    }
                    .into(),
                ),
                when_scaled: Some("Retain".into()),
            }),
            ..StatefulSetSpec::default()
        }),
        status: None,
    }
}

fn claim_template(cluster: &ValidCluster, size: &Quantity, class: Option<&str>) -> PersistentVolumeClaim {
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(names::DATA_VOLUME.into()),
            labels: Some(names::labels(&cluster.name)),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            storage_class_name: class.map(String::from),
            resources: Some(VolumeResourceRequirements {
                requests: Some([("storage".to_string(), size.clone().into())].into()),
                limits: None,
            }),
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    }
}
