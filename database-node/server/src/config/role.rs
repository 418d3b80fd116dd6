//! What a process does: all of it, or one part of the server and worker topology.

use std::path::PathBuf;

use pliantdb_core::shorten;

use crate::config::{ConfigError, Settings};

/// The memory of an all-in-one process per concurrent task. A function can use a quarter of it.
const MEMORY_PER_TASK: u64 = 256 << 20;
const MAX_DEFAULT_CONCURRENCY: u64 = 32;

/// The role of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// Stores data, serves clients and runs tasks.
    #[default]
    All,
    /// Like [`Role::All`], but runs no tasks.
    Storage,
    /// Serves clients, and keeps no data.
    Server(StorageNodes),
    /// Runs tasks, and keeps no data.
    Worker(StorageNodes),
}

/// Where a stateless process finds the data. It authenticates with the token of [`Settings::token_file`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageNodes {
    /// The admin listeners of one or more nodes, such as `https://db-0:6483`.
    pub addresses: Vec<String>,
    /// The PEM file that verifies their certificates. `None` uses the system's trust store.
    pub ca_file: Option<PathBuf>,
}

impl Role {
    pub(crate) fn storage_nodes(&self) -> Option<&StorageNodes> {
        match self {
            Self::All | Self::Storage => None,
            Self::Server(nodes) | Self::Worker(nodes) => Some(nodes),
        }
    }

    /// How many tasks the process runs at once, if any. `memory` is its limit in bytes.
    pub(crate) fn concurrency(&self, configured: Option<usize>, memory: u64) -> Option<usize> {
        let share = match self {
            Self::All => MEMORY_PER_TASK,
            Self::Worker(_) => MEMORY_PER_TASK / 2,
            Self::Storage | Self::Server(_) => return None,
        };
        Some(
            configured
                .unwrap_or((memory / share).clamp(1, MAX_DEFAULT_CONCURRENCY) as usize)
                .max(1),
        )
    }

    pub(crate) fn check(&self, settings: &Settings) -> Result<(), ConfigError> {
        let Some(nodes) = self.storage_nodes() else {
            return Ok(());
        };
        let invalid = |setting, value: &str, right| {
            Err(ConfigError::Impossible {
                setting,
                value: shorten(value).into_owned(),
                right,
            })
        };
        let hint = "list the admin listeners of storage nodes, such as http://127.0.0.1:6483";
        let is_valid = |address: &&String| {
            address.starts_with("http")
                && address
                    .replacen("http", "ws", 1)
                    .parse::<pliantdb_client::Address>()
                    .is_ok()
        };
        match (
            nodes.addresses.iter().find(|address| !is_valid(address)),
            &settings.clustering,
        ) {
            _ if nodes.addresses.is_empty() => invalid("--storage (PLIANT_STORAGE)", "not set", hint),
            // The part before an @ may be a password.
            (Some(address), _) => invalid(
                "--storage (PLIANT_STORAGE)",
                address.rsplit('@').next().unwrap_or_default(),
                hint,
            ),
            (None, Some(clustering)) => invalid(
                "nodesListen",
                &clustering.listen.to_string(),
                "a server or worker is no cluster member, so remove it",
            ),
            _ if settings.token_file.is_none() => invalid(
                "tokenFile",
                "not set",
                "a server or worker needs the token of the storage nodes",
            ),
            _ => Ok(()),
        }
    }
}
