//! A cluster of in-process servers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use pliantdb_cluster::meta::MetaCommand;
use pliantdb_cluster::{Meta, Mode};
use pliantdb_cluster_member::{DatabaseStatus, Member, Status};
use pliantdb_conformance::ports::reserved_address;
use pliantdb_core::StorageConnection;
use pliantdb_server::{Addresses, Local};
use pliantdb_testkit::cluster::{Join, MemberConfig};
use pliantdb_testkit::{InProcessServer, poll};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::serving::{builder, inputs, runtime};

/// The usual number of nodes, and the replication factor.
pub const NODES: usize = 3;

/// How long a cluster may take to settle.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The mode and size of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    OneLeader,
    Quorum,
    /// Quorum mode with more nodes than replicas, so that nodes lack some groups.
    FiveNodes,
}

impl Kind {
    fn nodes(self) -> usize {
        if self == Self::FiveNodes { 5 } else { NODES }
    }

    fn is_quorum(self) -> bool {
        self != Self::OneLeader
    }
}

/// A running node.
struct Running {
    server: InProcessServer,
    nodes_address: SocketAddr,
    databases: Local,
    member: Arc<Member>,
}

/// The nodes, with their data.
pub struct Nodes {
    directory: TempDir,
    runtime: Runtime,
    /// A separate runtime, so that client work cannot delay heartbeats.
    client_runtime: Runtime,
    running: Vec<Running>,
}

impl Nodes {
    /// Starts a new cluster. The first node bootstraps it and the others join.
    pub fn start(kind: Kind) -> Self {
        let mut nodes = Self {
            directory: tempfile::tempdir().unwrap(),
            runtime: runtime(),
            client_runtime: runtime(),
            running: Vec::new(),
        };
        for number in 0..kind.nodes() {
            let running = nodes.run(number, None);
            if number == 0 {
                let change = running.member.change(MetaCommand::OverrideDefaultMode);
                nodes.runtime.block_on(change).unwrap();
            }
            nodes.running.push(running);
        }
        if kind.is_quorum() {
            let first = Arc::clone(&nodes.running[0].member);
            let change = first.change(MetaCommand::Switch { to: Mode::Quorum });
            nodes.runtime.block_on(change).unwrap();
        }
        nodes.wait_until_settled(kind);
        nodes
    }

    fn data(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("node-{number}"))
    }

    fn run(&self, number: usize, previous: Option<(Addresses, SocketAddr)>) -> Running {
        let (http, quic, nodes_address) = match &previous {
            Some((addresses, nodes)) => (addresses.http, addresses.quic, *nodes),
            None => (reserved_address(), reserved_address(), reserved_address()),
        };
        let mut config = MemberConfig::new(&format!("node-{number}"), nodes_address, None);
        if let (Some(first), None) = (self.running.first(), previous) {
            let token = first.member.create_join_token(SETTLE_TIMEOUT);
            let (token, _) = self.runtime.block_on(token).unwrap();
            let file = self.directory.path().join(format!("token-{number}"));
            let seeds = vec![first.nodes_address.to_string()];
            config.join = Some(Join::new(token.reveal(), seeds, file).unwrap());
        }
        let inputs = config.apply(inputs(&self.data(number), http, quic));
        // Many servers share this process.
        let builder = builder(inputs).memory_limit(256 << 20).skip_bootstrap_wait();
        let server = self.runtime.block_on(builder.start()).unwrap();
        let member = server.member().unwrap();
        Running {
            nodes_address: member.network().local_address(),
            databases: server.databases(),
            member,
            server: InProcessServer::spawn(server, self.runtime.handle()),
        }
    }

    fn wait_until_settled(&self, kind: Kind) {
        let read = || self.runtime.block_on(self.running[0].member.status());
        let result = poll(SETTLE_TIMEOUT, POLL_INTERVAL, read, |status| {
            status.as_ref().is_ok_and(|status| is_settled(status, kind))
        });
        assert!(result.is_ok(), "the cluster did not settle: {result:?}");
    }

    /// The first node's copy of the meta state.
    pub fn meta(&self) -> Arc<Meta> {
        self.running[0].member.meta().unwrap()
    }

    /// Stops all nodes and restarts them at the same addresses.
    pub fn restart(&mut self) {
        let ended = self.stop_all();
        self.running = Vec::new();
        for (number, at) in ended.into_iter().enumerate() {
            let running = self.run(number, Some(at));
            self.running.push(running);
        }
    }

    fn stop_all(&mut self) -> Vec<(Addresses, SocketAddr)> {
        let mut ended = Vec::new();
        for running in self.running.drain(..) {
            ended.push((running.server.addresses, running.nodes_address));
            self.runtime.block_on(running.server.stop()).unwrap();
        }
        ended
    }

    /// Stops one node. The later nodes are renumbered, and the cluster cannot be reused.
    pub fn stop(&mut self, number: usize) {
        let running = self.running.remove(number);
        self.runtime.block_on(running.server.stop()).unwrap();
    }

    /// Deletes all databases and recreates an empty `default`.
    pub fn clear(&self) {
        let databases = &self.running[0].databases;
        self.runtime.block_on(async {
            for name in databases.databases().await.unwrap() {
                databases.delete_database(name.as_str()).await.unwrap();
            }
            databases.create_database::<()>("default").await.unwrap();
        });
    }

    /// The in-process connection to a node's databases.
    pub fn local(&self, number: usize) -> &Local {
        &self.running[number].databases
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
        self.running.iter().map(|running| &running.server)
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

fn is_settled(status: &Status, kind: Kind) -> bool {
    let is_replicated = |database: &DatabaseStatus| {
        database.is_settled && database.voters.len() + database.learners.len() >= NODES
    };
    (status.mode == Mode::Quorum) == kind.is_quorum()
        && status.switch.is_none()
        && status.nodes.len() == kind.nodes()
        && !status.databases.is_empty()
        && status.databases.iter().all(is_replicated)
}

/// Picks one of `count` nodes in a pseudo-random order that tests cannot rely on.
pub fn pick_node(count: usize) -> usize {
    static LAST: AtomicUsize = AtomicUsize::new(0);
    let step = LAST.fetch_add(1, Ordering::Relaxed);
    (step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) % count
}
