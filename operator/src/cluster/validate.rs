//! From the resource as it was written to a cluster that can be built without failing.
//!
//! The CRD refuses the same mistakes at `kubectl apply`. They are checked again here because an older CRD may
//! still be installed, and because the Rust types are what the builders rest on.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use pliant_crds::{
    ComputeResources, Failover, FailoverPolicy, Issuer, IssuerRef, MAX_NAME_LENGTH, Mode, NodeGroup,
    PliantCluster, PliantClusterSpec, PodTemplate, Promotion, Quantity, RESERVED_LABEL_PREFIXES,
    RESERVED_VARIABLES, Retention, ServiceAccountTemplate, Services, Tls,
};

use super::certificates::Names;
use super::fingerprint::fingerprint;
use super::pod_additions::{self, PodAdditions};
use super::schedule::Schedule;
use super::{names, rebalance};
use crate::settings::Settings;

/// Seconds that a node has to finish the requests it took, when the spec does not say.
const DEFAULT_TERMINATION_GRACE_PERIOD_SECONDS: i64 = 30;
/// The smallest memory limit of a node, in bytes.
const SMALLEST_MEMORY_LIMIT: u128 = 128 << 20;
/// The smallest volume, in bytes.
const SMALLEST_VOLUME: u128 = 256 << 20;
/// The field with the size of all volumes whose node group sets none.
const SIZE_FIELD: &str = "spec.storage.size";
/// The fewest nodes of which one can be lost while the others still agree.
const SMALLEST_MAJORITY: i32 = 3;
/// How many characters the names of a cluster and of a node group have at most together.
const MAX_GROUP_NAMES: usize = 51;
/// How long a leader may be waited for, in seconds.
const FAILOVER_DELAYS: std::ops::RangeInclusive<u64> = 3..=86_400;

/// A cluster of which every part is known to be right.
#[derive(Clone, Debug)]
pub struct ValidCluster {
    /// The cluster's name, from which the names of its objects are made.
    pub name: String,
    /// The namespace of the cluster and of its objects.
    pub namespace: String,
    /// The cluster's identity: another cluster of the same name has another.
    pub uid: String,
    /// What makes the cluster the owner of its objects.
    pub owner: OwnerReference,
    /// The DNS domain of the Kubernetes cluster.
    pub domain: String,
    /// Who is to acknowledge writes.
    pub mode: Mode,
    /// The nodes, by groups that are alike; there is one at least.
    pub groups: Vec<Group>,
    /// On how many nodes the data is to be in quorum mode.
    pub replication_factor: u8,
    /// What is to happen when the leader is gone.
    pub failover: Failover,
    /// Another leader that is asked for.
    pub promotion: Option<Promotion>,
    /// How the outside reaches the database.
    pub services: Services,
    /// When what may be done.
    pub schedule: Schedule,
    /// What is wrong with the maintenance windows: then there are none.
    pub wrong_windows: Vec<FieldError>,
    /// The image of the nodes.
    pub image: String,
    /// The version of the nodes; unknown when the spec names an image.
    pub version: Option<String>,
    /// What becomes of the volumes of a deleted cluster.
    pub retention: Retention,
    /// Who issues the certificates.
    pub issuer: IssuedBy,
    /// The certificate that clients are shown.
    pub client_certificate: ClientCertificate,
    /// By what else clients know the database, where that certificate is issued.
    pub names: Names,
    /// Additions to the pods.
    pub pod_template: PodTemplate,
    /// The schemaless fields of `pod_template`, parsed.
    pub pod_additions: PodAdditions,
    /// Additions to the ServiceAccount.
    pub service_account: ServiceAccountTemplate,
    /// Seconds that a pod has to stop.
    pub termination_grace_period_seconds: i64,
    /// Whether pods are replaced without a dry run.
    pub skips_dry_run: bool,
    /// Whether the pods run on OpenShift. The resource does not say, so the caller of [`validate`] sets it.
    pub is_openshift: bool,
}

