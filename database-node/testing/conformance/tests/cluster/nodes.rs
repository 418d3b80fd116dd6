//! A cluster of in-process servers.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use pliantdb_conformance::ports::reserved_address;
use pliantdb_core::StorageConnection;
use pliantdb_server::Local;
use pliantdb_testkit::InProcessServer;
use pliantdb_testkit::cluster::{Cluster, ClusterNode, NodeConfig};
use tokio::runtime::Runtime;

use crate::serving::{builder, runtime};

/// The usual number of nodes, and the replication factor.
pub const NODES: usize = 3;

/// The mode and size of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    OneLeader,
    Quorum,
    /// Quorum mode with more nodes than replicas, so that nodes lack some groups.
    FiveNodes,
}

/// A running node.
pub struct Running {
    server: InProcessServer,
    databases: Local,
}

impl ClusterNode for Running {}

/// The nodes, and the runtimes of the servers and the clients.
pub struct Nodes {
    pub cluster: Cluster<Running>,
    runtime: Runtime,
    /// A separate runtime, so that client work cannot delay heartbeats.
    client_runtime: Runtime,
}

impl Nodes {
    pub fn start(kind: Kind) -> Self {
        let (runtime, client_runtime) = (runtime(), runtime());
        let handle = runtime.handle().clone();
        let launch = move |config: NodeConfig| {
            // Many servers share this process.
            let builder = builder(config.inputs())
                .memory_limit(256 << 20)
                .skip_bootstrap_wait();
            let server = handle.block_on(builder.start()).unwrap();
            Running {
                databases: server.databases(),
                server: InProcessServer::spawn(server, &handle),
            }
        };
        // Nodes that are added after the start do not change the mode.
        let (initial, added, mode) = match kind {
            Kind::OneLeader => (1, NODES - 1, "OneLeader"),
            Kind::Quorum => (NODES, 0, "Quorum"),
            Kind::FiveNodes => (5, 0, "Quorum"),
        };
        let root = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start(root, initial, "Automatic", reserved_address, launch);
        for _ in 0..added {
            cluster.add_node();
        }
        cluster.settle();
        cluster.until(|status| {
            let count = |role: &str| status["databases"][0][role].as_array().map_or(0, Vec::len);
            status["mode"] == mode && count("voters") + count("replicas") >= NODES
        });
        Self {
            cluster,
            runtime,
            client_runtime,
        }
    }

    /// Stops all nodes and restarts them at the same addresses.
    pub fn restart(&mut self) {
        self.stop_all();
        self.cluster.restart_all();
    }

    fn stop_all(&mut self) {
        while !self.cluster.nodes.is_empty() {
            self.stop(0);
        }
    }

    /// Stops one node. The later nodes are renumbered, and the cluster cannot be reused.
    pub fn stop(&mut self, number: usize) {
        let running = self.cluster.nodes.remove(number);
        self.runtime.block_on(running.server.stop()).unwrap();
    }

    /// Deletes all databases and recreates an empty `default`.
    pub fn clear(&self) {
        let databases = &self.cluster.nodes[0].databases;
        self.runtime.block_on(async {
            for name in databases.databases().await.unwrap() {
                databases.delete_database(name.as_str()).await.unwrap();
            }
            databases.create_database::<()>("default").await.unwrap();
        });
    }

    /// The in-process connection to a node's databases.
    pub fn local(&self, number: usize) -> &Local {
        &self.cluster.nodes[number].databases
    }

    /// The nodes' QUIC addresses.
    pub fn quic(&self) -> Vec<String> {
        self.servers().map(InProcessServer::quic_url).collect()
    }

    /// The nodes' WebSocket addresses.
    pub fn websocket(&self) -> Vec<String> {
        self.servers().map(InProcessServer::websocket_url).collect()
    }

    /// The nodes' HTTP addresses.
    pub fn http(&self) -> Vec<SocketAddr> {
        self.servers().map(|server| server.addresses.http).collect()
    }

    fn servers(&self) -> impl Iterator<Item = &InProcessServer> {
        self.cluster.nodes.iter().map(|running| &running.server)
    }

    pub fn client_runtime(&self) -> &Runtime {
        &self.client_runtime
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.stop_all();
    }
}

/// Picks one of `count` nodes in a pseudo-random order that tests cannot rely on.
pub fn pick_node(count: usize) -> usize {
    static LAST: AtomicUsize = AtomicUsize::new(0);
    let step = LAST.fetch_add(1, Ordering::Relaxed);
    (step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) % count
}
