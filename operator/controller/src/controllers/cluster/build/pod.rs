//! The nodes' pod template.

use k8s_openapi::api::core::v1::{
    ConfigMapVolumeSource, Container, ContainerPort, EnvVar, EnvVarSource, HTTPGetAction, KeyToPath,
    Lifecycle, LifecycleHandler, ObjectFieldSelector, PodSpec, PodTemplateSpec, Probe, SecretVolumeSource,
    SleepAction, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::super::validate::{ClientCertificate, Group};
use super::{
    ADMIN_PORT, HTTP_PORT, METRICS_PORT, NODES_PORT, QUIC_PORT, ValidCluster, arguments, config_map,
    master_key, names, scheduling, security,
};
use crate::runtime::names::{REGION_LABEL, ZONE_LABEL};

pub const CONTAINER: &str = "node";

const VOLUME_FOLDER: &str = "/var/lib/pliantdb";
/// A subdirectory, because the root of a file system has entries such as `lost+found`.
pub(super) const DATA_FOLDER: &str = "/var/lib/pliantdb/data";
pub(super) const CONFIG_VOLUME: &str = "config";
const CONFIG_FOLDER: &str = "/etc/pliantdb/config";
pub(super) const ADMIN_VOLUME: &str = "admin";
const ADMIN_FOLDER: &str = "/etc/pliantdb/admin";
pub(super) const TOKEN_FILE: &str = "/etc/pliantdb/admin/token";

pub(super) const TLS_VOLUME: &str = "tls";
const TLS_FOLDER: &str = "/etc/pliantdb/tls";
pub(super) const CERTIFICATE_FILE: &str = "/etc/pliantdb/tls/tls.crt";
pub(super) const KEY_FILE: &str = "/etc/pliantdb/tls/tls.key";

pub(super) const NODES_VOLUME: &str = "nodes";
const NODES_FOLDER: &str = "/etc/pliantdb/nodes";
pub(super) const NODES_CERTIFICATE_FILE: &str = "/etc/pliantdb/nodes/tls.crt";
pub(super) const NODES_KEY_FILE: &str = "/etc/pliantdb/nodes/tls.key";
pub(super) const NODES_AUTHORITY_FILE: &str = "/etc/pliantdb/nodes/ca.crt";

/// The volumes that the operator adds, or may add later.
pub const RESERVED_VOLUMES: [&str; 5] = [
    names::DATA_VOLUME,
    CONFIG_VOLUME,
    ADMIN_VOLUME,
    NODES_VOLUME,
    TLS_VOLUME,
];
/// The mount paths of those volumes.
pub const RESERVED_FOLDERS: [&str; 5] = [
    VOLUME_FOLDER,
    CONFIG_FOLDER,
    ADMIN_FOLDER,
    NODES_FOLDER,
    TLS_FOLDER,
];

/// Node settings that the spec may override. They are variables because older nodes ignore an unknown variable, but
/// refuse an unknown configuration key.
pub(super) const ENABLED_BY_DEFAULT: [&str; 2] = ["PLIANT_DUAL_STACK", "PLIANT_TRANSFER_ON_SHUTDOWN"];

/// How long a terminating pod keeps serving, so that proxies withdraw its endpoint before the listeners close.
pub(super) fn pre_stop_seconds(cluster: &ValidCluster) -> i64 {
    (cluster.termination_grace_period_seconds / 3).min(5)
}

/// The pod template of a group. `config` is the name of its ConfigMap.
pub(super) fn template(cluster: &ValidCluster, group: &Group, config: &str) -> PodTemplateSpec {
    let additions = &cluster.pod_template;
    let mut node_selector = additions.node_selector.clone();
    node_selector.extend(group.node_selector.clone());
    let mut labels = names::group_labels(&cluster.name, group.name.as_deref());
    labels.extend(
        cluster
            .version
            .clone()
            .map(|version| (names::VERSION_LABEL.to_string(), version)),
    );
    labels.extend(additions.labels.clone());
    // The pods have no owner while their StatefulSet is recreated.
    let mut annotations = names::no_prune_annotations();
    annotations.extend(additions.annotations.clone());
    let sidecars = cluster.pod_additions.sidecars.iter().map(security::with_default);
    let init_containers = cluster
        .pod_additions
        .init_containers
        .iter()
        .map(security::with_default);
    PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some(labels),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        }),
        spec: Some(PodSpec {
            service_account_name: Some(names::main(&cluster.name)),
            automount_service_account_token: Some(false),
            enable_service_links: Some(false),
            security_context: Some(security::pod(cluster)),
            termination_grace_period_seconds: Some(cluster.termination_grace_period_seconds),
            init_containers: some_unless_empty(&init_containers.collect()),
            containers: [container(cluster, group)].into_iter().chain(sidecars).collect(),
            volumes: Some(volumes(cluster, config)),
            node_selector: some_unless_empty(&node_selector),
            tolerations: some_unless_empty(&additions.tolerations),
            affinity: scheduling::affinity(cluster),
            topology_spread_constraints: Some(scheduling::spread_constraints(cluster)),
            priority_class_name: additions.priority_class_name.clone(),
            image_pull_secrets: some_unless_empty(&additions.image_pull_secrets),
            ..PodSpec::default()
        }),
    }
}