/// Nodes that are alike: one StatefulSet.
#[derive(Clone, Debug)]
pub struct Group {
    /// What the owner calls it; none: there are no groups but this one.
    pub name: Option<String>,
    /// The name of the StatefulSet, with which those of its pods begin.
    pub set: String,
    /// How many nodes there are to be.
    pub nodes: i32,
    /// What is said of its nodes.
    pub labels: BTreeMap<String, String>,
    /// Labels of the Kubernetes nodes that may run them.
    pub node_selector: BTreeMap<String, String>,
    /// CPU and memory of each node.
    pub resources: ResourceRequirements,
    /// The size of each volume.
    pub volume_size: Quantity,
    /// The path of the field that sets that size.
    pub size_field: String,
    /// The storage class of the volumes; `None` for the default class.
    pub storage_class_name: Option<String>,
    /// A mark of what the owner asks the nodes to run: another one is asked for, and only then, when it differs.
    pub request: String,
    /// The mark that the same has with one node instead of several, or with several instead of one.
    pub resized: String,
}

/// Who issues the certificates that the nodes show each other, and clients where they are to be issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IssuedBy {
    /// The operator, by an authority of the cluster's own.
    Operator,
    /// cert-manager.
    CertManager(IssuerRef),
}

/// The certificate that clients are shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    /// None: HTTP without TLS, and QUIC with one that each node makes itself.
    None,
    /// The owner brings it, in this Secret.
    Brought(String),
    /// It is issued, into the Secret [`names::client_certificate`].
    Issued,
}

impl ClientCertificate {
    /// The Secret that has it.
    pub fn secret(&self, cluster: &str) -> Option<String> {
        match self {
            Self::None => None,
            Self::Brought(name) => Some(name.clone()),
            Self::Issued => Some(names::client_certificate(cluster)),
        }
    }
}

/// One thing that is wrong with a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The path of the field.
    pub field: String,
    /// What is wrong with its value, and what would be right.
    pub problem: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

/// Checks a resource as a whole.
///
/// # Errors
/// Everything that is wrong with it, not only the first.
pub fn validate(cluster: &PliantCluster, settings: &Settings) -> Result<ValidCluster, Vec<FieldError>> {
    let mut errors = Errors::default();
    let spec = &cluster.spec;
    let name = cluster.metadata.name.clone().unwrap_or_default();
    let pod_template = spec.pod_template.clone().unwrap_or_default();

    errors.check("metadata.name", is_name(&name), || {
        format!("\"{name}\" must be at most {MAX_NAME_LENGTH} lower-case letters, digits and hyphens, begin with a letter and not end with a hyphen")
    });
    check_nodes(&name, spec, &mut errors);
    errors.check(
        "spec.version",
        spec.version.is_none() || spec.image.is_none(),
        || "set version or image, not both: an image already names its version".into(),
    );
    check_volume_size(SIZE_FIELD, &spec.storage.size, &mut errors);
    let resources = resources("spec.resources", spec.resources.as_ref(), &mut errors);
    let (issuer, client_certificate) = certificates(spec.tls.as_ref(), &mut errors);
    let names = spec.tls.as_ref().map_or(&[][..], |tls| tls.names.as_slice());
    let names = Names::read(names).unwrap_or_else(|problems| {
        errors.0.extend(problems);
        Names::default()
    });
    check_pod_template(&pod_template, &mut errors);
    let pod_additions = pod_additions::parse(&pod_template, &mut errors);
    errors
        .0
        .extend(rebalance::settings::read(spec).err().unwrap_or_default());
    let maintenance = spec.maintenance.as_ref();
    // Healing and failover do not wait for somebody to correct them.
    let (schedule, wrong_windows) = match Schedule::read(maintenance) {
        Ok(schedule) => (schedule, Vec::new()),
        Err(problems) => (
            maintenance.map(Schedule::without_windows).unwrap_or_default(),
            problems,
        ),
    };
    let uid = cluster.metadata.uid.clone().unwrap_or_default();
    let groups = groups(&uid, &name, spec, &resources, &mut errors);

    let Some(owner) = cluster.controller_owner_ref(&()) else {
        errors.add(
            "metadata.uid",
            "is missing; the resource was not read from an API server".into(),
        );
        return Err(errors.0);
    };
    if !errors.0.is_empty() {
        return Err(errors.0);
    }
    let version = match &spec.image {
        Some(_) => None,
        None => Some(
            spec.version
                .clone()
                .unwrap_or_else(|| settings.node_version.clone()),
        ),
    };
    let image = match (&spec.image, &version) {
        (Some(image), _) => image.clone(),
        (None, version) => {
            format!(
                "{}:{}",
                settings.node_image,
                version.as_deref().unwrap_or(&settings.node_version)
            )
        }
    };
    Ok(ValidCluster {
        namespace: cluster.metadata.namespace.clone().unwrap_or_default(),
        name,
        uid,
        owner,
        domain: settings.cluster_domain.clone(),
        mode: spec.mode,
        groups,
        replication_factor: u8::try_from(spec.replication_factor).unwrap_or_default(),
        failover: spec.failover.clone(),
        promotion: spec.promotion.clone(),
        services: spec.services.clone().unwrap_or_default(),
        schedule,
        wrong_windows,
        image,
        version,
        retention: spec.storage.retention,
        issuer,
        client_certificate,
        names,
        termination_grace_period_seconds: pod_template
            .termination_grace_period_seconds
            .unwrap_or(DEFAULT_TERMINATION_GRACE_PERIOD_SECONDS),
        pod_template,
        pod_additions,
        service_account: spec.service_account.clone().unwrap_or_default(),
        skips_dry_run: cluster
            .annotations()
            .get(names::SKIP_DRY_RUN_ANNOTATION)
            .is_some_and(|value| value == "true"),
        is_openshift: false,
    })
}

