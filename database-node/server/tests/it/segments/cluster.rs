//! Upgrades, restarts and kills the nodes of a cluster while clients use them, and checks its replicas.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::cluster::{Cluster, NodeConfig, is_caught_up};
use pliantdb_testkit::http::list_documents;
use pliantdb_testkit::shop::COLLECTIONS;
use pliantdb_testkit::{Balancer, poll};
use serde_json::{Value, json};

use crate::cluster::nodes::{ProcessCluster, until};
use crate::declared::ok;
use crate::node::{Node, command, succeed};
use crate::queue::eventually;

const TIMEOUT: Duration = Duration::from_secs(600);
/// Under load, a node always lags by a few entries.
const MAX_LAG: u64 = 20;

#[derive(Clone, Copy)]
pub(super) enum Build {
    /// Release 0.1.1.
    Released,
    Current,
}

impl Build {
    pub(super) fn command(self) -> Command {
        let Self::Released = self else { return command() };
        let program = std::env::var("PLIANT_RELEASED_NODE").expect("run this test with e2e/test segments");
        let mut command = Command::new(program);
        command.env_clear();
        command
    }

    /// `key` is the argument for the master key, if there is one.
    fn launcher(self, key: &[String]) -> impl Fn(NodeConfig) -> Node + Send + Sync + use<> {
        let key = key.to_vec();
        move |config: NodeConfig| {
            let mut command = config.serve(self.command());
            command.args(&key);
            Node::launch(command)
        }
    }
}

/// Runs `check-data` on a closed directory.
pub(super) fn assert_sound(data: &Path, key: &[String]) {
    succeed(command().args(["check-data", "--data"]).arg(data).args(key));
}

/// Starts three nodes whose plans need a permit, and a load balancer in front of them.
pub(super) fn start(build: Build, key: &[String]) -> (ProcessCluster, Balancer) {
    let cluster = Cluster::start(
        tempfile::tempdir().unwrap(),
        3,
        "Manual",
        reserved_address,
        build.launcher(key),
    );
    cluster.nodes.iter().for_each(await_ready);
    let balancer = Balancer::new(cluster.nodes.iter().map(|node| node.address));
    (cluster, balancer)
}

fn await_ready(node: &Node) {
    until(node, |status| {
        status["supervised"] == true && node.admin_get("/readyz", &[]).status == 200
    });
}

fn relaunch(cluster: &mut ProcessCluster, indexes: &[usize]) {
    cluster.restart(indexes);
    indexes
        .iter()
        .for_each(|&index| await_ready(&cluster.nodes[index]));
}

/// Restarts a node as the operator would, so that no request may fail.
pub(super) fn drain_and_restart(cluster: &mut ProcessCluster, balancer: &Balancer, index: usize) {
    until(&cluster.nodes[index], |status| is_caught_up(status, MAX_LAG));
    balancer.set_backend(index, None);
    cluster.nodes[index].stop();
    relaunch(cluster, &[index]);
    balancer.set_backend(index, Some(cluster.nodes[index].address));
}

/// Sends SIGKILL to the nodes, and starts them again.
pub(super) fn crash(cluster: &mut ProcessCluster, victims: &[usize]) {
    victims.iter().for_each(|&index| cluster.nodes[index].kill());
    relaunch(cluster, victims);
}

/// Stops all nodes, and starts them with this build. No client may run meanwhile.
pub(super) fn upgrade(cluster: &mut ProcessCluster, key: &[String]) {
    cluster.launch = Box::new(Build::Current.launcher(key));
    cluster.nodes.iter_mut().for_each(|node| node.stop());
    relaunch(cluster, &[0, 1, 2]);
}

/// Whether the shop has `count` shards of one segment each.
pub(super) fn is_packed(cluster: &ProcessCluster, count: usize) -> bool {
    let shards = cluster.shards("shop");
    shards.len() == count && shards.iter().all(|shard| shard["segments"] == 1)
}

pub(super) fn await_packed(cluster: &ProcessCluster, count: usize) {
    wait_until(cluster, || is_packed(cluster, count));
}

pub(super) fn wait_until(cluster: &ProcessCluster, condition: impl FnMut() -> bool) {
    let result = poll(TIMEOUT, Duration::from_millis(100), condition, |holds| *holds);
    assert!(
        result.is_ok(),
        "timed out: {}\n{}",
        json!(cluster.shards("shop")),
        cluster.admin("GET", "/rebalance", &Value::Null)
    );
}

/// Checks that all replicas have the same documents. `check-data` refuses a node's directory, so it gets a restored backup.
pub(super) fn verify_replicas(cluster: &ProcessCluster, key: &[String]) {
    for collection in COLLECTIONS {
        let path = format!("/v1/shop/{collection}");
        let expected = list_documents(&path, |page| ok(cluster.nodes[0].get(page)));
        for node in &cluster.nodes {
            let local = |path: &str| ok(node.send("GET", path, &[("Consistency", "local")], ""));
            eventually(|| list_documents(&path, local) == expected, |is_equal| *is_equal);
            assert_eq!(local(&format!("{path}/_count"))["count"], expected.len());
        }
    }
    let run = |arguments: &[&str], key: &[String]| {
        succeed(command().current_dir(cluster.path("")).args(arguments).args(key));
    };
    let source = format!("http://{}", cluster.nodes[0].admin);
    run(&["backup", "--pull", &source, "--to", "backup"], &[]);
    run(&["restore", "--from", "backup", "--data", "restored"], key);
    assert_sound(&cluster.path("restored"), key);
}
