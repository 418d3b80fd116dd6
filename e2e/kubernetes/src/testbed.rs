//! The Kubernetes testbed that `e2e/test` starts, and its operator.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use crate::command::{Output, run, wait_for};
use crate::process;

/// Ordinary tests hold this for reading. Tests that disrupt Kubernetes or the operator use [`Testbed::exclusive`].
pub static TESTBED_LOCK: RwLock<()> = RwLock::new(());

#[derive(Clone, Copy, Debug)]
pub struct Testbed;

impl Testbed {
    pub const OPERATOR_NAMESPACE: &'static str = "pliant-system";

    /// The chart values for the images that are loaded into the testbed.
    pub const IMAGES: &'static str =
        "image.repository=pliantdb.invalid/pliant-operator,node.image=pliantdb.invalid/pliant-node";

    /// Takes exclusive use of the testbed until the guard is dropped. Waits until no other test holds [`TESTBED_LOCK`],
    /// and until all databases have recovered from the previous exclusive test.
    ///
    /// Look up pods and their addresses only after this call, because they may have been replaced.
    ///
    /// # Panics
    /// If a database is not ready within two minutes.
    pub fn exclusive() -> ExclusiveGuard {
        let lock = TESTBED_LOCK.write().unwrap_or_else(PoisonError::into_inner);
        let ready = [
            "wait",
            "--for=condition=Ready",
            "pliantclusters",
            "--all",
            "--all-namespaces",
            "--timeout=10s",
        ];
        wait_for(
            "all databases to be ready",
            Duration::from_secs(120),
            || Self::kubectl(&ready),
            |output| output.success,
        );
        ExclusiveGuard { _lock: lock }
    }

    /// The project's root folder.
    pub fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
    }

    /// A command for a script in the `e2e` folder.
    pub fn command(name: &str) -> Command {
        Command::new(Self::root().join("e2e").join(name))
    }

    /// Runs kubectl against the testbed.
    pub fn kubectl(arguments: &[&str]) -> Output {
        run(Self::command("kubectl").args(arguments))
    }

    /// Runs `helm upgrade` with the images that `e2e/up` installed plus `values` (`name=value`), and waits until the
    /// operator is ready.
    pub fn upgrade_operator(values: &[&str]) {
        let operator = [
            "-n",
            Self::OPERATOR_NAMESPACE,
            "get",
            "deployment/pliant-operator",
        ];
        let image = Self::kubectl(&[&operator[..], &["-o", "jsonpath={..image}"]].concat()).ok();
        let tags = format!(
            "{},image.tag={},node.version={}",
            Self::IMAGES,
            tag(&image),
            Self::node_tag()
        );
        let mut helm = Self::command("helm");
        helm.args(["upgrade", "pliant-operator"])
            .arg(Self::root().join("helm/pliant-operator"))
            .args([
                "--namespace",
                Self::OPERATOR_NAMESPACE,
                "--wait",
                "--timeout",
                "3m",
                "--set",
                &tags,
            ]);
        for value in values {
            helm.args(["--set", value]);
        }
        run(&mut helm).ok();
    }

    /// The node image tag that `e2e/up` installed. No test changes the image of the quickstart database.
    pub fn node_tag() -> String {
        let quickstart = [
            "get",
            "pliantcluster",
            "quickstart",
            "-o",
            "jsonpath={.status.image}",
        ];
        tag(&Self::kubectl(&quickstart).ok()).to_string()
    }

    /// Scales the operator's Deployment.
    pub fn scale_operator(replicas: &str) {
        let replicas = format!("--replicas={replicas}");
        let namespace = ["-n", Self::OPERATOR_NAMESPACE];
        Self::kubectl(
            &[
                &namespace[..],
                &["scale", "deployment/pliant-operator", &replicas],
            ]
            .concat(),
        )
        .ok();
    }

    /// Waits until no replica of the operator runs.
    ///
    /// # Panics
    /// If a replica still runs after a minute.
    pub fn await_no_operator() {
        let pods = ["-n", Self::OPERATOR_NAMESPACE, "get", "pods", "-o", "name"];
        wait_for(
            "the operator to stop",
            Duration::from_secs(60),
            || Self::kubectl(&pods).ok(),
            String::is_empty,
        );
    }

    /// Moves the operator off a Kubernetes node.
    pub fn move_operator_from(kubernetes_node: &str) {
        let operator = ["-n", Self::OPERATOR_NAMESPACE, "rollout"];
        Self::kubectl(&["cordon", kubernetes_node]).ok();
        let restarted = ["restart", "status"].map(|verb| {
            let deployment = [verb, "deployment/pliant-operator"];
            Self::kubectl(&[&operator[..], &deployment].concat())
        });
        Self::kubectl(&["uncordon", kubernetes_node]).ok();
        for output in restarted {
            output.ok();
        }
    }

    /// Kills the operator's processes with SIGKILL, like the OOM killer.
    ///
    /// # Panics
    /// If the operator is not running.
    pub fn kill_operator() {
        let pods = ["-n", Self::OPERATOR_NAMESPACE, "get", "pods", "-o", "json"];
        let pods = Self::kubectl(&pods).json();
        for pod in pods["items"].as_array().expect("pods") {
            process::signal(pod, "pliant-operator", "KILL");
        }
    }

    /// Tags `image` as `alias` on every Kubernetes node, to simulate a later version.
    pub fn tag_image(image: &str, alias: &str) {
        for node in Self::kubectl(&["get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"])
            .ok()
            .split(' ')
        {
            let tag = [
                "ctr",
                "--namespace",
                "k8s.io",
                "images",
                "tag",
                "--force",
                image,
                alias,
            ];
            run(Self::node_command("exec", node).args(tag)).ok();
        }
    }

    /// Kills the API server, which is then unreachable for a few seconds.
    pub fn kill_api_server() {
        run(&mut Self::testbed_command(&["control", "kill", "kube-apiserver"])).ok();
    }

    /// Waits until the API server is ready.
    ///
    /// # Panics
    /// After 90 seconds.
    pub fn await_api_server() {
        wait_for(
            "the API server",
            Duration::from_secs(90),
            || Self::kubectl(&["get", "--raw", "/readyz"]),
            |output| output.success,
        );
    }

    /// A `testbed node` command for one Kubernetes node.
    fn node_command(verb: &str, node: &str) -> Command {
        Self::testbed_command(&["node", verb, node.trim_start_matches("node")])
    }

    fn testbed_command(arguments: &[&str]) -> Command {
        let mut testbed = Self::command("testbed/testbed");
        testbed
            .args(["--name", &required_env("PLIANT_TESTBED")])
            .args(arguments);
        testbed
    }

    /// The API server's audit log, which records the requests of service accounts.
    pub fn audit_log() -> PathBuf {
        required_env("PLIANT_E2E_AUDIT_LOG").into()
    }
}

