//! Converts a `PliantCluster` into typed values, so that building its objects cannot fail.
//!
//! The CRD's schema and CEL rules validate the spec at `kubectl apply`, and the operator relies on them. Most checks here
//! guard the conversions, or cover input that the CRD of a released version admits.

mod identity;
mod pod_additions;

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use pliant_crds::{
    ComputeResources, Encryption, Failover, InheritedMetadata, Issuer, IssuerRef, Jwt, MAX_NAME_LENGTH, Mode,
    NodeGroup, PliantCluster, PliantClusterSpec, PodTemplate, Promotion, Quantity, Retention, Roles,
    ServiceAccountTemplate, Services, Tls, Workers,
};

use self::pod_additions::PodAdditions;
use super::certificates::Names;
use super::plan::rollout::full_restart::FullRestart;
use super::rebalance;
use super::roles::RolePlan;
use super::sizing::SizeRecord;
use crate::maintenance::window_permits::Schedule;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::names;
use crate::settings::Settings;

const DEFAULT_TERMINATION_GRACE_PERIOD_SECONDS: i64 = 30;
/// The smallest volume, in bytes.
const MIN_VOLUME_SIZE: u128 = 256 << 20;
/// The field with the size of all volumes whose node group sets none.
const SIZE_FIELD: &str = "spec.storage.size";
/// The maximum combined length of a cluster name and a node group name.
const MAX_COMBINED_NAME_LENGTH: usize = 51;

/// A validated cluster with defaults applied.
#[derive(Clone, Debug)]
pub struct ValidCluster {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    /// The owner reference for the cluster's objects.
    pub owner: OwnerReference,
    /// The DNS domain of the Kubernetes cluster.
    pub domain: String,
    pub mode: Mode,
    /// Never empty.
    pub groups: Vec<Group>,
    pub replication_factor: u8,
    pub failover: Failover,
    pub promotion: Option<Promotion>,
    pub services: Services,
    pub schedule: Schedule,
    /// The errors that disable only the maintenance windows, new releases or the exposure of a Service.
    pub nonfatal_errors: Vec<FieldError>,
    pub image: String,
    /// `None` if the spec sets an image.
    pub version: Option<String>,
    pub retention: Retention,
    pub issuer: IssuedBy,
    /// The certificate that nodes present to clients.
    pub client_certificate: ClientCertificate,
    /// Additional subject alternative names for that certificate, if it is issued.
    pub names: Names,
    pub pod_template: PodTemplate,
    /// The schemaless fields of `pod_template`, parsed.
    pub pod_additions: PodAdditions,
    pub service_account: ServiceAccountTemplate,
    pub inherited: InheritedMetadata,
    pub encryption: Option<Encryption>,
    pub jwt: Option<Jwt>,
    pub trusted_proxies: Vec<String>,
    pub has_metrics_port: bool,
    pub termination_grace_period_seconds: i64,
    /// Whether pods are replaced without a dry run.
    pub skips_dry_run: bool,
    /// Whether the pods run on OpenShift. The resource does not say, so the caller of [`validate`] sets it.
    pub is_openshift: bool,
    /// Set while the nodes cannot restart one at a time. The caller of [`validate`] sets it from their reports.
    pub full_restart: Option<FullRestart>,
    pub roles: ValidRoles,
    /// It depends on the observed state, so the caller of [`validate`] sets it.
    pub role_plan: RolePlan,
}

impl ValidCluster {
    /// `None` if the nodes can restart one at a time.
    pub fn is_full_restart_approved(&self) -> Option<bool> {
        self.full_restart.as_ref().map(|restart| restart.is_approved)
    }
}

/// The validated `spec.roles`, `spec.servers` and `spec.workers`.
#[derive(Clone, Debug)]
pub struct ValidRoles {
    pub desired: Roles,
    pub servers: i32,
    pub server_resources: ResourceRequirements,
    pub workers: Workers,
    /// Never empty.
    pub worker_range: std::ops::RangeInclusive<i32>,
    pub worker_resources: ResourceRequirements,
}

/// A validated node group, run as one StatefulSet.
#[derive(Clone, Debug)]
pub struct Group {
    /// `None` if the spec has no node groups.
    pub name: Option<String>,
    /// The name of the StatefulSet.
    pub set: String,
    /// The desired number of nodes.
    pub nodes: i32,
    /// The labels of the database nodes, for placement.
    pub labels: BTreeMap<String, String>,
    pub node_selector: BTreeMap<String, String>,
    pub resources: ResourceRequirements,
    pub volume_size: Quantity,
    /// The path of the field that sets that size.
    pub size_field: String,
    /// Set if the cluster sizes itself. It depends on the observed state, so the caller of [`validate`] sets it.
    pub size_record: Option<SizeRecord>,
    /// The storage class of the volumes; `None` for the default class.
    pub storage_class_name: Option<String>,
    /// A fingerprint of the spec fields whose change restarts the nodes.
    pub spec_fingerprint: String,
    /// The same fingerprint with "single node" and "several nodes" swapped, so that scaling across that boundary is not
    /// taken for a spec change.
    pub resized_fingerprint: String,
}

