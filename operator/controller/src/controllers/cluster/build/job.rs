//! The Jobs that back up, prune and restore, and the archiver's Deployment. Their pods derive from a node's, so they get its
//! ServiceAccount, scheduling rules, variables and added volumes. Only they get the credentials of the backup location.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStrategy, RollingUpdateDeployment};
use k8s_openapi::api::batch::v1::{
    Job, JobSpec, PodFailurePolicy, PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::{
    Container, EnvFromSource, PersistentVolumeClaimVolumeSource, PodAffinityTerm, PodSpec, PodTemplateSpec,
    ResourceRequirements, SecretEnvSource, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pliant_crds::{BackupLocation, InheritedMetadata, RESERVED_LABEL_PREFIXES};

use super::pod::{self, ADMIN_VOLUME, CONFIG_VOLUME, NODES_VOLUME, TLS_VOLUME};
use super::task::{BACKUP_FOLDER, Task, arguments, environment};
use super::{master_key, names, selector};
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::inheritance::inherit;

const BACKUP_VOLUME: &str = "pliantdb-backups";
/// The label of the pods that mount a PVC with backups. Its value is a fingerprint of the name, which may be too long.
const VOLUME_LABEL: &str = "pliantdb.dev/backup-volume";
/// A retry uploads only the files that are still missing.
const RETRIES: i32 = 2;
/// How long a finished backup Job keeps its log, in seconds.
const BACKUP_TTL: i32 = 3600;
/// A failed prune or restore is repeated once its Job has expired after this many seconds.
const RETRY_TTL: i32 = 300;

/// In seconds. Scheduled backups wait for a prune.
const PRUNE_DEADLINE: i64 = 1800;

/// These turn off the sidecar injection of service meshes. A proxy would keep the pod running.
const NO_INJECTION_LABELS: [(&str, &str); 2] = [
    ("sidecar.istio.io/inject", "false"),
    ("kuma.io/sidecar-injection", "disabled"),
];
const NO_INJECTION_ANNOTATIONS: [(&str, &str); 2] = [
    ("linkerd.io/inject", "disabled"),
    ("consul.hashicorp.com/connect-inject", "false"),
];

/// These keep Karpenter and the cluster autoscaler from evicting a Job to free its machine.
const NO_EVICTION_ANNOTATIONS: [(&str, &str); 2] = [
    ("karpenter.sh/do-not-disrupt", "true"),
    ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
];

/// What a Job derives from.
pub struct JobBase {
    /// The name of the PliantCluster.
    pub cluster: String,
    pub namespace: String,
    /// The DNS domain of the Kubernetes cluster.
    pub domain: String,
    /// The pod template of a node.
    pub template: PodTemplateSpec,
    /// The keys of the location's `credentialsSecret`.
    pub secret_keys: Vec<String>,
    /// Whether several Kubernetes nodes can mount the location's volume at once.
    pub is_volume_shared: bool,
    /// Identifies the PliantCluster to a destination, also after it is recreated. Without it, a takeover needs `replaces`.
    pub writer: Option<String>,
    /// When the cluster's restore completed, if it was restored.
    pub restored_at: Option<Timestamp>,
    /// The template already has it for the pods.
    pub inherited: InheritedMetadata,
}

/// `None` only if the template has no container.
pub fn job(
    base: &JobBase,
    name: String,
    owner: OwnerReference,
    location: &BackupLocation,
    task: &Task<'_>,
) -> Option<Job> {
    let labels = names::job_labels(&base.cluster);
    let mut template = pod_template(base, &labels, location, task)?;
    template.spec.as_mut()?.restart_policy = Some("Never".into());
    let annotations = template
        .metadata
        .get_or_insert_default()
        .annotations
        .get_or_insert_default();
    annotations.extend(NO_EVICTION_ANNOTATIONS.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let is_backup = matches!(task, Task::Backup { .. });
    Some(Job {
        metadata: metadata(base, name, labels, owner),
        spec: Some(JobSpec {
            backoff_limit: Some(RETRIES),
            pod_failure_policy: Some(ignore_evictions()),
            active_deadline_seconds: matches!(task, Task::Prune { .. }).then_some(PRUNE_DEADLINE),
            ttl_seconds_after_finished: Some(if is_backup { BACKUP_TTL } else { RETRY_TTL }),
            template,
            ..JobSpec::default()
        }),
        status: None,
    })
}

/// The retries are for errors.
fn ignore_evictions() -> PodFailurePolicy {
    PodFailurePolicy {
        rules: vec![PodFailurePolicyRule {
            action: "Ignore".into(),
            on_pod_conditions: Some(vec![PodFailurePolicyOnPodConditionsPattern {
                type_: "DisruptionTarget".into(),
                status: Some("True".into()),
            }]),
            on_exit_codes: None,
        }],
    }
}

/// `None` only if the template has no container.
pub fn archiver(
    base: &JobBase,
    owner: OwnerReference,
    location: &BackupLocation,
    task: &Task<'_>,
) -> Option<Deployment> {
    let labels = names::archiver_labels(&base.cluster);
    Some(Deployment {
        metadata: metadata(base, names::archiver(&base.cluster), labels.clone(), owner),
        spec: Some(DeploymentSpec {
            replicas: Some(1),
            revision_history_limit: Some(1),
            // An archive has one writer. `Recreate` would wait forever for a pod on a lost Kubernetes node.
            strategy: Some(DeploymentStrategy {
                type_: Some("RollingUpdate".into()),
                rolling_update: Some(RollingUpdateDeployment {
                    max_surge: Some(IntOrString::Int(0)),
                    max_unavailable: Some(IntOrString::Int(1)),
                }),
            }),
            template: pod_template(base, &labels, location, task)?,
            selector: selector(labels),
            ..DeploymentSpec::default()
        }),
        status: None,
    })
}

fn metadata(
    base: &JobBase,
    name: String,
    labels: BTreeMap<String, String>,
    owner: OwnerReference,
) -> ObjectMeta {
    let mut metadata = ObjectMeta {
        name: Some(name),
        namespace: Some(base.namespace.clone()),
        labels: Some(labels),
        owner_references: Some(vec![owner]),
        ..ObjectMeta::default()
    };
    inherit(&mut metadata, &base.inherited);
    metadata
}

fn pod_template(
    base: &JobBase,
    labels: &BTreeMap<String, String>,
    location: &BackupLocation,
    task: &Task<'_>,
) -> Option<PodTemplateSpec> {
    let mut template = base.template.clone();
    let metadata = template.metadata.get_or_insert_default();
    let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    let pod_labels = metadata.labels.get_or_insert_default();
    pod_labels.retain(|key, _| {
        !RESERVED_LABEL_PREFIXES
            .iter()
            .any(|prefix| key.starts_with(prefix))
    });
    pod_labels.extend(labels.clone());
    pod_labels.extend(NO_INJECTION_LABELS.map(owned));
    metadata
        .annotations
        .get_or_insert_default()
        .extend(NO_INJECTION_ANNOTATIONS.map(owned));

    let spec = template.spec.as_mut()?;
    let node = spec.containers.first()?;
    // Sidecars would keep the pod running.
    spec.containers = vec![Container {
        name: node.name.clone(),
        image: node.image.clone(),
        args: Some(arguments(base, location, task)),
        env: Some(environment(node, base, location, task)),
        env_from: location.credentials_secret.clone().map(|name| {
            vec![EnvFromSource {
                secret_ref: Some(SecretEnvSource { name, optional: None }),
                ..EnvFromSource::default()
            }]
        }),
        resources: Some(resources(node, task)),
        security_context: node.security_context.clone(),
        termination_message_policy: node.termination_message_policy.clone(),
        volume_mounts: node.volume_mounts.clone(),
        ..Container::default()
    }];
    spec.init_containers = None;
    spec.termination_grace_period_seconds = Some(1);
    // The spec's rules for spreading pods are about the nodes.
    spec.topology_spread_constraints = None;
    spec.affinity.get_or_insert_default().pod_anti_affinity = None;
    set_volumes(spec, location, task);
    if let Some(volume) = location.volume.as_ref().filter(|_| !base.is_volume_shared) {
        colocate(&mut template, &volume.claim_name);
    }
    Some(template)
}

/// Keeps all pods that mount a PVC on one Kubernetes node, because the archiver never releases it. The first pod matches
/// its own term, which lets the scheduler place it anywhere.
fn colocate(template: &mut PodTemplateSpec, pvc: &str) {
    let label = BTreeMap::from([(VOLUME_LABEL.to_owned(), fingerprint(&pvc))]);
    let metadata = template.metadata.get_or_insert_default();
    metadata.labels.get_or_insert_default().extend(label.clone());
    let affinity = template
        .spec
        .get_or_insert_default()
        .affinity
        .get_or_insert_default();
    // That exception needs the pod to match all its terms, so this one replaces the inherited ones.
    affinity
        .pod_affinity
        .get_or_insert_default()
        .required_during_scheduling_ignored_during_execution = Some(vec![PodAffinityTerm {
        topology_key: "kubernetes.io/hostname".into(),
        label_selector: Some(selector(label)),
        ..PodAffinityTerm::default()
    }]);
}

fn set_volumes(spec: &mut PodSpec, location: &BackupLocation, task: &Task<'_>) {
    pod::remove_volumes(spec, &[CONFIG_VOLUME, TLS_VOLUME]);
    if !task.calls_nodes() {
        pod::remove_volumes(spec, &[ADMIN_VOLUME, NODES_VOLUME]);
    }
    match task {
        Task::Seed { pvc, .. } => spec
            .volumes
            .get_or_insert_default()
            .push(claim(names::DATA_VOLUME, pvc)),
        Task::Load { .. } | Task::Verify { .. } => pod::remove_volumes(spec, &[names::DATA_VOLUME]),
        _ => pod::remove_volumes(spec, &[names::DATA_VOLUME, master_key::VOLUME]),
    }
    let volumes = spec.volumes.get_or_insert_default();
    // Without the nodes' private key.
    if let Some(nodes) = volumes.iter_mut().find(|volume| volume.name == NODES_VOLUME) {
        pod::project(nodes, "ca.crt", "ca.crt");
    }
    if let (Some(volume), Some(container)) = (&location.volume, spec.containers.first_mut()) {
        volumes.push(claim(BACKUP_VOLUME, &volume.claim_name));
        // A restore writes a lock, which holds off retention.
        let mount = pod::mount(BACKUP_VOLUME, BACKUP_FOLDER, false);
        container.volume_mounts.get_or_insert_default().push(mount);
    }
}

fn claim(name: &str, pvc: &str) -> Volume {
    Volume {
        name: name.into(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: pvc.into(),
            read_only: None,
        }),
        ..Volume::default()
    }
}

/// A Job's memory does not depend on the size of the data. It has the nodes' CPU limit, which a quota may require.
fn resources(node: &Container, task: &Task<'_>) -> ResourceRequirements {
    let amount = |name: &str, amount: &str| (name.to_owned(), Quantity(amount.into()));
    let mut limits = BTreeMap::from([amount("memory", "512Mi")]);
    let cpu = node
        .resources
        .as_ref()
        .and_then(|resources| resources.limits.as_ref()?.get("cpu"));
    limits.extend(cpu.map(|limit| ("cpu".to_owned(), limit.clone())));
    // A busy Kubernetes node shares its CPU in proportion to the requests. Only backups and retention can wait.
    let wanted = match task {
        Task::Backup { .. } | Task::Prune { .. } | Task::Verify { .. } => 10,
        Task::Archive { .. } | Task::Seed { .. } | Task::Load { .. } => 100,
    };
    let limit = cpu.and_then(|limit| pliant_crds::Quantity(limit.0.clone()).milli().ok());
    let request = format!("{}m", limit.unwrap_or(wanted).min(wanted));
    ResourceRequirements {
        requests: Some([amount("cpu", &request), amount("memory", "64Mi")].into()),
        limits: Some(limits),
        claims: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::samples;

    fn pod(additions: Value, location: Value, secret_keys: &[&str]) -> Value {
        pod_of(&PRUNE, additions, location, secret_keys)
    }

    const PRUNE: Task<'_> = Task::Prune {
        ids: &[],
        archive_from: None,
    };

    fn pod_of(task: &Task<'_>, additions: Value, location: Value, secret_keys: &[&str]) -> Value {
        let mut cluster = samples::valid_cluster();
        cluster.pod_template = serde_json::from_value(additions).expect("a podTemplate");
        cluster.encryption = serde_json::from_value(json!({"secretName": "key"})).expect("a key");
        let base = JobBase {
            is_volume_shared: false,
            writer: Some("store/shop@lease".into()),
            restored_at: Some(Timestamp::UNIX_EPOCH),
            template: pod::template(&cluster, &cluster.groups[0], "config"),
            inherited: cluster.inherited,
            cluster: cluster.name,
            namespace: cluster.namespace,
            domain: cluster.domain,
            secret_keys: secret_keys.iter().map(ToString::to_string).collect(),
        };
        let location = serde_json::from_value(location).expect("a location");
        let job = job(&base, "a".into(), cluster.owner, &location, task);
        json!(job)["spec"]["template"].take()
    }

    #[test]
    fn pod_gets_no_mesh_sidecar_and_is_not_selected_as_a_node() {
        let additions = json!({"labels": {"team": "a", "sidecar.istio.io/inject": "true"}, "annotations": {"linkerd.io/inject": "enabled"}});
        let metadata = &pod(additions, json!({"url": "s3://b"}), &[])["metadata"];
        assert_eq!(metadata["labels"]["sidecar.istio.io/inject"], "false");
        assert_eq!(metadata["annotations"]["linkerd.io/inject"], "disabled");
        assert_eq!(metadata["labels"]["team"], "a");
        assert!(metadata["labels"]["app.kubernetes.io/managed-by"].is_null());
    }

    #[test]
    fn restore_requests_the_cpu_of_a_default_node_within_the_limit() {
        let restore = Task::Load {
            selection: &[],
            nodes: &[],
        };
        for (task, limits, expected) in [
            (&restore, json!({}), "100m"),
            (&restore, json!({"cpu": "2"}), "100m"),
            (&restore, json!({"cpu": "50m"}), "50m"),
            (&PRUNE, json!({}), "10m"),
        ] {
            let node = json!({"name": "node", "resources": {"limits": limits}});
            let node = serde_json::from_value(node).expect("a container");
            assert_eq!(json!(resources(&node, task))["requests"]["cpu"], expected);
        }
    }

    #[test]
    fn backup_identifies_its_cluster_to_the_destination() {
        let (task, ids) = (
            Task::Backup {
                id: "a",
                nodes: &[],
                verify: false,
            },
            ["a".repeat(32), "b".repeat(32)],
        );
        let inherited = json!({"env": [{"name": "PLIANT_BACKUP_WRITER", "value": "other"}]});
        let pod = pod_of(&task, inherited, json!({"url": "s3://b", "replaces": ids}), &[]);
        let mut variables = pod["spec"]["containers"][0]["env"]
            .as_array()
            .expect("a list")
            .clone();
        variables.retain(|found| {
            found["name"]
                .as_str()
                .is_some_and(|name| name.starts_with("PLIANT_BACKUP_"))
        });
        assert_eq!(
            variables,
            [
                json!({"name": "PLIANT_BACKUP_WRITER", "value": "store/shop@lease"}),
                json!({"name": "PLIANT_BACKUP_RESTORED_AT", "value": "1970-01-01T00:00:00Z"}),
                json!({"name": "PLIANT_BACKUP_REPLACES", "value": ids.join(",")}),
            ]
        );
    }

    #[test]
    fn secret_replaces_only_credentials_and_its_own_keys() {
        let all = [
            "AWS_DISABLE_BULK_DELETE",
            "AWS_SSE_KMS_KEY_ID",
            "AWS_REGION",
            "AWS_ENDPOINT_URL",
            "AWS_ACCESS_KEY_ID",
            "AWS_SESSION_TOKEN",
        ];
        let additions = json!({"env": all.map(|name| json!({"name": name, "value": "x"}))});
        for (secret, keys, inherited) in [
            (None, &[][..], 6),
            (Some("s3"), &[], 4),
            (Some("s3"), &["AWS_REGION", "AWS_ENDPOINT"], 2),
        ] {
            let location = json!({"url": "s3://b", "credentialsSecret": secret});
            let pod = pod(additions.clone(), location, keys);
            let variables = pod["spec"]["containers"][0]["env"].as_array().expect("a list");
            let names = variables.iter().filter_map(|found| found["name"].as_str());
            assert_eq!(
                Vec::from_iter(names.filter(|name| name.starts_with("AWS_"))),
                all[..inherited]
            );
        }
    }

    #[test]
    fn pods_mount_only_the_secrets_of_their_task_and_share_the_host_of_their_volume() {
        let (selection, nodes): (&[String], &[String]) = (&[], &[]);
        for (task, expected) in [
            (
                Task::Backup {
                    id: "a",
                    nodes,
                    verify: false,
                },
                [true, false],
            ),
            (PRUNE, [false, false]),
            (Task::Seed { selection, pvc: "a" }, [false, true]),
            (Task::Load { selection, nodes }, [true, true]),
        ] {
            let pod = pod_of(&task, json!({}), json!({"volume": {"claimName": "b"}}), &[]);
            let volumes = pod["spec"]["volumes"].as_array().expect("a list");
            let is_mounted = |name: &str| volumes.iter().any(|volume| volume["name"] == name);
            assert_eq!([ADMIN_VOLUME, master_key::VOLUME].map(is_mounted), expected);
            let terms =
                &pod["spec"]["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
            for labels in [
                &terms[0]["labelSelector"]["matchLabels"],
                &pod["metadata"]["labels"],
            ] {
                assert_eq!(labels[VOLUME_LABEL], fingerprint(&"b"));
            }
        }
    }
}
