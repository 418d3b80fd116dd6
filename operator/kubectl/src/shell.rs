//! `kubectl pliant shell`: runs the database shell in a node's pod.

use std::io::{IsTerminal, stdin};
use std::os::unix::process::CommandExt;

use kube::ResourceExt;

use crate::access::Access;
use crate::failure::{Failure, Kind};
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
    access.cluster(&args.name).await?;
    let pods = access.pods(&args.name).await?;
    let Some(pod) = pods.iter().find(|pod| objects::is_ready(pod)) else {
        let message = format!(
            "no node of {0} is ready; for details, run: kubectl pliant status {0}",
            args.name
        );
        return Err(Failure::new(Kind::Unreachable, message));
    };
    let mut kubectl = access.kubectl();
    kubectl.args(["exec", "--stdin"]);
    if stdin().is_terminal() {
        kubectl.arg("--tty");
    }
    kubectl
        .arg(pod.name_any())
        .args(["--container", objects::CONTAINER]);
    kubectl.args(["--", "pliant-node", "shell"]).args(&args.args);
    let error = kubectl.exec();
    Err(Failure::usage(format!("cannot run kubectl: {error}")))
}