/// The issuer of the node certificate and, if one is issued, of the certificate for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IssuedBy {
    /// The operator, from the cluster's own CA.
    Operator,
    CertManager(IssuerRef),
}

/// The certificate that nodes present to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    /// Plain HTTP, and QUIC with a self-signed certificate per node.
    None,
    /// Provided by the user in this Secret.
    Provided(String),
    /// Issued into the Secret [`names::client_certificate`].
    Issued,
}

impl ClientCertificate {
    /// The name of the certificate's Secret.
    pub fn secret(&self, cluster: &str) -> Option<String> {
        match self {
            Self::None => None,
            Self::Provided(name) => Some(name.clone()),
            Self::Issued => Some(names::client_certificate(cluster)),
        }
    }
}

/// A validation error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The path of the field.
    pub field: String,
    /// Why the value is invalid, and how to fix it.
    pub problem: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

/// Validates a resource, and returns all errors on failure.
pub fn validate(cluster: &PliantCluster, settings: &Settings) -> Result<ValidCluster, Vec<FieldError>> {
    let mut errors = Errors::default();
    let spec = &cluster.spec;
    let name = cluster.metadata.name.clone().unwrap_or_default();
    let inherited = spec.inherited_metadata.clone().unwrap_or_default();
    let mut pod_template = spec.pod_template.clone().unwrap_or_default();
    pod_template.labels = inherited
        .labels
        .clone()
        .into_iter()
        .chain(pod_template.labels)
        .collect();
    pod_template.annotations = (inherited.annotations.clone().into_iter())
        .chain(pod_template.annotations)
        .collect();

    check_node_groups(&name, spec, &mut errors);
    if let Err(error) = spec.failover.delay.seconds() {
        errors.add("spec.failover.delay", error.to_string());
    }
    check_volume_size(SIZE_FIELD, &spec.storage.size, &mut errors);
    let resources = resources("spec.resources", spec.resources.as_ref(), &mut errors);
    let (issuer, client_certificate) = certificates(spec.tls.as_ref(), &mut errors);
    let names = spec.tls.as_ref().map_or(&[][..], |tls| tls.names.as_slice());
    let names = Names::read(names).unwrap_or_else(|problems| {
        errors.0.extend(problems);
        Names::default()
    });
    check_role_variables(&pod_template, &mut errors);
    identity::check(spec, &mut errors);
    check_feature_variables(spec, &pod_template, &mut errors);
    let pod_additions = pod_additions::parse(&pod_template, &mut errors);
    errors
        .0
        .extend(rebalance::settings::read(spec).err().unwrap_or_default());
    let maintenance = spec.maintenance.as_ref();
    // Invalid windows are not fatal, because repair and failover must not wait for the user to fix them.
    let (schedule, window_errors) = match Schedule::read(maintenance) {
        Ok(schedule) => (schedule, Vec::new()),
        Err(problems) => (
            maintenance.map(Schedule::without_windows).unwrap_or_default(),
            problems,
        ),
    };
    let uid = cluster.metadata.uid.clone().unwrap_or_default();
    let groups = groups(&uid, &name, spec, &resources, &mut errors);

    let roles = roles(spec, &mut errors);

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
        mode: spec.desired_mode(),
        groups,
        replication_factor: u8::try_from(spec.replication_factor).unwrap_or_default(),
        failover: spec.failover.clone(),
        promotion: spec.promotion.clone(),
        services: spec.services.clone().unwrap_or_default(),
        schedule: schedule.for_cluster(cluster),
        nonfatal_errors: window_errors
            .into_iter()
            .chain(identity::missing_issuer(spec))
            .collect(),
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
        inherited,
        pod_additions,
        service_account: spec.service_account.clone().unwrap_or_default(),
        encryption: spec.encryption.clone(),
        jwt: spec.jwt.clone(),
        trusted_proxies: spec.trusted_proxies.clone(),
        has_metrics_port: has_metrics_port(spec),
        skips_dry_run: cluster
            .annotations()
            .get(names::SKIP_DRY_RUN_ANNOTATION)
            .is_some_and(|value| value == "true"),
        is_openshift: false,
        full_restart: None,
        roles,
        role_plan: RolePlan::default(),
    })
}

