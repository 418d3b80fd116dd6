//! What runs in a node's pod.

use k8s_openapi::api::core::v1::{
    Capabilities, ConfigMapVolumeSource, Container, ContainerPort, EnvVar, EnvVarSource, HTTPGetAction,
    ObjectFieldSelector, PodSecurityContext, PodSpec, PodTemplateSpec, Probe, SeccompProfile,
    SecretVolumeSource, SecurityContext, TopologySpreadConstraint, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::super::names::{REGION_LABEL, ZONE_LABEL};
use super::super::validate::{ClientCertificate, Group};
use super::{ADMIN_PORT, HTTP_PORT, NODES_PORT, QUIC_PORT, ValidCluster, config_map, names, selector};

/// The node's container.
pub const CONTAINER: &str = "node";

const VOLUME_FOLDER: &str = "/var/lib/pliantdb";
/// A folder below the volume's root: a file system keeps things of its own in its root.
pub(super) const DATA_FOLDER: &str = "/var/lib/pliantdb/data";
const CONFIG_VOLUME: &str = "config";
const CONFIG_FOLDER: &str = "/etc/pliantdb/config";
const ADMIN_VOLUME: &str = "admin";
const ADMIN_FOLDER: &str = "/etc/pliantdb/admin";
pub(super) const TOKEN_FILE: &str = "/etc/pliantdb/admin/token";

const TLS_VOLUME: &str = "tls";
const TLS_FOLDER: &str = "/etc/pliantdb/tls";
pub(super) const CERTIFICATE_FILE: &str = "/etc/pliantdb/tls/tls.crt";
pub(super) const KEY_FILE: &str = "/etc/pliantdb/tls/tls.key";

const NODES_VOLUME: &str = "nodes";
const NODES_FOLDER: &str = "/etc/pliantdb/nodes";
pub(super) const NODES_CERTIFICATE_FILE: &str = "/etc/pliantdb/nodes/tls.crt";
pub(super) const NODES_KEY_FILE: &str = "/etc/pliantdb/nodes/tls.key";
pub(super) const NODES_AUTHORITY_FILE: &str = "/etc/pliantdb/nodes/ca.crt";

/// The user and group of the image.
const USER: i64 = 65_532;

/// The pods of a group, with the configuration in the ConfigMap `config`.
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
    PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some(labels),
            annotations: some_unless_empty(&additions.annotations),
            ..ObjectMeta::default()
        }),
        spec: Some(PodSpec {
            service_account_name: Some(names::main(&cluster.name)),
            automount_service_account_token: Some(false),
            enable_service_links: Some(false),
            security_context: Some(pod_security()),
            termination_grace_period_seconds: Some(cluster.termination_grace_period_seconds),
            containers: vec![container(cluster, group)],
            volumes: Some(volumes(cluster, config)),
            node_selector: some_unless_empty(&node_selector),
            tolerations: some_unless_empty(&additions.tolerations),
            affinity: additions.affinity.clone(),
            topology_spread_constraints: Some(match additions.topology_spread_constraints.as_slice() {
                [] => ["kubernetes.io/hostname", ZONE_LABEL]
                    .map(|key| apart(cluster, key))
                    .into(),
                given => given.into(),
            }),
            priority_class_name: additions.priority_class_name.clone(),
            image_pull_secrets: some_unless_empty(&additions.image_pull_secrets),
            ..PodSpec::default()
        }),
    }
}

/// Nodes are better apart, so that a machine or a zone that fails takes as few of them with it as can be.
fn apart(cluster: &ValidCluster, key: &str) -> TopologySpreadConstraint {
    TopologySpreadConstraint {
        max_skew: 1,
        topology_key: key.into(),
        when_unsatisfiable: "ScheduleAnyway".into(),
        label_selector: Some(selector(names::labels(&cluster.name))),
        ..TopologySpreadConstraint::default()
    }
}