fn check_volume_size(field: &str, size: &Quantity, errors: &mut Errors) {
    match size.milli() {
        Ok(milli) => errors.check(field, milli >= SMALLEST_VOLUME * 1_000, || {
            format!("{size} must be at least 256Mi: the node keeps 64Mi and more of it free")
        }),
        Err(error) => errors.add(field, error.to_string()),
    }
}

fn check_nodes(name: &str, spec: &PliantClusterSpec, errors: &mut Errors) {
    let nodes = spec.total_nodes();
    errors.check("spec.nodes", spec.nodes.is_none_or(|nodes| nodes > 0), || {
        format!("{nodes} must be 1 at least; to stop a database and keep its data, delete it with storage.retention Retain")
    });
    errors.check(
        "spec.nodeGroups",
        spec.nodes.is_none() || spec.node_groups.is_empty(),
        || "set nodes or nodeGroups, not both: with groups each says how many nodes it has".into(),
    );
    for (index, group) in spec.node_groups.iter().enumerate() {
        let field = format!("spec.nodeGroups[{index}]");
        errors.check(&format!("{field}.name"), is_name(&group.name) && name.len() + group.name.len() <= MAX_GROUP_NAMES, || {
            format!(
                "\"{}\" must be lower-case letters, digits and hyphens, begin with a letter and not end with a hyphen, and have at most {MAX_GROUP_NAMES} characters together with the cluster's name",
                group.name
            )
        });
        let mut before = spec.node_groups.iter().take(index);
        errors.check(
            &format!("{field}.name"),
            before.all(|other| other.name != group.name),
            || format!("there are two groups called \"{}\"", group.name),
        );
        errors.check(&format!("{field}.nodes"), group.nodes > 0, || {
            format!(
                "{} must be 1 at least; to do without the group, remove it",
                group.nodes
            )
        });
    }
    errors.check(
        "spec.replicationFactor",
        [3, 5, 7].contains(&spec.replication_factor),
        || format!("{} must be 3, 5 or 7", spec.replication_factor),
    );
    if spec.mode == Mode::Quorum {
        errors.check("spec.mode", nodes >= SMALLEST_MAJORITY, || {
            format!("the mode Quorum needs at least {SMALLEST_MAJORITY} nodes, and there are to be {nodes}")
        });
        errors.check("spec.replicationFactor", nodes >= spec.replication_factor, || {
            format!(
                "{} is greater than the number of nodes, {nodes}",
                spec.replication_factor
            )
        });
    }
    if spec.failover.policy == FailoverPolicy::Automatic {
        errors.check("spec.failover.policy", nodes >= SMALLEST_MAJORITY, || {
            format!("Automatic needs at least {SMALLEST_MAJORITY} nodes, and there are to be {nodes}")
        });
    }
    match spec.failover.delay.seconds() {
        Ok(seconds) => errors.check("spec.failover.delay", FAILOVER_DELAYS.contains(&seconds), || {
            format!("{} must be from 3s to 24h", spec.failover.delay)
        }),
        Err(error) => errors.add("spec.failover.delay", error.to_string()),
    }
}