fn roles(spec: &PliantClusterSpec, errors: &mut Errors) -> ValidRoles {
    let (servers, workers) = (
        spec.servers.clone().unwrap_or_default(),
        spec.workers.clone().unwrap_or_default(),
    );
    let min = workers.replicas.or(workers.min).unwrap_or(1);
    let max = workers.replicas.or(workers.max).unwrap_or(min);
    errors.check("spec.workers.max", min <= max, || {
        format!("{max} must be at least min, {min}")
    });
    ValidRoles {
        desired: spec.roles,
        servers: servers.replicas,
        server_resources: resources("spec.servers.resources", servers.resources.as_ref(), errors),
        worker_range: min..=max,
        worker_resources: resources("spec.workers.resources", workers.resources.as_ref(), errors),
        workers,
    }
}

fn check_volume_size(field: &str, size: &Quantity, errors: &mut Errors) {
    match size.milli() {
        Ok(milli) => errors.check(field, milli >= MIN_VOLUME_SIZE * 1_000, || {
            format!("{size} must be at least 256Mi: the node reserves at least 64Mi of free space")
        }),
        Err(error) => errors.add(field, error.to_string()),
    }
}

fn check_node_groups(name: &str, spec: &PliantClusterSpec, errors: &mut Errors) {
    for (index, group) in spec.node_groups.iter().enumerate() {
        let field = format!("spec.nodeGroups[{index}]");
        errors.check(&format!("{field}.name"), is_name(&group.name) && name.len() + group.name.len() <= MAX_COMBINED_NAME_LENGTH, || {
            format!(
                "\"{}\" must consist of lower-case letters, digits and hyphens, start with a letter and not \
                 end with a hyphen, and have at most {MAX_COMBINED_NAME_LENGTH} characters together with the cluster's \
                 name",
                group.name
            )
        });
        let mut before = spec.node_groups.iter().take(index);
        errors.check(
            &format!("{field}.name"),
            before.all(|other| other.name != group.name),
            || format!("duplicate node group name \"{}\"", group.name),
        );
        errors.check(&format!("{field}.nodes"), group.nodes > 0, || {
            format!(
                "{} must be at least 1; to remove the group, delete its entry",
                group.nodes
            )
        });
    }
}

fn certificates(tls: Option<&Tls>, errors: &mut Errors) -> (IssuedBy, ClientCertificate) {
    let Some(tls) = tls else {
        return (IssuedBy::Operator, ClientCertificate::None);
    };
    errors.check(
        "spec.tls.names",
        tls.names.is_empty() || tls.issuer.is_some(),
        || "applies only to issued certificates; set spec.tls.issuer, or remove the names".into(),
    );
    match (&tls.secret_name, tls.issuer, &tls.issuer_ref) {
        (Some(name), None, None) => (IssuedBy::Operator, ClientCertificate::Provided(name.clone())),
        (None, Some(Issuer::SelfManaged), None) => (IssuedBy::Operator, ClientCertificate::Issued),
        (None, Some(Issuer::CertManager), Some(issuer)) => {
            (IssuedBy::CertManager(issuer.clone()), ClientCertificate::Issued)
        }
        _ => {
            let hint = "set either secretName, or issuer SelfManaged, or issuer CertManager with issuerRef";
            errors.add("spec.tls", hint.into());
            (IssuedBy::Operator, ClientCertificate::None)
        }
    }
}

/// The node groups. A spec without groups yields one unnamed group with all nodes.
fn groups(
    uid: &str,
    cluster: &str,
    spec: &PliantClusterSpec,
    shared: &ResourceRequirements,
    errors: &mut Errors,
) -> Vec<Group> {
    let is_multi_node = spec.total_nodes() > 1;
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
            size_record: None,
            storage_class_name: spec.storage.storage_class_name.clone(),
            spec_fingerprint: spec_fingerprint(uid, spec, None, is_multi_node),
            resized_fingerprint: spec_fingerprint(uid, spec, None, !is_multi_node),
        }];
    }
    let groups = spec.node_groups.iter().zip(spec.group_nodes()).enumerate();
    groups
        .map(|(index, (group, nodes))| {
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
                nodes,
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
                size_record: None,
                storage_class_name: storage
                    .storage_class_name
                    .or_else(|| spec.storage.storage_class_name.clone()),
                spec_fingerprint: spec_fingerprint(uid, spec, Some(group), is_multi_node),
                resized_fingerprint: spec_fingerprint(uid, spec, Some(group), !is_multi_node),
            }
        })
        .collect()
}

