//! Starts and restarts the nodes of a cluster.

use std::net::SocketAddr;
use std::ops::DerefMut;
use std::path::PathBuf;
use std::process::Command;

use pliantdb_server::Embedded;
use pliantdb_server::config::Inputs;
use serde_json::json;
use tempfile::TempDir;

use super::{Join, MemberConfig, is_caught_up};
use crate::{NodeProcess, serve_command};

/// A running node of a [`Cluster`].
pub trait ClusterNode {
    /// A process is launched without waiting, because it may need the other nodes before it serves clients.
    fn wait_until_listening(&mut self) {}

    /// The log, unless it goes to the test's own output.
    fn captured_log(&self) -> Option<String> {
        None
    }
}

impl ClusterNode for Embedded {}

#[derive(Clone, Copy)]
struct Listeners {
    http: SocketAddr,
    quic: SocketAddr,
    admin: SocketAddr,
    peers: SocketAddr,
}

/// The settings that a [`Cluster`] chooses for a node.
pub struct NodeConfig {
    data: PathBuf,
    listeners: Listeners,
    member: MemberConfig,
}

impl NodeConfig {
    /// Makes a `pliant-node` command run this node.
    pub fn serve(self, command: Command) -> Command {
        let Listeners {
            http, quic, admin, ..
        } = self.listeners;
        let [http, quic, admin] = [http, quic, admin].map(|address| address.to_string());
        let listeners = [
            "--listen",
            &http,
            "--quic-listen",
            &quic,
            "--admin-listen",
            &admin,
        ];
        let mut command = serve_command(command, &self.data, &listeners, || {
            unreachable!("all listeners are set")
        });
        command.args(self.member.arguments());
        command
    }

    /// The inputs of a node in this process.
    pub fn inputs(self) -> Inputs {
        self.member.apply(Inputs {
            data: Some(self.data),
            listen: Some(self.listeners.http.to_string()),
            quic_listen: Some(self.listeners.quic.to_string()),
            admin_listen: Some(self.listeners.admin.to_string()),
            ..Inputs::default()
        })
    }
}

/// A local cluster of processes, or of nodes in this process. A node keeps its addresses across restarts.
pub struct Cluster<N: ClusterNode> {
    pub nodes: Vec<N>,
    /// Starts a node. Replace it to restart nodes with another binary.
    pub launch: Box<dyn Fn(NodeConfig) -> N + Send + Sync>,
    listeners: Vec<Listeners>,
    free_address: fn() -> SocketAddr,
    root: TempDir,
}

/// The name of a node, and of its data directory.
pub fn node_name(index: usize) -> String {
    format!("node-{index}")
}

impl<N: ClusterNode> Cluster<N> {
    /// Starts `count` nodes under `root`, and waits until they have settled. Three or more are in quorum mode.
    /// With the `approval` `"Manual"`, shards stay in place unless a test moves them.
    pub fn start(
        root: TempDir,
        count: usize,
        approval: &str,
        free_address: fn() -> SocketAddr,
        launch: impl Fn(NodeConfig) -> N + Send + Sync + 'static,
    ) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            launch: Box::new(launch),
            listeners: Vec::new(),
            free_address,
            root,
        };
        cluster.add_node();
        cluster.set_approval(approval);
        for _ in 1..count {
            cluster.add_node();
        }
        cluster.settle();
        if count >= 3 {
            cluster.admin("PUT", "/mode", &json!({"mode": "Quorum"}));
            cluster.until(|status| {
                status["mode"] == "Quorum" && status["supervised"] == true && is_caught_up(status, 0)
            });
        }
        cluster
    }

    /// A path in the cluster's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Starts another node, and does not wait for it to catch up.
    pub fn add_node(&mut self) {
        let index = self.listeners.len();
        if index == 1 {
            // Otherwise the third node would start a switch to quorum mode.
            self.admin("PUT", "/mode", &json!({"mode": "OneLeader"}));
        }
        let join = (index > 0).then(|| {
            let token = self.admin("POST", "/join-tokens", &json!({}));
            Join::from_response(&token, self.path(&format!("{}.token", node_name(index)))).unwrap()
        });
        let [http, quic, admin, peers] = std::array::from_fn(|_| (self.free_address)());
        self.listeners.push(Listeners {
            http,
            quic,
            admin,
            peers,
        });
        let mut node = self.launch_node(index, join);
        node.wait_until_listening();
        self.nodes.push(node);
    }

    /// Starts nodes again that have exited.
    pub fn restart(&mut self, indexes: &[usize]) {
        for &index in indexes {
            self.nodes[index] = self.launch_node(index, None);
        }
        for &index in indexes {
            self.nodes[index].wait_until_listening();
        }
    }

    /// Starts all nodes again, once the caller has removed them from `nodes` and stopped them.
    pub fn restart_all(&mut self) {
        let launched = (0..self.listeners.len()).map(|index| self.launch_node(index, None));
        self.nodes = launched.collect();
        self.nodes.iter_mut().for_each(N::wait_until_listening);
    }

    fn launch_node(&self, index: usize, join: Option<Join>) -> N {
        let (name, listeners) = (node_name(index), self.listeners[index]);
        (self.launch)(NodeConfig {
            data: self.path(&name),
            listeners,
            member: MemberConfig::new(&name, listeners.peers, join),
        })
    }

    pub fn admin_addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().map(|listeners| listeners.admin).collect()
    }
}

impl<N: ClusterNode + DerefMut<Target = NodeProcess>> Cluster<N> {
    /// The first node's HTTP address.
    pub fn http(&self) -> SocketAddr {
        self.nodes[0].address
    }

    /// Kills the leader of a database's last shard, and returns its index.
    pub fn kill_leader(&mut self, database: &str) -> usize {
        let index = self.leader(database);
        self.nodes[index].kill();
        index
    }
}

impl<N: ClusterNode> Drop for Cluster<N> {
    #[expect(clippy::print_stderr, reason = "the logs explain a failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (index, log) in self.nodes.iter().filter_map(N::captured_log).enumerate() {
                eprintln!("the log of {}:\n{log}", node_name(index));
            }
        }
    }
}
