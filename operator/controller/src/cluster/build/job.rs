//! The Jobs that back up, prune and restore. Their pods derive from a node's, so they get its ServiceAccount, scheduling
//! rules, variables and added volumes. Only they get the credentials of the backup location.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{
    Container, EnvFromSource, EnvVar, PersistentVolumeClaimVolumeSource, PodSpec, ResourceRequirements,
    SecretEnvSource, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pliant_crds::BackupLocation;

use super::super::validate::Group;
use super::pod::{self, ADMIN_VOLUME, CONFIG_VOLUME, MASTER_KEY_VOLUME, NODES_VOLUME, TLS_VOLUME, variable};
use super::{ValidCluster, names};

const BACKUP_VOLUME: &str = "pliantdb-backups";
const BACKUP_FOLDER: &str = "/var/lib/pliantdb-backups";
/// A retry uploads only the files that are still missing.
const RETRIES: i32 = 2;
/// How long a finished backup Job keeps its log, in seconds.
const BACKUP_TTL: i32 = 3600;
/// A failed prune or restore is repeated once its Job has expired after this many seconds.
const RETRY_TTL: i32 = 300;

/// In seconds. Scheduled backups wait for a prune.
const PRUNE_DEADLINE: i64 = 1800;

/// What a Job does.
pub enum Task<'a> {
    /// Stores the backup `id` from the first available of `nodes`.
    Backup {
        id: &'a str,
        nodes: &'a [String],
    },
    Prune {
        ids: &'a [String],
    },
    /// Restores the backup `id`, or the newest, into a PVC.
    Restore {
        id: Option<&'a str>,
        pvc: &'a str,
    },
}

/// `None` only if the cluster has no node group, which validation excludes.
pub fn job(
    cluster: &ValidCluster,
    name: String,
    owner: OwnerReference,
    location: &BackupLocation,
    task: &Task<'_>,
) -> Option<Job> {
    let group = cluster.groups.first()?;
    let mut template = pod::template(cluster, group, "");
    let labels = names::job_labels(&cluster.name);
    let pod_labels = labels
        .clone()
        .into_iter()
        .chain(cluster.pod_template.labels.clone());
    template.metadata.get_or_insert_default().labels = Some(pod_labels.collect());

    let spec = template.spec.as_mut()?;
    let node = spec.containers.first()?;
    // Sidecars would keep the pod running.
    spec.containers = vec![Container {
        name: node.name.clone(),
        image: node.image.clone(),
        args: Some(arguments(cluster, location, task)),
        env: Some(environment(cluster, location, task)),
        env_from: location.credentials_secret.clone().map(|name| {
            vec![EnvFromSource {
                secret_ref: Some(SecretEnvSource { name, optional: None }),
                ..EnvFromSource::default()
            }]
        }),
        resources: Some(resources(group)),
        security_context: node.security_context.clone(),
        termination_message_policy: node.termination_message_policy.clone(),
        volume_mounts: node.volume_mounts.clone(),
        ..Container::default()
    }];
    spec.init_containers = None;
    spec.restart_policy = Some("Never".into());
    spec.termination_grace_period_seconds = Some(1);
    // The spec's rules for spreading pods are about the nodes.
    spec.topology_spread_constraints = None;
    spec.affinity.get_or_insert_default().pod_anti_affinity = None;
    set_volumes(spec, location, task);
    Some(Job {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: Some(cluster.namespace.clone()),
            labels: Some(labels),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(JobSpec {
            backoff_limit: Some(RETRIES),
            active_deadline_seconds: matches!(task, Task::Prune { .. }).then_some(PRUNE_DEADLINE),
            ttl_seconds_after_finished: Some(match task {
                Task::Backup { .. } => BACKUP_TTL,
                Task::Prune { .. } | Task::Restore { .. } => RETRY_TTL,
            }),
            template,
            ..JobSpec::default()
        }),
        status: None,
    })
}

