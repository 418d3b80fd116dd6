//! `kubectl pliant shell`: runs the database shell in a node's pod.

use std::io::{IsTerminal, stdin};
use std::os::unix::process::CommandExt;

use crate::access::Access;
use crate::failure::Failure;
use crate::objects;

/// The arguments of `shell`.
#[derive(Debug, clap::Args)]
pub(crate) struct ShellArgs {
    /// The PliantCluster
    name: String,

    /// Arguments for `pliant-node shell`, such as -c 'get users 42'
    #[arg(last = true)]
    args: Vec<String>,
}

/// Replaces this process with `kubectl exec`, which exits with the shell's code. The shell gets the node's address and
/// token from the pod's environment.
pub(crate) async fn run(args: &ShellArgs, access: &Access) -> Result<(), Failure> {
    let pod = access.ready_pod(&args.name).await?;
    let mut kubectl = access.kubectl();
    kubectl.args(["exec", "--stdin"]);
    if stdin().is_terminal() {
        kubectl.arg("--tty");
    }
    kubectl.arg(pod).args(["--container", objects::CONTAINER]);
    kubectl.args(["--", "pliant-node", "shell"]).args(&args.args);
    let error = kubectl.exec();
    Err(Failure::usage(format!("cannot run kubectl: {error}")))
}