fn certificates(tls: Option<&Tls>, errors: &mut Errors) -> (IssuedBy, ClientCertificate) {
    let Some(tls) = tls else {
        return (IssuedBy::Operator, ClientCertificate::None);
    };
    if let Some(name) = &tls.secret_name {
        errors.check("spec.tls.secretName", is_secret_name(name), || {
            format!("\"{name}\" must be the name of a Secret: at most 253 lower-case letters, digits, hyphens and dots, that begins and ends with a letter or digit")
        });
    }
    errors.check(
        "spec.tls.names",
        tls.names.is_empty() || tls.issuer.is_some(),
        || "are for a certificate that is made for you: set issuer, or leave them out".into(),
    );
    match (&tls.secret_name, tls.issuer, &tls.issuer_ref) {
        (Some(name), None, None) => (IssuedBy::Operator, ClientCertificate::Brought(name.clone())),
        (None, Some(Issuer::SelfManaged), None) => (IssuedBy::Operator, ClientCertificate::Issued),
        (None, Some(Issuer::CertManager), Some(issuer)) => {
            (IssuedBy::CertManager(issuer.clone()), ClientCertificate::Issued)
        }
        _ => {
            let right =
                "set secretName alone, issuer SelfManaged alone, or issuer CertManager with issuerRef";
            errors.add("spec.tls", right.into());
            (IssuedBy::Operator, ClientCertificate::None)
        }
    }
}

/// The nodes by groups; without any that are named, one that has them all.
fn groups(
    uid: &str,
    cluster: &str,
    spec: &PliantClusterSpec,
    shared: &ResourceRequirements,
    errors: &mut Errors,
) -> Vec<Group> {
    let is_cluster = spec.total_nodes() > 1;
    if spec.node_groups.is_empty() {
        return vec![Group {
            name: None,
            set: names::main(cluster),
            nodes: spec.total_nodes(),
            labels: BTreeMap::new(),
            node_selector: BTreeMap::new(),
            resources: shared.clone(),
            volume_size: spec.storage.size.clone(),
            size_field: SIZE_FIELD.into(),
            storage_class_name: spec.storage.storage_class_name.clone(),
            request: request(uid, spec, None, is_cluster),
            resized: request(uid, spec, None, !is_cluster),
        }];
    }
    let groups = spec.node_groups.iter().enumerate();
    groups
        .map(|(index, group)| {
            let storage = group.storage.clone().unwrap_or_default();
            let size_field = match &storage.size {
                Some(size) => {
                    let field = format!("spec.nodeGroups[{index}].storage.size");
                    check_volume_size(&field, size, errors);
                    field
                }
                None => SIZE_FIELD.into(),
            };
            Group {
                name: Some(group.name.clone()),
                set: names::group(cluster, &group.name),
                nodes: group.nodes,
                labels: group.labels.clone(),
                node_selector: group.node_selector.clone(),
                resources: match &group.resources {
                    None => shared.clone(),
                    own => resources(
                        &format!("spec.nodeGroups[{index}].resources"),
                        own.as_ref(),
                        errors,
                    ),
                },
                volume_size: storage.size.unwrap_or_else(|| spec.storage.size.clone()),
                size_field,
                storage_class_name: storage
                    .storage_class_name
                    .or_else(|| spec.storage.storage_class_name.clone()),
                request: request(uid, spec, Some(group), is_cluster),
                resized: request(uid, spec, Some(group), !is_cluster),
            }
        })
        .collect()
}

