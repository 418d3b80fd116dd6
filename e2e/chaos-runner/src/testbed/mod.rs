//! The local testbed: isolated hosts, network, disks and clocks on this machine.
//!
//! - [`control`]: all uses of the node's command line
//! - [`hosts`]: network namespaces and the emulated network
//! - [`disk`]: a resizable disk per node
//! - [`clock`]: a skewable wall clock per node
//! - [`node`]: a node's process
//! - [`cleanup`]: removes the leftovers of killed runs

pub mod cleanup;
pub mod clock;
pub mod control;
pub mod disk;
pub mod hosts;
pub mod node;

use std::process::{Command, Stdio};

use load::Failure;

/// The name prefix of every resource of a run. The runner's PID follows it.
pub const PREFIX: &str = "pliant-chaos-";

/// Returns a command whose process is killed when this process exits, even by SIGKILL.
///
/// The kernel ties the signal to the spawning thread, so that thread must outlive the child.
#[must_use]
pub fn child_command(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", program]);
    command
}

/// Runs a program and returns its stdout.
///
/// # Errors
/// If it cannot be run or fails. The error includes its stderr.
pub fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(format!(
            "{program} {} failed ({}): {}",
            arguments.join(" "),
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        )
        .into())
    }
}