fn container(cluster: &ValidCluster, group: &Group) -> Container {
    let ports = [
        port("http", HTTP_PORT, "TCP"),
        port("quic", QUIC_PORT, "UDP"),
        port("nodes", NODES_PORT, "UDP"),
        port("admin", ADMIN_PORT.into(), "TCP"),
    ];
    let metrics = cluster
        .has_metrics_port
        .then(|| port("metrics", METRICS_PORT, "TCP"));
    let config = format!("{CONFIG_FOLDER}/{}", config_map::FILE);
    Container {
        name: CONTAINER.into(),
        image: Some(cluster.image.clone()),
        args: Some(arguments::serve(cluster, &["--config", &config])),
        env: Some(environment(cluster, group)),
        ports: Some(ports.into_iter().chain(metrics).collect()),
        resources: Some(group.resources.clone()),
        security_context: Some(security::node()),
        lifecycle: Some(Lifecycle {
            pre_stop: Some(LifecycleHandler {
                sleep: Some(SleepAction {
                    seconds: pre_stop_seconds(cluster),
                }),
                ..LifecycleHandler::default()
            }),
            ..Lifecycle::default()
        }),
        // Replaying a long log after a crash is slow, so allow ten minutes.
        startup_probe: Some(probe("/healthz", 2, 300)),
        readiness_probe: Some(probe("/readyz", 2, 2)),
        // Allow a minute: a restart fixes a hung process, but not a busy one.
        liveness_probe: Some(probe("/healthz", 10, 6)),
        // Lets the operator quote the end of a failed node's log in the status.
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        volume_mounts: Some(mounts(cluster)),
        ..Container::default()
    }
}