/// What of a spec restarts nodes. A field that came later counts only where it is set, so that an operator that knows
/// it restarts nothing.
fn request(uid: &str, spec: &PliantClusterSpec, group: Option<&NodeGroup>, is_cluster: bool) -> String {
    let parts = (
        uid,
        &spec.version,
        &spec.image,
        &spec.resources,
        &spec.pod_template,
    );
    let group = group.map(|group| (&group.name, &group.labels, &group.node_selector, &group.resources));
    // Other names are another certificate, which nodes take up while they run.
    let tls = spec.tls.clone().map(|tls| Tls {
        names: Vec::new(),
        ..tls
    });
    match (&tls, group, is_cluster) {
        (None, None, false) => fingerprint(&parts),
        (Some(tls), None, false) => fingerprint(&(parts, tls)),
        (tls, group, is_cluster) => fingerprint(&(parts, tls, group, is_cluster)),
    }
}

fn is_secret_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    name.len() <= 253
        && name.starts_with(is_plain)
        && name.ends_with(is_plain)
        && name.chars().all(|c| is_plain(c) || c == '-' || c == '.')
}

/// Collects validation errors.
#[derive(Default)]
pub struct Errors(Vec<FieldError>);

impl Errors {
    /// Records a problem with the field at this path.
    pub fn add(&mut self, field: &str, problem: String) {
        self.0.push(FieldError {
            field: field.into(),
            problem,
        });
    }

    fn check(&mut self, field: &str, right: bool, problem: impl FnOnce() -> String) {
        if !right {
            self.add(field, problem());
        }
    }
}

fn is_name(name: &str) -> bool {
    let letter = |byte: u8| byte.is_ascii_lowercase();
    let inner = |byte: u8| letter(byte) || byte.is_ascii_digit() || byte == b'-';
    name.len() <= MAX_NAME_LENGTH
        && name.bytes().next().is_some_and(letter)
        && name.bytes().all(inner)
        && !name.ends_with('-')
}

fn resources(field: &str, given: Option<&ComputeResources>, errors: &mut Errors) -> ResourceRequirements {
    let Some(given) = given else {
        let quantities = |pairs: &[(&str, &str)]| -> BTreeMap<String, Quantity> {
            pairs
                .iter()
                .map(|(name, amount)| ((*name).into(), Quantity((*amount).into())))
                .collect()
        };
        return requirements(
            quantities(&[("cpu", "100m"), ("memory", "256Mi")]),
            quantities(&[("memory", "512Mi")]),
        );
    };
    let mut milli = |field: &str, amounts: &BTreeMap<String, Quantity>| -> BTreeMap<String, u128> {
        let mut read = BTreeMap::new();
        for (name, amount) in amounts {
            match amount.milli() {
                Ok(value) => drop(read.insert(name.clone(), value)),
                Err(error) => errors.add(&format!("{field}.{name}"), error.to_string()),
            }
        }
        read
    };
    let requests = milli(&format!("{field}.requests"), &given.requests);
    let limits = milli(&format!("{field}.limits"), &given.limits);
    for (name, request) in &requests {
        errors.check(
            &format!("{field}.requests.{name}"),
            limits.get(name).is_none_or(|limit| request <= limit),
            || {
                format!(
                    "{} is greater than the limit {}",
                    given.requests[name], given.limits[name]
                )
            },
        );
    }
    if let Some(limit) = limits.get("memory") {
        errors.check(
            &format!("{field}.limits.memory"),
            *limit >= SMALLEST_MEMORY_LIMIT * 1_000,
            || {
                format!(
                    "{} must be at least 128Mi: below that a node cannot hold its write buffers and cache",
                    given.limits["memory"]
                )
            },
        );
    }
    requirements(given.requests.clone(), given.limits.clone())
}

fn requirements(
    requests: BTreeMap<String, Quantity>,
    limits: BTreeMap<String, Quantity>,
) -> ResourceRequirements {
    let convert = |amounts: BTreeMap<String, Quantity>| {
        (!amounts.is_empty()).then(|| {
            amounts
                .into_iter()
                .map(|(name, amount)| (name, amount.into()))
                .collect()
        })
    };
    ResourceRequirements {
        requests: convert(requests),
        limits: convert(limits),
        claims: None,
    }
}

