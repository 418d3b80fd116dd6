//! Three nodes in quorum mode that can be upgraded, and restarted or killed while clients use them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::cluster::{Join, MemberConfig, is_caught_up};
use pliantdb_testkit::{poll, serve_command};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::client::{Client, list_with};
use crate::cluster::nodes::{send, token, until};
use crate::declared::ok;
use crate::node::{Node, command};
use crate::queue::eventually;

const TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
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

    pub(super) fn serve(self, data: &Path, key: &[String]) -> Command {
        let mut command = serve_command(self.command(), data, &[], reserved_address);
        command.args(key);
        command
    }
}

/// Runs `check-data` on a closed directory.
pub(super) fn assert_sound(data: &Path, key: &[String]) {
    let output = command()
        .args(["check-data", "--data"])
        .arg(data)
        .args(key)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

pub(super) struct Cluster {
    nodes: Vec<Node>,
    addresses: [SocketAddr; 3],
    build: Build,
    /// The argument for the master key, if there is one.
    key: Vec<String>,
    client: Client,
    root: TempDir,
}

impl Cluster {
    /// Plans need a permit.
    pub(super) fn start(build: Build, key: &[String]) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            addresses: std::array::from_fn(|_| reserved_address()),
            build,
            key: key.to_vec(),
            client: Client::default(),
            root: tempfile::tempdir().unwrap(),
        };
        for index in 0..3 {
            let file = cluster.data(index).with_extension("token");
            let join = cluster
                .nodes
                .first()
                .map(|first| Join::from_response(&token(first), file).unwrap());
            cluster.nodes.push(Node::spawn(cluster.command(index, join)));
        }
        (0..3).for_each(|index| cluster.admit(index));
        cluster.configure(&json!({"approval": "Manual"}));
        cluster.admin("PUT", "/mode", &json!({"mode": "Quorum"}));
        until(&cluster.nodes[0], |status| {
            status["mode"] == "Quorum" && is_caught_up(status, 0)
        });
        cluster
    }

    fn data(&self, index: usize) -> PathBuf {
        self.root.path().join(index.to_string())
    }

    fn command(&self, index: usize, join: Option<Join>) -> Command {
        let mut command = self.build.serve(&self.data(index), &self.key);
        command.args(MemberConfig::new(&format!("node-{index}"), self.addresses[index], join).arguments());
        command
    }

    /// Sends clients to a node once it is ready.
    fn admit(&self, index: usize) {
        let node = &self.nodes[index];
        until(node, |status| {
            status["supervised"] == true && node.admin_get("/readyz", &[]).status == 200
        });
        self.client.set_backend(index, Some(node.address));
    }

    pub(super) fn client(&self) -> Client {
        self.client.clone()
    }

    /// Restarts a node as the operator would, so that no request may fail.
    pub(super) fn restart(&mut self, index: usize) {
        until(&self.nodes[index], |status| is_caught_up(status, MAX_LAG));
        self.client.set_backend(index, None);
        self.nodes[index].stop();
        self.relaunch(&[index]);
    }

    /// Sends SIGKILL to the nodes, and starts them again.
    pub(super) fn crash(&mut self, victims: &[usize]) {
        victims.iter().for_each(|&index| self.nodes[index].kill());
        self.relaunch(victims);
    }

    fn relaunch(&mut self, indexes: &[usize]) {
        for &index in indexes {
            self.nodes[index] = Node::launch(self.command(index, None));
        }
        for &index in indexes {
            self.nodes[index].wait_for_listeners();
            self.admit(index);
        }
    }

    /// Stops all nodes, and starts them with this build. No client may run meanwhile.
    pub(super) fn upgrade(&mut self) {
        self.build = Build::Current;
        for (index, node) in self.nodes.iter_mut().enumerate() {
            self.client.set_backend(index, None);
            node.stop();
        }
        self.relaunch(&[0, 1, 2]);
    }

    /// Retries an admin request until it succeeds, because elections and leadership transfers refuse some.
    pub(super) fn admin(&self, method: &str, path: &str, body: &Value) -> Value {
        let attempt = || send(&self.nodes[0], method, path, body);
        match poll(Duration::from_secs(60), POLL_INTERVAL, attempt, |response| {
            response.status < 300
        }) {
            Ok(response) => serde_json::from_str(&response.body).unwrap_or_default(),
            Err(response) => panic!("{method} {path}: {}", response.body),
        }
    }

    pub(super) fn configure(&self, settings: &Value) {
        self.admin("PATCH", "/rebalance/settings", settings);
    }

    /// The current plan, or null.
    pub(super) fn plan(&self) -> Value {
        self.admin("GET", "/rebalance", &Value::Null)["plan"].take()
    }

    /// Lets the current plan run until `closes`, unless it ends first.
    pub(super) fn permit_until(&self, closes: jiff::Timestamp) {
        let (plan, closes) = (self.plan(), closes.to_string());
        if plan.is_object() {
            let path = format!("/rebalance/plans/{}/permit", plan["id"]);
            send(&self.nodes[0], "PUT", &path, &json!({"closes": closes}));
        }
    }

    /// The shop's shards.
    pub(super) fn shards(&self) -> Vec<Value> {
        let mut response = self.admin("GET", "/shards?database=shop", &Value::Null);
        serde_json::from_value(response["shards"].take()).unwrap()
    }

    /// Whether the shop has `count` shards of one segment each.
    pub(super) fn is_packed(&self, count: usize) -> bool {
        let shards = self.shards();
        shards.len() == count && shards.iter().all(|shard| shard["segments"] == 1)
    }

    pub(super) fn await_packed(&self, count: usize) {
        self.wait_until(|| self.is_packed(count));
    }

    pub(super) fn wait_until(&self, condition: impl FnMut() -> bool) {
        let result = poll(TIMEOUT, POLL_INTERVAL, condition, |holds| *holds);
        assert!(
            result.is_ok(),
            "timed out: {}\n{}",
            json!(self.shards()),
            self.admin("GET", "/rebalance", &Value::Null)
        );
    }

    /// Checks that all replicas have the same documents. `check-data` refuses a node's directory, so it gets a restored backup.
    pub(super) fn verify(&self) {
        for collection in ["customers", "products", "orders", "notes"] {
            let expected = self.client.list(collection);
            for node in &self.nodes {
                let local = |path: &str| ok(node.send("GET", path, &[("Consistency", "local")], ""));
                eventually(|| list_with(collection, local) == expected, |is_equal| *is_equal);
                assert_eq!(
                    local(&format!("/v1/shop/{collection}/_count"))["count"],
                    expected.len()
                );
            }
        }
        let run = |arguments: &[&str], key: &[String]| {
            let output = command()
                .current_dir(&self.root)
                .args(arguments)
                .args(key)
                .output()
                .unwrap();
            assert!(output.status.success(), "{arguments:?}: {output:?}");
        };
        run(
            &[
                "backup",
                "--pull",
                &format!("http://{}", self.nodes[0].admin),
                "--to",
                "backup",
            ],
            &[],
        );
        run(&["restore", "--from", "backup", "--data", "restored"], &self.key);
        assert_sound(&self.root.path().join("restored"), &self.key);
    }
}

impl Drop for Cluster {
    #[expect(clippy::print_stderr, reason = "the logs explain a failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (index, node) in self.nodes.iter().enumerate() {
                eprintln!("the log of node-{index}:\n{}", node.log());
            }
        }
    }
}