/// The node's environment, including its name, advertised address and attributes.
fn environment(cluster: &ValidCluster, group: &Group) -> Vec<EnvVar> {
    let (service, namespace, domain) = (
        names::nodes_service(&cluster.name),
        &cluster.namespace,
        &cluster.domain,
    );
    let named = group.name.iter().map(|name| format!("group={name}"));
    let topology = [
        format!("{}=$(PLIANT_MACHINE)", names::MACHINE_ATTRIBUTE),
        "zone=$(PLIANT_ZONE)".to_string(),
        "region=$(PLIANT_REGION)".to_string(),
    ];
    let given = group.labels.iter().map(|(name, value)| format!("{name}={value}"));
    let attributes: Vec<String> = named.chain(topology).chain(given).collect();
    let own = [
        from_pod_field("PLIANT_NODE_NAME", "metadata.name".into()),
        from_pod_field("PLIANT_MACHINE", "spec.nodeName".into()),
        from_pod_field("PLIANT_ZONE", format!("metadata.labels['{ZONE_LABEL}']")),
        from_pod_field("PLIANT_REGION", format!("metadata.labels['{REGION_LABEL}']")),
        variable(
            "PLIANT_ADVERTISE",
            format!("$(PLIANT_NODE_NAME).{service}.{namespace}.svc.{domain}"),
        ),
        variable("PLIANT_NODE_ATTRIBUTES", attributes.join(",")),
        // These let `pliant-node shell` and `pliant-node cluster` find the local node.
        variable("PLIANT_DATA", DATA_FOLDER.into()),
        variable("PLIANT_TOKEN_FILE", TOKEN_FILE.into()),
        variable("PLIANT_ADMIN", format!("https://localhost:{ADMIN_PORT}")),
        variable("PLIANT_ADMIN_AUTHORITY", NODES_AUTHORITY_FILE.into()),
    ];
    let certificate = (cluster.client_certificate != ClientCertificate::None)
        .then(|| variable("PLIANT_CERTIFICATE_FILE", CERTIFICATE_FILE.into()));
    let added = &cluster.pod_template.env;
    let defaults = ENABLED_BY_DEFAULT
        .into_iter()
        .filter(|name| added.iter().all(|added| added.name != *name));
    own.into_iter()
        .chain(certificate)
        .chain(cluster.encryption.iter().flat_map(master_key::variables))
        .chain(feature_variables(cluster))
        .chain(cluster.role_plan.has_storage_nodes.then(storage_role))
        .chain(defaults.map(|name| variable(name, "true".into())))
        .chain(added.iter().cloned())
        .collect()
}

/// The variables of `spec.jwt` and `spec.metrics`, which also apply to servers and workers.
pub(super) fn feature_variables(cluster: &ValidCluster) -> impl Iterator<Item = EnvVar> {
    let jwt = cluster.jwt.as_ref();
    let settings = [
        ("PLIANT_JWKS_FILE", jwt.and_then(|jwt| jwt.jwks_url.clone())),
        ("PLIANT_JWT_AUDIENCE", jwt.map(|jwt| jwt.audience.clone())),
        ("PLIANT_JWT_ISSUER", jwt.and_then(|jwt| jwt.issuer.clone())),
        (
            "PLIANT_METRICS_LISTEN",
            cluster
                .has_metrics_port
                .then(|| format!("0.0.0.0:{METRICS_PORT}")),
        ),
    ];
    // The kubelet would expand `$(NAME)`.
    settings
        .into_iter()
        .filter_map(|(name, value)| Some(variable(name, value?.replace('$', "$$"))))
}

/// The URL of a node's admin listener.
pub(super) fn admin_url(cluster: &str, namespace: &str, domain: &str, pod: &str) -> String {
    let service = names::nodes_service(cluster);
    format!("https://{pod}.{service}.{namespace}.svc.{domain}:{ADMIN_PORT}")
}

/// Removes volumes from a pod, and their mounts from its first container.
pub(super) fn remove_volumes(spec: &mut PodSpec, names: &[&str]) {
    spec.volumes
        .get_or_insert_default()
        .retain(|volume| !names.contains(&volume.name.as_str()));
    if let Some(mounts) = spec
        .containers
        .first_mut()
        .and_then(|container| container.volume_mounts.as_mut())
    {
        mounts.retain(|mount| !names.contains(&mount.name.as_str()));
    }
}

/// Whether the node of a pod runs no tasks.
pub fn is_storage(pod: &PodSpec) -> bool {
    let node = pod
        .containers
        .iter()
        .filter(|container| container.name == CONTAINER);
    node.flat_map(|node| node.env.iter().flatten())
        .any(|found| *found == storage_role())
}

