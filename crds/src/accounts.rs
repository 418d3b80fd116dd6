//! `PliantUser` and `PliantRole`: the accounts of a cluster.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::metadata_rules::{label_value, valid_keys};
use crate::{Duration, Subject};

/// The desired state of the user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantUser",
    namespaced,
    derive = "PartialEq",
    doc = "A user of a PliantCluster. The operator writes its URLs, API key and CA to a Secret that an application can mount.",
    status = "PliantUserStatus",
    shortname = "plu",
    category = "pliant",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster", description = "The PliantCluster"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether the user and its Secret exist"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason", description = "The reason of the Ready condition"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName", description = "The Secret with the credentials"),
    printcolumn(name = "Key age", type_ = "date", json_path = ".status.keyIssuedAt", description = "The age of the current API key"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63").message("metadata.name must have at most 63 characters")
)]
#[x_kube(
    validation = Rule::new("self.cluster == oldSelf.cluster").message("cluster is immutable: create another PliantUser"),
    validation = Rule::new("has(self.clusterNamespace) == has(oldSelf.clusterNamespace) && (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)")
        .message("clusterNamespace is immutable: create another PliantUser"),
    validation = Rule::new("has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)")
        .message("name is immutable: create another PliantUser"),
    validation = Rule::new("has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) || self.secretName == oldSelf.secretName)")
        .message("secretName is immutable: create another PliantUser")
)]
pub struct PliantUserSpec {
    /// The PliantCluster. Immutable.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster: String,

    /// The namespace of the PliantCluster, whose spec.tenants must select this namespace. Defaults to this namespace. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub cluster_namespace: Option<String>,

    /// The name of the user. Defaults to metadata.name. An existing user is adopted. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub name: Option<String>,

    /// The user's roles: administrator, writer, reader, or the names of other roles in the cluster. A tenant names the
    /// roles of its namespace, and its writer and reader reach only its own databases.
    #[schemars(
        length(max = 100),
        inner(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$")),
        extend("x-kubernetes-list-type" = "set")
    )]
    pub roles: Vec<String>,

    /// The Secret to write. Defaults to metadata.name followed by -credentials. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub secret_name: Option<String>,

    /// Additions to the Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_template: Option<SecretTemplate>,

    /// When the API key is replaced. By default, never.
    #[serde(default)]
    pub rotation: Rotation,

    /// What deleting this resource does. Delete removes the user, its API keys and the Secret. Retain keeps all of them.
    pub deletion_policy: AccountDeletionPolicy,
}

impl PliantUser {
    /// The user that it manages.
    pub fn subject(&self) -> Subject<'_> {
        let spec = &self.spec;
        Subject::new(
            &self.metadata,
            &spec.cluster,
            spec.cluster_namespace.as_deref(),
            spec.name.as_deref(),
        )
    }

    /// The name of the Secret with the credentials.
    pub fn secret_name(&self) -> String {
        let default = || {
            format!(
                "{}-credentials",
                self.metadata.name.as_deref().unwrap_or_default()
            )
        };
        self.spec.secret_name.clone().unwrap_or_else(default)
    }
}

/// Additions to the Secret of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretTemplate {
    /// Its labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32, "additionalProperties" = label_value()))]
    #[x_kube(validation = valid_keys())]
    pub labels: BTreeMap<String, String>,

    /// Its annotations. The prefix pliantdb.dev/ is reserved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    #[x_kube(validation = valid_keys(), validation = Rule::new("self.all(key, !key.startsWith('pliantdb.dev/'))")
        .message("annotations that start with pliantdb.dev/ are reserved for the operator"))]
    pub annotations: BTreeMap<String, String>,

    /// Further keys. In their values, $(KEY) stands for a standard key of the Secret, as in
    /// "$(url)/v1/$(database-prefix)orders".
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32, "additionalProperties" = {"type": "string", "maxLength": 4096}))]
    #[x_kube(validation = Rule::new("self.all(key, key.matches('^[.]?[-_A-Za-z0-9][-._A-Za-z0-9]{0,200}$'))")
        .message("a key must have only letters, digits and -_."))]
    pub data: BTreeMap<String, String>,
}

/// When an API key is replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    /// The age at which the key is replaced, such as 30d. It must be at least 2m longer than gracePeriod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<Duration>,

    /// Change this number to replace the key now.
    #[serde(default)]
    pub revision: i64,

    /// How long the previous key stays valid, so that applications can reread the Secret. 0s revokes it at once.
    #[serde(default = "default_grace_period")]
    pub grace_period: Duration,
}

fn default_grace_period() -> Duration {
    Duration("10m".into())
}

impl Default for Rotation {
    fn default() -> Self {
        Self {
            interval: None,
            revision: 0,
            grace_period: default_grace_period(),
        }
    }
}

/// What happens to a user or role when its resource is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AccountDeletionPolicy {
    /// It stays in the cluster.
    Retain,
    /// It is removed from the cluster.
    Delete,
}

/// The observed state of the user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PliantUserStatus {
    /// The generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Ready. docs/reference/conditions.md lists its reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,

    /// The Secret with the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,

    /// When the key in the Secret was issued.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_issued_at: Option<Time>,

    /// The names of the current API key and of those in their grace period. The operator revokes its other keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_keys: Option<Vec<String>>,
}

/// The desired state of the role.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantRole",
    namespaced,
    derive = "PartialEq",
    doc = "A set of permissions in a PliantCluster, for its users, API keys and JWTs.",
    status = "PliantRoleStatus",
    category = "pliant",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster", description = "The PliantCluster"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether the role has these permissions"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason", description = "The reason of the Ready condition"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63").message("metadata.name must have at most 63 characters"),
    validation = Rule::new("!((has(self.spec.name) ? self.spec.name : self.metadata.name) in ['administrator', 'writer', 'reader'])")
        .message("the built-in roles administrator, writer and reader cannot be changed: choose another name")
)]
#[x_kube(
    validation = Rule::new("self.cluster == oldSelf.cluster").message("cluster is immutable: create another PliantRole"),
    validation = Rule::new("has(self.clusterNamespace) == has(oldSelf.clusterNamespace) && (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)")
        .message("clusterNamespace is immutable: create another PliantRole"),
    validation = Rule::new("has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)")
        .message("name is immutable: create another PliantRole")
)]
pub struct PliantRoleSpec {
    /// The PliantCluster. Immutable.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster: String,

    /// The namespace of the PliantCluster, whose spec.tenants must select this namespace. Defaults to this namespace. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub cluster_namespace: Option<String>,

    /// The name of the role. Defaults to metadata.name. An existing role is adopted. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub name: Option<String>,

    /// Permissions in the form ACTIONS on RESOURCE, such as "read,write on collection shop/orders". A tenant names the
    /// databases of its namespace, without their prefix.
    #[schemars(length(max = 1000), inner(length(min = 1, max = 1024)))]
    pub permissions: Vec<String>,

    /// What deleting this resource does. Delete removes the role, once no user or API key has it. Retain keeps it.
    pub deletion_policy: AccountDeletionPolicy,
}

impl PliantRole {
    /// The role that it manages.
    pub fn subject(&self) -> Subject<'_> {
        let spec = &self.spec;
        Subject::new(
            &self.metadata,
            &spec.cluster,
            spec.cluster_namespace.as_deref(),
            spec.name.as_deref(),
        )
    }
}

/// The observed state of the role.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PliantRoleStatus {
    /// The generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Ready. docs/reference/conditions.md lists its reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,

    /// The name in the cluster, which schemas use. A tenant's starts with its namespace and two underscores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role_name: Option<String>,
}
