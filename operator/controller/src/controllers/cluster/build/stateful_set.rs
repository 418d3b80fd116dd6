//! The StatefulSet of a node group.

use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec, StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PodTemplateSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pliant_crds::{Quantity, Retention};

use super::super::sizing::SIZE_ANNOTATION;
use super::super::validate::Group;
use super::{ValidCluster, inheriting, metadata, names, selector};

/// The parameters that differ between a cluster's StatefulSets.
#[derive(Clone, Debug)]
pub struct StatefulSetParams<'a> {
    /// The name of the StatefulSet.
    pub set: &'a str,
    /// The group's name, if the spec has node groups.
    pub group: Option<&'a str>,
    /// The current replica count, including nodes that are still draining.
    pub replicas: i32,
    /// The size in the claim template. It is the group's size unless the expansion was refused.
    pub claim_size: &'a Quantity,
    /// The storage class in the claim template.
    pub storage_class_name: Option<&'a str>,
    pub template: PodTemplateSpec,
    /// The existing StatefulSet, whose claim template keeps its metadata.
    pub live: Option<&'a StatefulSet>,
}

pub fn stateful_set(cluster: &ValidCluster, params: StatefulSetParams<'_>) -> StatefulSet {
    let labels = names::group_labels(&cluster.name, params.group);
    let group = cluster.groups.iter().find(|group| group.set == params.set);
    let size = group.and_then(|group| serde_json::to_string(group.size_record.as_ref()?).ok());
    let mut claim = claim_template(cluster, params.claim_size, params.storage_class_name);
    let live = params
        .live
        .and_then(|live| live.spec.as_ref()?.volume_claim_templates.as_ref()?.first());
    if let Some(live) = live {
        claim.metadata = live.metadata.clone();
    }
    StatefulSet {
        metadata: ObjectMeta {
            annotations: size.map(|size| [(SIZE_ANNOTATION.to_owned(), size)].into()),
            labels: Some(labels.clone()),
            ..metadata(cluster, params.set.to_string())
        },
        spec: Some(StatefulSetSpec {
            replicas: Some(params.replicas),
            service_name: Some(names::nodes_service(&cluster.name)),
            selector: selector(labels),
            // Nodes can start in any order.
            pod_management_policy: Some("Parallel".into()),
            // The operator alone decides when a node restarts.
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("OnDelete".into()),
                rolling_update: None,
            }),
            template: params.template,
            volume_claim_templates: Some(vec![claim]),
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

/// The PVC that the StatefulSet would create for the first node of a group, but owned by the cluster.
pub fn first_pvc(cluster: &ValidCluster, group: &Group) -> PersistentVolumeClaim {
    let metadata = ObjectMeta {
        labels: Some(names::group_labels(&cluster.name, group.name.as_deref())),
        ..metadata(cluster, names::pvc(&names::pod(&group.set, 0)))
    };
    PersistentVolumeClaim {
        metadata: inheriting(cluster, metadata),
        ..claim_template(cluster, &group.volume_size, group.storage_class_name.as_deref())
    }
}

fn claim_template(cluster: &ValidCluster, size: &Quantity, class: Option<&str>) -> PersistentVolumeClaim {
    let metadata = ObjectMeta {
        name: Some(names::DATA_VOLUME.into()),
        labels: Some(names::labels(&cluster.name)),
        ..ObjectMeta::default()
    };
    PersistentVolumeClaim {
        metadata: inheriting(cluster, metadata),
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