/// Restores the operator as `e2e/up` installed it when dropped, even on a panic. Tests that stop or upgrade the
/// operator hold one.
#[derive(Debug)]
pub struct OperatorRestored;

impl Drop for OperatorRestored {
    fn drop(&mut self) {
        Testbed::upgrade_operator(&["replicas=1"]);
    }
}

/// Taints a Kubernetes node as out of service until dropped.
#[derive(Debug)]
pub struct OutOfService(String);

impl OutOfService {
    const TAINT: &str = "node.kubernetes.io/out-of-service";

    /// Taints the named Kubernetes node.
    pub fn new(node: &str) -> Self {
        Testbed::kubectl(&[
            "taint",
            "node",
            node,
            &format!("{}=nodeshutdown:NoExecute", Self::TAINT),
        ])
        .ok();
        Self(node.into())
    }
}

impl Drop for OutOfService {
    fn drop(&mut self) {
        Testbed::kubectl(&["taint", "node", &self.0, &format!("{}-", Self::TAINT)]).ok();
    }
}

/// The guard of [`Testbed::exclusive`]. Dropping it waits until Kubernetes has recovered.
#[derive(Debug)]
pub struct ExclusiveGuard {
    _lock: RwLockWriteGuard<'static, ()>,
}

impl Drop for ExclusiveGuard {
    fn drop(&mut self) {
        let settled = run(&mut Testbed::testbed_command(&["settle"]));
        // Avoid a double panic if the test has already failed.
        if !std::thread::panicking() {
            settled.ok();
        }
    }
}

/// Partitions a Kubernetes node from all others until dropped. Requires [`Testbed::exclusive`].
#[derive(Debug)]
pub struct NodePartition(String);

impl NodePartition {
    /// Runs a command on the partitioned node, like a client on that side of the partition.
    pub fn run_inside(&self, command: &Command) -> Output {
        run(Testbed::node_command("exec", &self.0)
            .arg(command.get_program())
            .args(command.get_args()))
    }

    /// Partitions the named Kubernetes node.
    pub fn new(node: &str) -> Self {
        run(&mut Testbed::node_command("cut", node)).ok();
        Self(node.into())
    }
}

impl Drop for NodePartition {
    fn drop(&mut self) {
        run(&mut Testbed::node_command("heal", &self.0)).ok();
    }
}

fn tag(image: &str) -> &str {
    image.rsplit(':').next().unwrap_or_default()
}

fn required_env(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set: run these tests with e2e/test cluster"))
}