fn container(cluster: &ValidCluster, group: &Group) -> Container {
    Container {
        name: CONTAINER.into(),
        image: Some(cluster.image.clone()),
        args: Some(vec![
            "serve".into(),
            "--config".into(),
            format!("{CONFIG_FOLDER}/{}", config_map::FILE),
        ]),
        env: Some(environment(cluster, group)),
        ports: Some(vec![
            port("http", HTTP_PORT, "TCP"),
            port("quic", QUIC_PORT, "UDP"),
            port("nodes", NODES_PORT, "UDP"),
            port("admin", ADMIN_PORT.into(), "TCP"),
        ]),
        resources: Some(group.resources.clone()),
        security_context: Some(container_security()),
        // Replaying a long log after a crash takes its time: up to ten minutes before the kubelet gives up.
        startup_probe: Some(probe("/healthz", 2, 300)),
        readiness_probe: Some(probe("/readyz", 2, 2)),
        // A restart cures a process that hangs, not one that is busy: it has a minute.
        liveness_probe: Some(probe("/healthz", 10, 6)),
        // The last lines of the log reach the operator, and so the status, when a node fails.
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        volume_mounts: Some(mounts(cluster)),
        ..Container::default()
    }
}

/// What differs from one node to the other: its name, where others reach it, and what is said of it.
fn environment(cluster: &ValidCluster, group: &Group) -> Vec<EnvVar> {
    let (service, namespace, domain) = (
        names::nodes_service(&cluster.name),
        &cluster.namespace,
        &cluster.domain,
    );
    let named = group.name.iter().map(|name| format!("group={name}"));
    let places = [
        format!("{}=$(PLIANT_MACHINE)", names::MACHINE_ATTRIBUTE),
        "zone=$(PLIANT_ZONE)".to_string(),
        "region=$(PLIANT_REGION)".to_string(),
    ];
    let given = group.labels.iter().map(|(name, value)| format!("{name}={value}"));
    let attributes: Vec<String> = named.chain(places).chain(given).collect();
    let own = [
        of_pod("PLIANT_NODE_NAME", "metadata.name".into()),
        of_pod("PLIANT_MACHINE", "spec.nodeName".into()),
        of_pod("PLIANT_ZONE", format!("metadata.labels['{ZONE_LABEL}']")),
        of_pod("PLIANT_REGION", format!("metadata.labels['{REGION_LABEL}']")),
        variable(
            "PLIANT_ADVERTISE",
            format!("$(PLIANT_NODE_NAME).{service}.{namespace}.svc.{domain}"),
        ),
        variable("PLIANT_NODE_ATTRIBUTES", attributes.join(",")),
        // By these `pliant-node shell` and `pliant-node cluster` in the pod find its node.
        variable("PLIANT_DATA", DATA_FOLDER.into()),
        variable("PLIANT_TOKEN_FILE", TOKEN_FILE.into()),
        variable("PLIANT_ADMIN", format!("https://localhost:{ADMIN_PORT}")),
        variable("PLIANT_ADMIN_AUTHORITY", NODES_AUTHORITY_FILE.into()),
    ];
    let certificate = (cluster.client_certificate != ClientCertificate::None)
        .then(|| variable("PLIANT_CERTIFICATE_FILE", CERTIFICATE_FILE.into()));
    own.into_iter()
        .chain(certificate)
        .chain(cluster.pod_template.env.iter().cloned())
        .collect()
}

fn variable(name: &str, value: String) -> EnvVar {
    EnvVar {
        name: name.into(),
        value: Some(value),
        value_from: None,
    }
}

fn of_pod(name: &str, field_path: String) -> EnvVar {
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
    always.into_iter().chain(tls).collect()
}

fn volumes(cluster: &ValidCluster, config: &str) -> Vec<Volume> {
    let secret = |name: &str, secret: String| Volume {
        name: name.into(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(secret),
            // Readable by the node's group alone.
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
    always.into_iter().chain(tls).collect()
}

fn pod_security() -> PodSecurityContext {
    PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: Some(USER),
        run_as_group: Some(USER),
        fs_group: Some(USER),
        fs_group_change_policy: Some("OnRootMismatch".into()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".into(),
            localhost_profile: None,
        }),
        ..PodSecurityContext::default()
    }
}

fn container_security() -> SecurityContext {
    SecurityContext {
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".into()]),
            add: None,
        }),
        ..SecurityContext::default()
    }
}

fn probe(path: &str, period_seconds: i32, failure_threshold: i32) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.into()),
            // Not the port of the clients: at their connection limit, the kubelet would have to queue.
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

fn mount(name: &str, path: &str, read_only: bool) -> VolumeMount {
    VolumeMount {
        name: name.into(),
        mount_path: path.into(),
        read_only: read_only.then_some(true),
        ..VolumeMount::default()
    }
}

/// An absent field rather than an empty one: the API server drops empty ones, and what it drops would count
/// as a change each time.
fn some_unless_empty<T: Clone + Default + PartialEq>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}