fn arguments(cluster: &ValidCluster, location: &BackupLocation, task: &Task<'_>) -> Vec<String> {
    let path = location.volume.as_ref().and_then(|volume| volume.path.as_deref());
    let location = location
        .url
        .clone()
        .unwrap_or_else(|| format!("{BACKUP_FOLDER}/{}", path.unwrap_or_default()));
    match task {
        Task::Backup { id, nodes } => {
            let urls: Vec<_> = nodes.iter().map(|node| pod::admin_url(cluster, node)).collect();
            vec![
                "backup".into(),
                format!("--to={location}"),
                format!("--name={id}"),
                format!("--pull={}", urls.join(",")),
                "--report-file=/dev/termination-log".into(),
            ]
        }
        Task::Prune { ids } => vec![
            "prune".into(),
            format!("--from={location}"),
            format!("--backup={}", ids.join(",")),
        ],
        Task::Restore { id, .. } => {
            let always = [
                "restore".into(),
                format!("--from={location}"),
                format!("--data={}", pod::DATA_FOLDER),
                "--skip-existing".into(),
                "--check-master-key".into(),
            ];
            always
                .into_iter()
                .chain(id.map(|id| format!("--backup={id}")))
                .collect()
        }
    }
}

fn environment(cluster: &ValidCluster, location: &BackupLocation, task: &Task<'_>) -> Vec<EnvVar> {
    let mut own = match task {
        Task::Backup { .. } => vec![
            variable("PLIANT_TOKEN_FILE", pod::TOKEN_FILE.into()),
            variable("PLIANT_ADMIN_AUTHORITY", pod::NODES_AUTHORITY_FILE.into()),
        ],
        Task::Prune { .. } => Vec::new(),
        Task::Restore { .. } => pod::master_key_variable(cluster).into_iter().collect(),
    };
    let (prefix, endpoint_variable) = match location.url.as_deref().and_then(|url| url.split_once(':')) {
        Some(("gs", _)) => ("GOOGLE_", "GOOGLE_BASE_URL"),
        Some(("az", _)) => ("AZURE_", "AZURE_STORAGE_ENDPOINT"),
        _ => ("AWS_", "AWS_ENDPOINT"),
    };
    if let Some(endpoint) = &location.endpoint {
        own.push(variable(endpoint_variable, endpoint.clone()));
        own.push(variable(
            &format!("{prefix}ALLOW_HTTP"),
            endpoint.starts_with("http:").to_string(),
        ));
    }
    own.extend(
        location
            .region
            .clone()
            .map(|region| variable("AWS_REGION", region)),
    );
    // A variable would take precedence over the Secret.
    let is_shadowed = |added: &EnvVar| {
        own.iter().any(|own| own.name == added.name)
            || (location.credentials_secret.is_some() && added.name.starts_with(prefix))
    };
    let added: Vec<_> = cluster
        .pod_template
        .env
        .iter()
        .filter(|added| !is_shadowed(added))
        .cloned()
        .collect();
    own.into_iter().chain(added).collect()
}

fn set_volumes(spec: &mut PodSpec, location: &BackupLocation, task: &Task<'_>) {
    pod::remove_volumes(spec, &[CONFIG_VOLUME, TLS_VOLUME]);
    if !matches!(task, Task::Backup { .. }) {
        pod::remove_volumes(spec, &[ADMIN_VOLUME, NODES_VOLUME]);
    }
    match task {
        Task::Restore { pvc, .. } => spec
            .volumes
            .get_or_insert_default()
            .push(claim(names::DATA_VOLUME, pvc)),
        _ => pod::remove_volumes(spec, &[names::DATA_VOLUME, MASTER_KEY_VOLUME]),
    }
    let volumes = spec.volumes.get_or_insert_default();
    // Without the nodes' private key.
    if let Some(nodes) = volumes.iter_mut().find(|volume| volume.name == NODES_VOLUME) {
        pod::project(nodes, "ca.crt", "ca.crt");
    }
    if let (Some(volume), Some(container)) = (&location.volume, spec.containers.first_mut()) {
        volumes.push(claim(BACKUP_VOLUME, &volume.claim_name));
        let mount = pod::mount(BACKUP_VOLUME, BACKUP_FOLDER, matches!(task, Task::Restore { .. }));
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
fn resources(group: &Group) -> ResourceRequirements {
    let amount = |name: &str, amount: &str| (name.to_owned(), Quantity(amount.into()));
    let mut limits = BTreeMap::from([amount("memory", "256Mi")]);
    limits.extend(
        group
            .resources
            .limits
            .iter()
            .flatten()
            .filter(|(name, _)| *name == "cpu")
            .map(|(name, limit)| (name.clone(), limit.clone())),
    );
    ResourceRequirements {
        requests: Some([amount("cpu", "10m"), amount("memory", "64Mi")].into()),
        limits: Some(limits),
        claims: None,
    }
}
