//! Builds a cluster's objects from a [`ValidCluster`]. Infallible and free of I/O.

mod arguments;
mod config_map;
mod deployment;
mod job;
mod master_key;
mod pod;
mod pod_disruption_budget;
mod previous_release;
mod scheduling;
mod secret;
mod security;
mod service_account;
mod services;
mod stateful_set;
mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Service, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

pub use arguments::IdentitySettings;
pub use config_map::{RECORD_KEY, config_map, record};
pub use deployment::deployment;
pub use job::{JobBase, archiver, job};
pub use master_key::master_key_of;
pub use pod::{CONTAINER, RESERVED_FOLDERS, RESERVED_VOLUMES, is_storage, serves_tls};
pub use pod_disruption_budget::{max_unavailable, node_budget, server_budget};
pub use previous_release::with_current_keys;
pub use secret::{TOKEN_KEY, admin_secret};
pub use services::{awaits_address, client_urls, endpoint};
pub use stateful_set::{StatefulSetParams, first_pvc, stateful_set};
pub use task::Task;

use super::plan::release::Release;
use super::validate::{Group, ValidCluster};
use crate::runtime::{inheritance, names};

/// The port of HTTP and WebSocket.
pub const HTTP_PORT: i32 = 6480;
const QUIC_PORT: i32 = 6481;
/// The port for traffic between nodes.
const NODES_PORT: i32 = 6482;
/// The port of administration and metrics.
pub const ADMIN_PORT: u16 = 6483;

/// The optional port for Prometheus.
const METRICS_PORT: i32 = 6484;

/// The objects that can change without restarting a node.
pub struct AuxiliaryObjects {
    pub service_account: ServiceAccount,
    pub services: [Service; 4],
}

/// Builds the auxiliary objects. `live` are the cluster's existing Services.
pub fn auxiliary_objects(cluster: &ValidCluster, live: &[Service]) -> AuxiliaryObjects {
    AuxiliaryObjects {
        service_account: service_account::build(cluster),
        services: services::build(cluster, live),
    }
}

/// Builds the configuration and pod template of a group.
pub fn release(cluster: &ValidCluster, group: &Group) -> Release {
    let config = config_map::text(cluster);
    let template = pod::template(cluster, group, &config_map::name(&cluster.name, &config));
    Release { config, template }
}

pub fn node_image(stateful_set: &StatefulSet) -> Option<&str> {
    let pod = stateful_set.spec.as_ref()?.template.spec.as_ref()?;
    pod.containers
        .iter()
        .find(|container| container.name == pod::CONTAINER)?
        .image
        .as_deref()
}

/// The metadata of an object that the cluster owns, so that it is garbage-collected with the cluster.
pub fn metadata(cluster: &ValidCluster, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: Some(cluster.namespace.clone()),
        labels: Some(names::labels(&cluster.name)),
        owner_references: Some(vec![cluster.owner.clone()]),
        ..ObjectMeta::default()
    }
}

/// For an object that is created once. `runtime::apply` does this for all others.
pub fn inheriting(cluster: &ValidCluster, mut metadata: ObjectMeta) -> ObjectMeta {
    inheritance::inherit(&mut metadata, &cluster.inherited);
    metadata
}

fn selector(labels: BTreeMap<String, String>) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels),
        match_expressions: None,
    }
}
