//! Member configuration.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::Timing;
use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::node::Limits;
use pliantdb_cluster_transport::{CertificateFiles, JoinToken};
use pliantdb_storage::encryption::KeyVault;
use pliantdb_storage::internal::StateStore;
use pliantdb_storage::internal::memory::MemoryPlan;

use crate::services::Services;

/// The node attribute that holds its advertised peer address, as `host:port`.
pub const ADDRESS: &str = "address";

/// The configuration of a member.
pub struct Options {
    /// The data directory, created if missing.
    pub directory: PathBuf,
    /// The node name, unique in the cluster.
    pub name: String,
    /// Attributes other than [`ADDRESS`], such as zone and region.
    pub attributes: BTreeMap<String, String>,
    /// The UDP address on which to listen for peers.
    pub listen: SocketAddr,
    /// The `host:port` that peers connect to. Defaults to `listen`.
    pub advertise: Option<String>,
    /// Whether to bootstrap or join. A node that already belongs to a cluster uses only the seeds, to find peers that have moved.
    pub startup: Startup,
    /// The source of the node's certificate.
    pub certificates: Certificates,
    /// The combined memory budget of the log and state stores.
    pub memory: MemoryPlan,
    /// Free bytes below which writes are rejected; see [`pliantdb_storage::Options::min_free_space`].
    pub min_free_space: Option<u64>,
    /// The master key that encrypts the stores; `None` disables encryption.
    pub encryption: Option<Arc<dyn KeyVault>>,
    /// Notified of local shard states, so that the server can open a database on each. `Box::new(())` ignores them.
    pub watch: Box<dyn StateObserver<StateStore>>,
    /// Handles requests from the servers on other nodes, if any.
    pub services: Option<Services>,
    /// Timeouts and intervals. Must be the same on all nodes.
    pub timing: Timing,
    /// Limits on retained and transmitted data.
    pub limits: Limits,
}

/// How a new node becomes a cluster member.
#[derive(Debug, Clone)]
pub enum Startup {
    /// Bootstrap a single-node cluster.
    Bootstrap {
        /// The cluster name, used in its certificates.
        cluster: String,
    },
    /// Join an existing cluster.
    Join {
        /// The `host:port` of some members. One reachable seed is enough.
        seeds: Vec<String>,
        /// The token to exchange for a certificate. Ignored if the node has one.
        token: Option<JoinToken>,
    },
}

impl Startup {
    pub(crate) fn is_bootstrap(&self) -> bool {
        matches!(self, Self::Bootstrap { .. })
    }
}

/// The source of a node's certificate.
#[derive(Debug, Clone)]
pub enum Certificates {
    /// The built-in cluster CA, created by the bootstrap node. Joining nodes exchange a join token for a certificate.
    BuiltInCa {
        /// The lifetime of the certificates that this node issues.
        lifetime: Duration,
    },
    /// Externally managed files, reloaded when they change.
    Files(CertificateFiles),
}
