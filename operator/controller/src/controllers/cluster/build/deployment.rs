//! The Deployments of the servers and the workers. Their pods derive from a node's, so they get the same `spec.podTemplate`.

use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStrategy, RollingUpdateDeployment};
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, EnvVar, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::super::validate::{ClientCertificate, Group};
use super::pod::{self, CONFIG_VOLUME, variable};
use super::{
    ADMIN_PORT, HTTP_PORT, METRICS_PORT, QUIC_PORT, ValidCluster, arguments, config_map, metadata, names,
    scheduling, selector,
};
use crate::runtime::names::Component;

/// `None` unless the role plan has Deployments.
pub fn deployment(cluster: &ValidCluster, component: Component) -> Option<Deployment> {
    let (image, roles) = (cluster.role_plan.image.clone()?, &cluster.roles);
    let (replicas, resources) = match component {
        Component::Server => (roles.servers, &roles.server_resources),
        Component::Worker => (cluster.role_plan.workers, &roles.worker_resources),
    };
    let group = Group {
        node_selector: Default::default(),
        resources: resources.clone(),
        ..cluster.groups.first()?.clone()
    };
    let (mut template, own) = (
        pod::template(cluster, &group, ""),
        names::stateless_labels(&cluster.name, component),
    );
    let pod_metadata = template.metadata.get_or_insert_default();
    pod_metadata.labels = Some(
        own.clone()
            .into_iter()
            .chain(cluster.pod_template.labels.clone())
            .collect(),
    );
    // The Cluster Autoscaler does not evict a pod with other emptyDir volumes than these.
    let annotations = pod_metadata.annotations.get_or_insert_default();
    annotations
        .entry("cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes".into())
        .or_insert_with(|| [names::DATA_VOLUME, CONFIG_VOLUME].join(","));
    make_stateless(template.spec.as_mut()?, cluster, component, image);
    let mut metadata = metadata(cluster, names::deployment(&cluster.name, component));
    metadata.labels.get_or_insert_default().extend(own.clone());
    Some(Deployment {
        metadata,
        spec: Some(DeploymentSpec {
            replicas: Some(replicas),
            selector: selector(own),
            strategy: Some(DeploymentStrategy {
                type_: Some("RollingUpdate".into()),
                rolling_update: Some(RollingUpdateDeployment {
                    max_surge: Some(IntOrString::Int(1)),
                    max_unavailable: Some(IntOrString::Int(0)),
                }),
            }),
            template,
            ..DeploymentSpec::default()
        }),
        status: None,
    })
}

fn make_stateless(spec: &mut PodSpec, cluster: &ValidCluster, component: Component, image: String) {
    // The spec's rules for spreading pods are about the nodes.
    spec.topology_spread_constraints = None;
    let affinity = spec.affinity.get_or_insert_default();
    affinity.pod_anti_affinity = None;
    scheduling::prefer_separate_hosts(affinity, names::stateless_labels(&cluster.name, component));
    pod::remove_volumes(spec, &[super::master_key::VOLUME]);
    let volumes = spec.volumes.get_or_insert_default();
    volumes.retain(|volume| volume.name != CONFIG_VOLUME);
    // The data directory holds only a self-signed certificate. A sidecar may mount either volume.
    volumes.extend([names::DATA_VOLUME, CONFIG_VOLUME].map(|name| Volume {
        name: name.into(),
        empty_dir: Some(EmptyDirVolumeSource::default()),
        ..Volume::default()
    }));
    let Some(container) = spec.containers.first_mut() else {
        return;
    };
    container.image = Some(image);
    // A flag, because an image without roles would ignore a variable and serve an empty database.
    let role = format!("--role={}", component.name());
    container.args = Some(match &cluster.role_plan.held_identity {
        Some(held) => ["serve".to_owned(), role]
            .into_iter()
            .chain(held.flags.iter().cloned())
            .collect(),
        None => arguments::serve(cluster, &[&role]),
    });
    container.env = Some(environment(cluster, component));
    let is_server = component == Component::Server;
    let ports = container.ports.get_or_insert_default();
    ports.retain(|port| {
        [ADMIN_PORT.into(), METRICS_PORT].contains(&port.container_port)
            || (is_server && [HTTP_PORT, QUIC_PORT].contains(&port.container_port))
    });
    container.lifecycle = container.lifecycle.take().filter(|_| is_server);
}

fn environment(cluster: &ValidCluster, component: Component) -> Vec<EnvVar> {
    let pods = cluster
        .groups
        .iter()
        .flat_map(|group| (0..group.nodes).map(|ordinal| names::pod(&group.set, ordinal)));
    let storage: Vec<_> = pods
        .map(|pod| pod::admin_url(&cluster.name, &cluster.namespace, &cluster.domain, &pod))
        .collect();
    let mut own = vec![
        ("PLIANT_STORAGE", storage.join(",")),
        ("PLIANT_STORAGE_CA_FILE", pod::NODES_AUTHORITY_FILE.into()),
        ("PLIANT_TOKEN_FILE", pod::TOKEN_FILE.into()),
        ("PLIANT_DATA", pod::DATA_FOLDER.into()),
        ("PLIANT_ADMIN_LISTEN", format!("0.0.0.0:{ADMIN_PORT}")),
        (
            "PLIANT_ADMIN_CERTIFICATE_FILE",
            pod::NODES_CERTIFICATE_FILE.into(),
        ),
        ("PLIANT_ADMIN_KEY_FILE", pod::NODES_KEY_FILE.into()),
        ("PLIANT_LOG_FORMAT", "json".into()),
        ("PLIANT_SHUTDOWN_TIMEOUT", config_map::shutdown_timeout(cluster)),
    ];
    match component {
        Component::Server => own.extend([
            ("PLIANT_LISTEN", format!("0.0.0.0:{HTTP_PORT}")),
            ("PLIANT_QUIC_LISTEN", format!("0.0.0.0:{QUIC_PORT}")),
        ]),
        Component::Worker => own.push((
            "PLIANT_WORKER_CONCURRENCY",
            cluster.roles.workers.concurrency.to_string(),
        )),
    }
    if cluster.client_certificate != ClientCertificate::None {
        own.extend([
            ("PLIANT_CERTIFICATE_FILE", pod::CERTIFICATE_FILE.into()),
            ("PLIANT_KEY_FILE", pod::KEY_FILE.into()),
        ]);
    }
    own.extend(pod::ENABLED_BY_DEFAULT.map(|name| (name, "true".into())));
    let added = &cluster.pod_template.env;
    own.retain(|(name, _)| added.iter().all(|added| added.name != *name));
    let mut features: Vec<EnvVar> = pod::feature_variables(cluster).collect();
    if let Some(held) = &cluster.role_plan.held_identity {
        features.retain(|feature| !arguments::JWT_VARIABLES.contains(&feature.name.as_str()));
        for (name, value) in &held.variables {
            if added.iter().all(|added| added.name != *name) {
                own.push((name.as_str(), value.clone()));
            }
        }
    }
    own.into_iter()
        .map(|(name, value)| variable(name, value))
        .chain(features)
        .chain(added.iter().cloned())
        .collect()
}