fn check_pod_template(template: &PodTemplate, errors: &mut Errors) {
    for (field, map) in [
        ("labels", &template.labels),
        ("annotations", &template.annotations),
    ] {
        for key in map.keys() {
            let reserved = RESERVED_LABEL_PREFIXES
                .iter()
                .any(|prefix| key.starts_with(prefix));
            errors.check(&format!("spec.podTemplate.{field}"), !reserved, || {
                format!("\"{key}\" belongs to the operator, as all keys that begin with app.kubernetes.io/ or pliantdb.dev/")
            });
        }
    }
    for (index, variable) in template.env.iter().enumerate() {
        let reserved = RESERVED_VARIABLES.contains(&variable.name.as_str());
        errors.check(&format!("spec.podTemplate.env[{index}].name"), !reserved, || {
            format!(
                "{} belongs to the operator, as {}",
                variable.name,
                RESERVED_VARIABLES.join(", ")
            )
        });
    }
    if let Some(seconds) = template.termination_grace_period_seconds {
        errors.check(
            "spec.podTemplate.terminationGracePeriodSeconds",
            (5..=3600).contains(&seconds),
            || format!("{seconds} must be from 5 to 3600"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::samples;

    #[test]
    fn a_minimal_resource_gets_the_defaults() {
        let valid = validate(&samples::cluster(), &samples::settings()).expect("valid");
        assert_eq!(valid.image, "docker.io/pliantdb/pliant-node:1.2.3");
        assert_eq!(valid.version.as_deref(), Some("1.2.3"));
        assert_eq!(valid.termination_grace_period_seconds, 30);
        assert_eq!(valid.retention, Retention::Retain);
        let limits = valid.groups[0].resources.limits.clone().expect("a memory limit");
        assert_eq!(limits["memory"].0, "512Mi");
    }

    #[test]
    fn an_image_replaces_the_version() {
        let mut cluster = samples::cluster();
        cluster.spec.image = Some("example.test/own:7".into());
        let valid = validate(&cluster, &samples::settings()).expect("valid");
        assert_eq!(
            (valid.image.as_str(), valid.version),
            ("example.test/own:7", None)
        );
    }

    #[test]
    fn every_mistake_is_named_at_once() {
        let mut cluster = samples::cluster();
        cluster.metadata.name = Some("Not-a-name-".into());
        cluster.spec = serde_json::from_value(serde_json::json!({
            "nodes": 2, "mode": "Quorum", "replicationFactor": 4,
            "failover": {"policy": "Automatic", "delay": "1s"},
            "version": "1", "image": "x:1",
            "storage": {"size": "ten"},
            "resources": {"requests": {"cpu": "2", "memory": "lots"}, "limits": {"cpu": "1500m", "memory": "64Mi"}},
            "podTemplate": {
                "labels": {"app.kubernetes.io/name": "mine"},
                "annotations": {"pliantdb.dev/build": "x"},
                "env": [{"name": "A"}, {"name": "PLIANT_DATA", "value": "/tmp"}],
                "terminationGracePeriodSeconds": 1
            }
        }))
        .expect("a spec");
        let errors = validate(&cluster, &samples::settings()).expect_err("invalid");
        let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "metadata.name",
                "spec.replicationFactor",
                "spec.mode",
                "spec.replicationFactor",
                "spec.failover.policy",
                "spec.failover.delay",
                "spec.version",
                "spec.storage.size",
                "spec.resources.requests.memory",
                "spec.resources.requests.cpu",
                "spec.resources.limits.memory",
                "spec.podTemplate.labels",
                "spec.podTemplate.annotations",
                "spec.podTemplate.env[1].name",
                "spec.podTemplate.terminationGracePeriodSeconds",
            ]
        );
        assert!(errors[2].problem.contains("at least 3 nodes"), "{}", errors[2]);
        assert!(
            errors[7].problem.contains("\"ten\" is not a quantity"),
            "{}",
            errors[7]
        );
    }

    #[test]
    fn names_that_kubernetes_cannot_take_are_refused() {
        for name in ["", "9lives", "-a", "a-", "a.b", "a_b", &"a".repeat(41)] {
            assert!(!is_name(name), "{name}");
        }
        for name in ["a", "a9", "quick-start", &"a".repeat(40)] {
            assert!(is_name(name), "{name}");
        }
    }
}
