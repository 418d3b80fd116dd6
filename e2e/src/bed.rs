//! The testbed that `e2e/test` has started, and its one operator.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use crate::command::{Output, run, wait_for};
use crate::process;

/// Held for reading by tests that need Kubernetes and the operator undisturbed; those that disturb them are [`Bed::alone`].
pub static CALM: RwLock<()> = RwLock::new(());

/// The testbed.
#[derive(Clone, Copy, Debug)]
pub struct Bed;

impl Bed {
    /// The namespace of the operator.
    pub const OPERATOR_NAMESPACE: &'static str = "pliant-system";

    /// Waits until no test runs that needs calm, and until every database has recovered from what the last one alone
    /// took away. Others go on when the guard is dropped.
    ///
    /// Which pods there are, and at which addresses, is to be asked only now: they may have been replaced.
    ///
    /// # Panics
    /// When a database is still not ready after two minutes.
    pub fn alone() -> Alone {
        let calm = CALM.write().unwrap_or_else(PoisonError::into_inner);
        let ready = [
            "wait",
            "--for=condition=Ready",
            "pliantclusters",
            "--all",
            "--all-namespaces",
            "--timeout=10s",
        ];
        wait_for(
            "all databases",
            Duration::from_secs(120),
            || Self::kubectl(&ready),
            |answer| answer.success,
        );
        Alone { _calm: calm }
    }

    /// The project's root folder.
    pub fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
    }

    /// A command of the folder e2e.
    pub fn command(name: &str) -> Command {
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(name))
    }

    /// kubectl against the testbed.
    pub fn kubectl(arguments: &[&str]) -> Output {
        run(Self::command("kubectl").args(arguments))
    }

    /// Upgrades the operator to what `e2e/up` installed with further `values` (`name=value`), and waits until
    /// it is ready.
    pub fn upgrade_operator(values: &[&str]) {
        let operator = [
            "-n",
            Self::OPERATOR_NAMESPACE,
            "get",
            "deployment/pliant-operator",
        ];
        let image = Self::kubectl(&[&operator[..], &["-o", "jsonpath={..image}"]].concat()).ok();
        let tags = format!("image.tag={},node.version={}", tag(&image), Self::node_tag());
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

    /// The version tag of the nodes that `e2e/up` installed; its database is left as it is by every test.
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

    /// How many replicas of the operator run.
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
    /// When one still does after a minute.
    pub fn await_no_operator() {
        let pods = ["-n", Self::OPERATOR_NAMESPACE, "get", "pods", "-o", "name"];
        wait_for(
            "the end of the operator",
            Duration::from_secs(60),
            || Self::kubectl(&pods).ok(),
            String::is_empty,
        );
    }

    /// Has the operator run on another machine than this.
    pub fn move_operator_from(machine: &str) {
        let operator = ["-n", Self::OPERATOR_NAMESPACE, "rollout"];
        Self::kubectl(&["cordon", machine]).ok();
        let restarted = ["restart", "status"].map(|verb| {
            let deployment = [verb, "deployment/pliant-operator"];
            Self::kubectl(&[&operator[..], &deployment].concat())
        });
        Self::kubectl(&["uncordon", machine]).ok();
        for answer in restarted {
            answer.ok();
        }
    }

    /// Kills the processes of the operator as the kernel would when memory runs out.
    ///
    /// # Panics
    /// When there is none.
    pub fn kill_operator() {
        let pods = ["-n", Self::OPERATOR_NAMESPACE, "get", "pods", "-o", "json"];
        let pods = Self::kubectl(&pods).json();
        for pod in pods["items"].as_array().expect("pods") {
            process::signal(pod, "pliant-operator", "KILL");
        }
    }

    /// Gives the image of the nodes a second name on every machine, as a later version would have.
    pub fn name_image_again(image: &str, again: &str) {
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
                again,
            ];
            run(Self::machine("exec", node).args(tag)).ok();
        }
    }

    /// Ends the API server: for some seconds nobody reaches it.
    pub fn kill_api_server() {
        run(&mut Self::testbed(&["control", "kill", "kube-apiserver"])).ok();
    }

    /// Waits until the API server answers.
    ///
    /// # Panics
    /// When it does not within a minute and a half.
    pub fn await_api_server() {
        wait_for(
            "the API server",
            Duration::from_secs(90),
            || Self::kubectl(&["get", "--raw", "/readyz"]),
            |answer| answer.success,
        );
    }

    /// A command of the testbed about one of its machines.
    fn machine(verb: &str, node: &str) -> Command {
        Self::testbed(&["node", verb, node.trim_start_matches("node")])
    }

    fn testbed(arguments: &[&str]) -> Command {
        let mut testbed = Self::command("testbed/testbed");
        testbed
            .args(["--name", &setting("PLIANT_TESTBED")])
            .args(arguments);
        testbed
    }

    /// Where the API server logs what service accounts ask of it.
    pub fn audit_log() -> PathBuf {
        setting("PLIANT_E2E_AUDIT_LOG").into()
    }
}

/// Sees to it that the operator runs as `e2e/up` installed it, also when a test ends in a panic: tests that
/// stop or upgrade the operator hold one.
#[derive(Debug)]
pub struct OperatorRestored;

impl Drop for OperatorRestored {
    fn drop(&mut self) {
        Bed::upgrade_operator(&["replicas=1"]);
    }
}

/// Says that a machine is off for good, until this is dropped.
#[derive(Debug)]
pub struct OutOfService(String);

impl OutOfService {
    const TAINT: &str = "node.kubernetes.io/out-of-service";

    /// Says so of a machine, by the name of its Node.
    pub fn new(node: &str) -> Self {
        Bed::kubectl(&[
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
        Bed::kubectl(&["taint", "node", &self.0, &format!("{}-", Self::TAINT)]).ok();
    }
}

/// What a test holds that is [`Bed::alone`]. At its end it waits until Kubernetes has recovered from what was done to it.
#[derive(Debug)]
pub struct Alone {
    _calm: RwLockWriteGuard<'static, ()>,
}

impl Drop for Alone {
    fn drop(&mut self) {
        let settled = run(&mut Bed::testbed(&["settle"]));
        // A test that failed has said so.
        if !std::thread::panicking() {
            settled.ok();
        }
    }
}

/// A machine that is cut off from all others until this is dropped: tests that have one are [`Bed::alone`].
#[derive(Debug)]
pub struct MachineCut(String);

impl MachineCut {
    /// Runs a command on the machine, as a client would that is cut off with it.
    pub fn run_there(&self, command: &Command) -> Output {
        run(Bed::machine("exec", &self.0)
            .arg(command.get_program())
            .args(command.get_args()))
    }

    /// Cuts off a machine, by the name of its Node.
    pub fn new(node: &str) -> Self {
        run(&mut Bed::machine("cut", node)).ok();
        Self(node.into())
    }
}

impl Drop for MachineCut {
    fn drop(&mut self) {
        run(&mut Bed::machine("heal", &self.0)).ok();
    }
}

fn tag(image: &str) -> &str {
    image.rsplit(':').next().unwrap_or_default()
}

fn setting(name: &str) -> String {
    std::env::var(name)
        .unwrap_or_else(|_| panic!("{name} is not set: these tests are run by e2e/test cluster"))
}
