//! Runs a [`Cluster`], configures its nodes and interprets its status.
//!
//! Responses are untyped JSON, because the nodes may run an older release.

mod admin;
mod lifecycle;

use std::net::SocketAddr;
use std::path::PathBuf;

use pliantdb_server::config::Inputs;
use serde_json::Value;

use crate::Failure;
pub use lifecycle::{Cluster, ClusterNode, NodeConfig, node_name};

/// The base path of the cluster admin API.
pub const ADMIN: &str = "/admin/v1/cluster";

/// The replication mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The leader acknowledges writes without waiting for replicas.
    OneLeader,
    /// A majority must store a write before it is acknowledged.
    Quorum,
}

impl Mode {
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::OneLeader => Self::Quorum,
            Self::Quorum => Self::OneLeader,
        }
    }

    /// The mode's command-line name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::OneLeader => "one-leader",
            Self::Quorum => "quorum",
        }
    }
}

impl std::str::FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::OneLeader, Self::Quorum]
            .into_iter()
            .find(|mode| mode.name() == text)
            .ok_or_else(|| format!("unknown mode {text:?}: expected one-leader or quorum"))
    }
}

/// The cluster settings of a node.
pub struct MemberConfig {
    pub name: String,
    /// The address for node-to-node traffic.
    pub listen: SocketAddr,
    /// Without it, the node bootstraps a cluster, unless its data directory already belongs to one.
    pub join: Option<Join>,
}

impl MemberConfig {
    pub fn new(name: &str, listen: SocketAddr, join: Option<Join>) -> Self {
        let name = name.to_owned();
        Self { name, listen, join }
    }

    /// The arguments for `pliant-node serve`.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            format!("--nodes-listen={}", self.listen),
            format!("--node-name={}", self.name),
        ];
        if let Some(join) = &self.join {
            arguments.push(format!("--join={}", join.seeds.join(",")));
            arguments.push(format!("--join-token-file={}", join.token_file.display()));
        }
        arguments
    }

    /// Adds the settings to the inputs of an in-process server.
    pub fn apply(self, mut inputs: Inputs) -> Inputs {
        inputs.nodes_listen = Some(self.listen.to_string());
        inputs.node_name = Some(self.name);
        (inputs.join, inputs.join_token_file) = self.join.map(|join| (join.seeds, join.token_file)).unzip();
        inputs
    }
}

/// The seed addresses and the token with which a node joins a cluster.
pub struct Join {
    pub seeds: Vec<String>,
    pub token_file: PathBuf,
}

impl Join {
    /// Takes the response of `POST /join-tokens` or `pliant-node cluster join`, and writes its token to `token_file`.
    pub fn from_response(response: &Value, token_file: PathBuf) -> Result<Self, Failure> {
        let token = response["token"].as_str().ok_or("the response has no token")?;
        let seeds = serde_json::from_value(response["seeds"].clone())?;
        std::fs::write(&token_file, token)?;
        Ok(Self { seeds, token_file })
    }
}

/// The nodes in a cluster status.
pub fn nodes(status: &Value) -> impl Iterator<Item = &Value> {
    status["nodes"].as_array().into_iter().flatten()
}

/// Whether no mode switch or membership change is in progress.
pub fn is_settled(status: &Value) -> bool {
    status["switch"].is_null() && status["groups"] == status["settled"]
}

/// Whether the cluster has settled, and every node is reachable and lags by at most `max_lag`.
pub fn is_caught_up(status: &Value, max_lag: u64) -> bool {
    let is_current = |node: &Value| {
        node["lag"].as_u64().is_some_and(|lag| lag <= max_lag)
            && node["silentSeconds"].as_f64().is_some_and(|age| age < 2.0)
    };
    is_settled(status) && nodes(status).all(is_current)
}
