//! Optional features of the nodes: encryption at rest, JWT authentication and the metrics port.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// The master key for encryption at rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    /// A Secret in the cluster's namespace. Keep a copy elsewhere: neither the volumes nor the backups can be read
    /// without it.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub secret_name: String,

    /// The key of the Secret that holds the master key, as 64 hexadecimal digits.
    #[serde(default = "default_key")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[-._a-zA-Z0-9]+$"))]
    pub key: String,

    /// Earlier master keys. To rotate, move the current key here and name a new one. The nodes restart one at a time, and
    /// rewrite no data. Keep a key here for as long as its backups must be restorable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub previous_keys: Vec<KeyReference>,
}

/// A master key in a Secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyReference {
    /// A Secret in the cluster's namespace.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub secret_name: String,

    /// The key of the Secret that holds the master key.
    #[serde(default = "default_key")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[-._a-zA-Z0-9]+$"))]
    pub key: String,
}

impl Encryption {
    /// The current key.
    pub fn current(&self) -> KeyReference {
        KeyReference {
            secret_name: self.secret_name.clone(),
            key: self.key.clone(),
        }
    }
}

fn default_key() -> String {
    "key".into()
}

/// The identity provider whose JWTs the cluster accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.jwksUrl) || (has(self.issuer) && self.issuer.matches('^https?://[^ @?#]+$'))")
        .message("set issuer to the URL of an OpenID Connect provider, or set jwksUrl"),
    // A cluster that has no issuer yet stays manageable until its nodes are upgraded.
    validation = Rule::new("has(self.issuer) || (oldSelf.hasValue() && !has(oldSelf.value().issuer))")
        .optional_old_self(true)
        .message("set issuer to the iss claim of the tokens, because other tenants of the provider can share its keys")
)]
pub struct Jwt {
    /// The URL of the provider's public keys. By default, it is discovered from the issuer. Use https unless the network
    /// is trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048), regex(pattern = r"^https?://[^\s@]+$"))]
    pub jwks_url: Option<String>,

    /// The required audience.
    #[schemars(length(min = 1, max = 512))]
    pub audience: String,

    /// The issuer (iss) that a token must have. Required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    pub issuer: Option<String>,

    /// The claim that holds the audience, such as client_id. Defaults to aud.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^[^.]+([.][^.]+)*$"))]
    pub audience_claim: Option<String>,

    /// The claim that holds a role or a list of roles, such as realm_access.roles. Defaults to roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^[^.]+([.][^.]+)*$"))]
    pub roles_claim: Option<String>,

    /// The role that each of the provider's roles stands for. The provider's roles never grant administrator, writer or
    /// reader without an entry here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 100, "additionalProperties" = {"type": "string", "maxLength": 63}))]
    pub role_mapping: BTreeMap<String, String>,

    /// The roles that every accepted token has in addition to its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 100),
        inner(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))
    )]
    pub default_roles: Vec<String>,

    /// The claims that a token must have, with their values. Quote booleans and numbers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32, "additionalProperties" = {"type": "string", "maxLength": 512}))]
    pub required_claims: BTreeMap<String, String>,
}

/// The port for Prometheus.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct MetricsPort {
    /// If true, every pod serves /metrics on the port named metrics (6484), without TLS or authentication. The metrics
    /// include the names of databases and nodes.
    #[serde(default)]
    pub enabled: bool,
}
