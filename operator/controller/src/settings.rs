//! Flags and environment variables of the operator.

use std::net::SocketAddr;

use clap::{Parser, ValueEnum};

/// The PliantDB operator: turns PliantCluster resources into running databases.
#[derive(Clone, Debug, Parser)]
#[command(name = "pliant-operator", version)]
pub struct Settings {
    /// Watch only this namespace. By default, all namespaces are watched.
    #[arg(long, env = "PLIANT_OPERATOR_NAMESPACE", value_parser = non_empty)]
    pub namespace: Option<String>,

    /// The address that serves /healthz, /readyz and /metrics.
    #[arg(long, env = "PLIANT_OPERATOR_LISTEN", default_value = "127.0.0.1:8080")]
    pub listen: SocketAddr,

    /// The image of database nodes in your registry, without a tag; a PliantCluster's version becomes the tag.
    #[arg(long, env = "PLIANT_OPERATOR_NODE_IMAGE")]
    pub node_image: String,

    /// The default node version, for PliantClusters that set neither version nor image.
    #[arg(long, env = "PLIANT_OPERATOR_NODE_VERSION", default_value = env!("CARGO_PKG_VERSION"))]
    pub node_version: String,

    /// The DNS domain of the Kubernetes cluster, for the address in a PliantCluster's status.
    #[arg(long, env = "PLIANT_OPERATOR_CLUSTER_DOMAIN", default_value = "cluster.local")]
    pub cluster_domain: String,

    /// The name of this replica, unique among the operator's replicas; on Kubernetes, the pod's name.
    #[arg(long, env = "PLIANT_OPERATOR_IDENTITY", default_value_t = default_identity())]
    pub identity: String,

    /// The name of the Lease used for leader election.
    #[arg(long, env = "PLIANT_OPERATOR_LEASE", default_value = "pliant-operator")]
    pub lease: String,

    /// The log format.
    #[arg(long, env = "PLIANT_OPERATOR_LOG_FORMAT", default_value = "text")]
    pub log_format: LogFormat,

    /// The log level (error, warn, info, debug or trace), or a filter such as pliant_operator=debug,kube=info.
    #[arg(long, env = "PLIANT_OPERATOR_LOG_LEVEL", default_value = "info", value_parser = filter)]
    pub log_level: String,
}

/// The log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A unique default. The process ID distinguishes two operators on one host.
fn default_identity() -> String {
    format!(
        "pliant-operator-{}-{:08x}",
        std::process::id(),
        rand::random::<u32>()
    )
}

fn non_empty(text: &str) -> Result<String, String> {
    match text {
        "" => {
            Err("must not be empty; specify a namespace, or omit the option to watch all namespaces".into())
        }
        _ => Ok(text.into()),
    }
}

fn filter(text: &str) -> Result<String, String> {
    text.parse::<tracing_subscriber::EnvFilter>()
        .map(|_| text.into())
        .map_err(|error| error.to_string())
}
