//! The Secret with the admin token.

use k8s_openapi::api::core::v1::Secret;

use super::{ValidCluster, inheriting, metadata, names};

pub const TOKEN_KEY: &str = "token";

pub fn admin_secret(cluster: &ValidCluster, token: String) -> Secret {
    Secret {
        metadata: inheriting(cluster, metadata(cluster, names::admin_secret(&cluster.name))),
        type_: Some("Opaque".into()),
        string_data: Some([(TOKEN_KEY.to_string(), token)].into()),
        ..Secret::default()
    }
}
