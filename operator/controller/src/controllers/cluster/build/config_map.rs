//! The ConfigMaps with the nodes' configuration file and the release record.
//!
//! A configuration ConfigMap is immutable and named after a hash of its contents, so a running node keeps its own.
//! Nodes reject unknown keys, so a new key may be written only for versions that support it.

use k8s_openapi::api::core::v1::ConfigMap;
use serde::Serialize;

use super::super::validate::ClientCertificate;
use super::pod::{
    CERTIFICATE_FILE, DATA_FOLDER, KEY_FILE, NODES_AUTHORITY_FILE, NODES_CERTIFICATE_FILE, NODES_KEY_FILE,
    TOKEN_FILE, pre_stop_seconds,
};
use super::{ADMIN_PORT, HTTP_PORT, NODES_PORT, QUIC_PORT, ValidCluster, metadata, names};
use crate::controllers::cluster::plan::release::{Record, Release};
use crate::runtime::fingerprint::fingerprint;

/// The key of the configuration file.
pub(super) const FILE: &str = "config.yaml";

pub const RECORD_KEY: &str = "release.json";

/// Seconds between the node's shutdown timeout and SIGKILL, for closing the store.
const CLOSING_SECONDS: i64 = 4;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeConfig {
    data: String,
    listen: String,
    quic_listen: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_file: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_file: Option<&'static str>,
    admin_listen: String,
    admin_certificate_file: &'static str,
    admin_key_file: &'static str,
    nodes_listen: String,
    nodes_certificate_file: &'static str,
    nodes_key_file: &'static str,
    nodes_authority_file: &'static str,
    await_bootstrap: bool,
    token_file: String,
    log_format: &'static str,
    shutdown_timeout: String,
}

/// The contents of the configuration file.
pub(super) fn text(cluster: &ValidCluster) -> String {
    let has_certificate = cluster.client_certificate != ClientCertificate::None;

    let config = NodeConfig {
        data: DATA_FOLDER.into(),
        listen: format!("0.0.0.0:{HTTP_PORT}"),
        quic_listen: format!("0.0.0.0:{QUIC_PORT}"),
        certificate_file: has_certificate.then_some(CERTIFICATE_FILE),
        key_file: has_certificate.then_some(KEY_FILE),
        admin_listen: format!("0.0.0.0:{ADMIN_PORT}"),
        admin_certificate_file: NODES_CERTIFICATE_FILE,
        admin_key_file: NODES_KEY_FILE,
        nodes_listen: format!("0.0.0.0:{NODES_PORT}"),
        nodes_certificate_file: NODES_CERTIFICATE_FILE,
        nodes_key_file: NODES_KEY_FILE,
        nodes_authority_file: NODES_AUTHORITY_FILE,
        await_bootstrap: true,
        token_file: TOKEN_FILE.into(),
        log_format: "json",
        shutdown_timeout: shutdown_timeout(cluster),
    };
    // Serializing a struct of strings cannot fail.
    serde_saphyr::to_string(&config).unwrap_or_default()
}

pub(super) fn shutdown_timeout(cluster: &ValidCluster) -> String {
    // The preStop sleep counts against the grace period.
    let after_sigterm = cluster.termination_grace_period_seconds - pre_stop_seconds(cluster);
    format!("{}s", (after_sigterm - CLOSING_SECONDS).max(1))
}

/// The name of the ConfigMap with these contents.
pub(super) fn name(cluster: &str, text: &str) -> String {
    names::config_map(cluster, &fingerprint(&text))
}

/// The ConfigMap with the configuration of a release.
pub fn config_map(cluster: &ValidCluster, release: &Release) -> ConfigMap {
    ConfigMap {
        metadata: metadata(cluster, name(&cluster.name, &release.config)),
        data: Some([(FILE.to_string(), release.config.clone())].into()),
        immutable: Some(true),
        ..ConfigMap::default()
    }
}

/// The ConfigMap with the release record of a StatefulSet.
pub fn record(cluster: &ValidCluster, set: &str, record: &Record) -> ConfigMap {
    // A record consists of JSON types, so serializing it cannot fail.
    let text = serde_json::to_string(record).unwrap_or_default();
    ConfigMap {
        metadata: metadata(cluster, names::release(set)),
        data: Some([(RECORD_KEY.to_string(), text)].into()),
        ..ConfigMap::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn config_sets_files_ports_and_shutdown_timeout() {
        let text = text(&samples::valid_cluster());
        let config: serde_json::Value = serde_saphyr::from_str(&text).expect("YAML");
        assert_eq!(
            config,
            serde_json::json!({
                "data": "/var/lib/pliantdb/data",
                "listen": "0.0.0.0:6480",
                "quicListen": "0.0.0.0:6481",
                "adminListen": "0.0.0.0:6483",
                "adminCertificateFile": "/etc/pliantdb/nodes/tls.crt",
                "adminKeyFile": "/etc/pliantdb/nodes/tls.key",
                "nodesListen": "0.0.0.0:6482",
                "nodesCertificateFile": "/etc/pliantdb/nodes/tls.crt",
                "nodesKeyFile": "/etc/pliantdb/nodes/tls.key",
                "nodesAuthorityFile": "/etc/pliantdb/nodes/ca.crt",
                "awaitBootstrap": true,
                "tokenFile": "/etc/pliantdb/admin/token",
                "logFormat": "json",
                "shutdownTimeout": "21s"
            })
        );
    }

    #[test]
    fn certificate_paths_match_the_mounts() {
        let mut cluster = samples::valid_cluster();
        cluster.client_certificate = ClientCertificate::Provided("shop-tls".into());
        let config: serde_json::Value = serde_saphyr::from_str(&text(&cluster)).expect("YAML");
        assert_eq!(config["certificateFile"], "/etc/pliantdb/tls/tls.crt");
        assert_eq!(config["keyFile"], "/etc/pliantdb/tls/tls.key");
    }
}
