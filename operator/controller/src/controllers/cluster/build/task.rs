//! The arguments and variables of the pods that back up, archive, prune and restore.

use std::net::SocketAddr;

use k8s_openapi::api::core::v1::{ConfigMapKeySelector, Container, EnvVar, EnvVarSource};
use pliant_crds::{BackupLocation, Continuous, RESERVED_VARIABLES};

use super::pod::{self, variable};
use super::{JobBase, names};

pub(super) const BACKUP_FOLDER: &str = "/var/lib/pliantdb-backups";

/// An object store's variable selects or holds credentials if its name contains one of these.
const CREDENTIAL_WORDS: [&str; 15] = [
    "ACCESS_KEY",
    "ACCOUNT_KEY",
    "AUTHORITY_ID",
    "AZURE_CLI",
    "CLIENT_ID",
    "CREDENTIAL",
    "MASTER_KEY",
    "ROLE_",
    "SAS_",
    "SECRET",
    "SERVICE_ACCOUNT",
    "SKIP_SIGNATURE",
    "TENANT_ID",
    "TOKEN",
    "USE_EMULATOR",
];
/// The variables that can set an object store's endpoint.
const ENDPOINT_VARIABLES: [&str; 5] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ENDPOINT",
];

/// What a pod does. `nodes` are pod names, and a `selection` has the arguments that choose the data to restore.
pub enum Task<'a> {
    Backup {
        id: &'a str,
        nodes: &'a [String],
        verify: bool,
    },
    Archive {
        nodes: &'a [String],
        settings: &'a Continuous,
        listen: SocketAddr,
    },
    Prune {
        ids: &'a [String],
        /// The backup before which the archive is deleted, instead of the oldest.
        archive_from: Option<&'a str>,
    },
    /// Reads all that a restore of a cluster's latest state needs.
    Verify { cluster_id: &'a str },
    /// Writes the accounts and the database names to a PVC. It restores a backup of format 1 in full.
    Seed { selection: &'a [String], pvc: &'a str },
    /// Restores databases into a running cluster.
    Load {
        selection: &'a [String],
        nodes: &'a [String],
    },
}

impl Task<'_> {
    pub(super) fn calls_nodes(&self) -> bool {
        !matches!(self, Self::Prune { .. } | Self::Verify { .. } | Self::Seed { .. })
    }
}

pub(super) fn arguments(base: &JobBase, location: &BackupLocation, task: &Task<'_>) -> Vec<String> {
    let path = location.volume.as_ref().and_then(|volume| volume.path.as_deref());
    let location = location
        .url
        .clone()
        .unwrap_or_else(|| format!("{BACKUP_FOLDER}/{}", path.unwrap_or_default()));
    let urls = |nodes: &[String]| {
        let urls = nodes
            .iter()
            .map(|node| pod::admin_url(&base.cluster, &base.namespace, &base.domain, node));
        Vec::from_iter(urls).join(",")
    };
    let (from, to) = (format!("--from={location}"), format!("--to={location}"));
    let report = "--report-file=/dev/termination-log".to_owned();
    let (always, optional): (Vec<String>, Vec<String>) = match *task {
        Task::Backup { id, nodes, verify } => (
            vec![
                "backup".into(),
                to,
                format!("--name={id}"),
                format!("--pull={}", urls(nodes)),
                report,
            ],
            Vec::from_iter(verify.then(|| "--verify".to_owned())),
        ),
        Task::Archive {
            nodes,
            settings,
            listen,
        } => (
            vec![
                "archive".into(),
                to,
                format!("--pull={}", urls(nodes)),
                format!("--interval={}", settings.interval),
                format!("--listen={listen}"),
            ],
            Vec::from_iter(
                settings
                    .max_backlog
                    .iter()
                    .map(|size| format!("--max-backlog={size}")),
            ),
        ),
        Task::Prune { ids, archive_from } => (
            vec!["prune".into(), from, format!("--backup={}", ids.join(","))],
            Vec::from_iter(archive_from.map(|id| format!("--archive-from={id}"))),
        ),
        Task::Verify { cluster_id } => (
            vec![
                "restore".into(),
                from,
                "--verify".into(),
                format!("--cluster={cluster_id}"),
                report,
            ],
            Vec::new(),
        ),
        Task::Seed { selection, .. } => (
            vec![
                "restore".into(),
                from,
                format!("--data={}", pod::DATA_FOLDER),
                "--skip-existing".into(),
                "--check-master-key".into(),
            ],
            selection.to_vec(),
        ),
        Task::Load { selection, nodes } => (
            vec!["restore".into(), from, format!("--into={}", urls(nodes)), report],
            selection.to_vec(),
        ),
    };
    [always, optional].concat()
}

pub(super) fn environment(
    node: &Container,
    base: &JobBase,
    location: &BackupLocation,
    task: &Task<'_>,
) -> Vec<EnvVar> {
    let mut own = match task {
        Task::Backup { .. } | Task::Archive { .. } | Task::Load { .. } => vec![
            variable("PLIANT_TOKEN_FILE", pod::TOKEN_FILE.into()),
            variable("PLIANT_ADMIN_AUTHORITY", pod::NODES_AUTHORITY_FILE.into()),
        ],
        Task::Prune { .. } | Task::Verify { .. } => Vec::new(),
        // Older images ignore these variables, but would refuse the flags.
        Task::Seed { .. } => vec![
            variable("PLIANT_REPORT_FILE", "/dev/termination-log".into()),
            variable("PLIANT_RESTORE_SEED", "true".into()),
            revoked_keys(),
        ],
    };
    if matches!(task, Task::Backup { .. } | Task::Archive { .. }) {
        own.extend(writer(base, location));
    }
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
    let is_credential =
        |name: &str| name.starts_with(prefix) && CREDENTIAL_WORDS.iter().any(|word| name.contains(word));
    // An inherited variable would take precedence over the Secret.
    let is_set = |name: &str| {
        own.iter()
            .map(|own| &own.name)
            .chain(&base.secret_keys)
            .any(|set| set == name)
    };
    let is_dropped = |name: &str| {
        is_set(name)
            || RESERVED_VARIABLES.contains(&name)
            || (ENDPOINT_VARIABLES.contains(&name) && ENDPOINT_VARIABLES.into_iter().any(is_set))
            || (location.credentials_secret.is_some() && is_credential(name))
    };
    let inherited = node.env.iter().flatten().filter(|found| !is_dropped(&found.name));
    own.iter().chain(inherited).cloned().collect()
}

/// Lets a destination tell a recreated cluster from a clone. Older images ignore these variables.
fn writer(base: &JobBase, destination: &BackupLocation) -> impl Iterator<Item = EnvVar> {
    let replaces = (!destination.replaces.is_empty()).then(|| destination.replaces.join(","));
    let values = [
        ("PLIANT_BACKUP_WRITER", base.writer.clone()),
        (
            "PLIANT_BACKUP_RESTORED_AT",
            base.restored_at.map(|at| at.to_string()),
        ),
        ("PLIANT_BACKUP_REPLACES", replaces),
    ];
    values
        .into_iter()
        .filter_map(|(name, value)| Some(variable(name, value?)))
}

fn revoked_keys() -> EnvVar {
    EnvVar {
        name: "PLIANT_REVOKE_API_KEYS".into(),
        value: None,
        value_from: Some(EnvVarSource {
            config_map_key_ref: Some(ConfigMapKeySelector {
                name: names::REVOKED_KEYS.into(),
                key: names::REVOKED_KEYS_ENTRY.into(),
                optional: Some(true),
            }),
            ..EnvVarSource::default()
        }),
    }
}