/// Whether a pod has the certificate for clients.
pub fn serves_tls(pod: &PodSpec) -> bool {
    pod.volumes
        .iter()
        .flatten()
        .any(|volume| volume.name == TLS_VOLUME)
}

fn storage_role() -> EnvVar {
    variable("PLIANT_ROLE", "storage".into())
}

pub(super) fn variable(name: &str, value: String) -> EnvVar {
    EnvVar {
        name: name.into(),
        value: Some(value),
        value_from: None,
    }
}

fn from_pod_field(name: &str, field_path: String) -> EnvVar {
    EnvVar {
        name: name.into(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                api_version: Some("v1".into()),
                field_path,
            }),
            ..EnvVarSource::default()
        }),
    }
}

fn mounts(cluster: &ValidCluster) -> Vec<VolumeMount> {
    let has_certificate = cluster.client_certificate != ClientCertificate::None;
    let tls = has_certificate.then(|| mount(TLS_VOLUME, TLS_FOLDER, true));
    let always = [
        mount(names::DATA_VOLUME, VOLUME_FOLDER, false),
        mount(CONFIG_VOLUME, CONFIG_FOLDER, true),
        mount(ADMIN_VOLUME, ADMIN_FOLDER, true),
        mount(NODES_VOLUME, NODES_FOLDER, true),
    ];
    let key = cluster
        .encryption
        .as_ref()
        .map(|_| mount(master_key::VOLUME, master_key::FOLDER, true));
    let added = cluster.pod_additions.volume_mounts.iter().cloned();
    always.into_iter().chain(tls).chain(key).chain(added).collect()
}

fn volumes(cluster: &ValidCluster, config: &str) -> Vec<Volume> {
    let secret = |name: &str, secret: String| Volume {
        name: name.into(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(secret),
            // Not world-readable.
            default_mode: Some(0o440),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    };
    let always = [
        Volume {
            name: CONFIG_VOLUME.into(),
            config_map: Some(ConfigMapVolumeSource {
                name: config.into(),
                ..ConfigMapVolumeSource::default()
            }),
            ..Volume::default()
        },
        secret(ADMIN_VOLUME, names::admin_secret(&cluster.name)),
        secret(NODES_VOLUME, names::node_certificate(&cluster.name)),
    ];
    let tls = cluster.client_certificate.secret(&cluster.name);
    let tls = tls.map(|name| secret(TLS_VOLUME, name));
    let key = cluster.encryption.as_ref().map(master_key::volume);
    let added = cluster.pod_additions.volumes.iter().cloned();
    always.into_iter().chain(tls).chain(key).chain(added).collect()
}

/// Restricts a Secret volume to one key.
pub(super) fn project(volume: &mut Volume, key: &str, path: &str) {
    volume.secret.get_or_insert_default().items = Some(vec![KeyToPath {
        key: key.into(),
        path: path.into(),
        mode: None,
    }]);
}

fn probe(path: &str, period_seconds: i32, failure_threshold: i32) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.into()),
            // Not the client port, where probes would queue at the connection limit.
            port: IntOrString::String("admin".into()),
            scheme: Some("HTTPS".into()),
            ..HTTPGetAction::default()
        }),
        period_seconds: Some(period_seconds),
        failure_threshold: Some(failure_threshold),
        timeout_seconds: Some(5),
        ..Probe::default()
    }
}

fn port(name: &str, port: i32, protocol: &str) -> ContainerPort {
    ContainerPort {
        name: Some(name.into()),
        container_port: port,
        protocol: Some(protocol.into()),
        ..ContainerPort::default()
    }
}

pub(super) fn mount(name: &str, path: &str, read_only: bool) -> VolumeMount {
    VolumeMount {
        name: name.into(),
        mount_path: path.into(),
        read_only: read_only.then_some(true),
        ..VolumeMount::default()
    }
}

/// Omits empty values. The API server drops them, so they would look like a change on every apply.
fn some_unless_empty<T: Clone + Default + PartialEq>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}