/// Fingerprints the spec fields whose change restarts the nodes. Newer fields count only when set, so that an operator
/// upgrade keeps existing fingerprints.
fn spec_fingerprint(
    uid: &str,
    spec: &PliantClusterSpec,
    group: Option<&NodeGroup>,
    is_multi_node: bool,
) -> String {
    let parts = (
        uid,
        &spec.version,
        &spec.image,
        &spec.resources,
        &spec.pod_template,
    );
    let group = group.map(|group| (&group.name, &group.labels, &group.node_selector, &group.resources));
    // `names` only changes the certificate, which nodes reload without a restart.
    let tls = spec.tls.clone().map(|tls| Tls {
        names: Vec::new(),
        ..tls
    });
    let base = match (&tls, group, is_multi_node) {
        (None, None, false) => fingerprint(&parts),
        (Some(tls), None, false) => fingerprint(&(parts, tls)),
        (tls, group, is_multi_node) => fingerprint(&(parts, tls, group, is_multi_node)),
    };
    let base = match spec.trusted_proxies.as_slice() {
        [] => base,
        proxies => fingerprint(&(base, proxies)),
    };
    let base = match &spec.inherited_metadata {
        None => base,
        Some(inherited) => fingerprint(&(base, inherited)),
    };
    match (&spec.encryption, &spec.jwt, has_metrics_port(spec)) {
        (None, None, false) => base,
        features => fingerprint(&(base, features)),
    }
}

fn has_metrics_port(spec: &PliantClusterSpec) -> bool {
    spec.metrics.as_ref().is_some_and(|metrics| metrics.enabled)
}

/// A feature can be configured by its field or by variables, but not by both.
fn check_feature_variables(spec: &PliantClusterSpec, template: &PodTemplate, errors: &mut Errors) {
    let features = [
        ("spec.encryption", spec.encryption.is_some(), "PLIANT_MASTER_KEY"),
        ("spec.jwt", spec.jwt.is_some(), "PLIANT_JW"),
        (
            "spec.trustedProxies",
            !spec.trusted_proxies.is_empty(),
            "PLIANT_TRUSTED_PROXIES",
        ),
        ("spec.metrics", has_metrics_port(spec), "PLIANT_METRICS_LISTEN"),
    ];
    for (index, variable) in template.env.iter().enumerate() {
        for (field, is_set, prefix) in features {
            let is_free = !is_set || !variable.name.starts_with(prefix);
            errors.check(&format!("spec.podTemplate.env[{index}].name"), is_free, || {
                format!("{} conflicts with {field}; remove the variable", variable.name)
            });
        }
    }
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

    fn check(&mut self, field: &str, is_valid: bool, problem: impl FnOnce() -> String) {
        if !is_valid {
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

fn check_role_variables(template: &PodTemplate, errors: &mut Errors) {
    for (index, variable) in template.env.iter().enumerate() {
        let is_of_roles = ["PLIANT_ROLE", "PLIANT_STORAGE"].contains(&variable.name.as_str());
        errors.check(
            &format!("spec.podTemplate.env[{index}].name"),
            !is_of_roles,
            || format!("{} is set by the operator; use spec.roles instead", variable.name),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn a_minimal_resource_gets_the_defaults() {
        let valid = validate(&samples::cluster(), &samples::settings()).expect("valid");
        assert_eq!(valid.image, "example.test/pliant-node:1.2.3");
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
    fn all_validation_errors_are_reported_together() {
        let mut cluster = samples::cluster();
        cluster.spec = serde_json::from_value(serde_json::json!({
            "nodeGroups": [{"name": "east-", "nodes": 1}],
            "failover": {"delay": "soon"},
            "storage": {"size": "ten"},
            "resources": {"requests": {"cpu": "2", "memory": "lots"}, "limits": {"cpu": "1500m"}},
            "podTemplate": {"env": [{"name": "A"}, {"name": "PLIANT_ROLE", "value": "worker"}]}
        }))
        .expect("a spec");
        let errors = validate(&cluster, &samples::settings()).expect_err("invalid");
        let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "spec.nodeGroups[0].name",
                "spec.failover.delay",
                "spec.storage.size",
                "spec.resources.requests.memory",
                "spec.resources.requests.cpu",
                "spec.podTemplate.env[1].name",
            ]
        );
        assert!(
            errors[2].problem.contains("\"ten\" is not a quantity"),
            "{}",
            errors[2]
        );
    }

    #[test]
    fn invalid_kubernetes_names_are_rejected() {
        for name in ["", "9lives", "-a", "a-", "a.b", "a_b", &"a".repeat(41)] {
            assert!(!is_name(name), "{name}");
        }
        for name in ["a", "a9", "quick-start", &"a".repeat(40)] {
            assert!(is_name(name), "{name}");
        }
    }

    #[test]
    fn default_mode_is_quorum_from_three_nodes() {
        let mode = |nodes, mode| {
            let mut cluster = samples::cluster();
            (cluster.spec.nodes, cluster.spec.mode) = (Some(nodes), mode);
            validate(&cluster, &samples::settings()).expect("valid").mode
        };
        assert_eq!(mode(2, None), Mode::OneLeader);
        assert_eq!(mode(3, None), Mode::Quorum);
        assert_eq!(mode(3, Some(Mode::OneLeader)), Mode::OneLeader);
    }
}
