//! The server processes of a peer, and the Go load programs in `e2e/peers/go`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use load::Failure;
use load::clients::Run;

/// Server processes. Dropping this kills them.
#[derive(Default)]
pub struct Members(Vec<Child>);

impl Members {
    /// Starts a server that writes its output to the file `log`.
    pub fn spawn(&mut self, command: &mut Command, log: &Path) -> Result<(), Failure> {
        let log = File::create(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let member = command.spawn();
        self.0.push(
            member.map_err(|error| format!("cannot start {}: {error}", command.get_program().display()))?,
        );
        Ok(())
    }

    pub fn pids(&self) -> Vec<u32> {
        self.0.iter().map(Child::id).collect()
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for member in &mut self.0 {
            // Best effort: `drop` cannot return errors.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

/// A load program, with the arguments that all of its operations share.
pub struct LoadProgram {
    path: PathBuf,
    arguments: Vec<String>,
}

impl LoadProgram {
    pub fn new(path: PathBuf, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().copied().map(str::to_owned).collect();
        Self { path, arguments }
    }

    /// Runs an operation to completion and returns its output.
    pub fn run(&self, operation: &str, arguments: &[&str]) -> Result<String, Failure> {
        let output = Command::new(&self.path)
            .args(&self.arguments)
            .args(["-operation", operation])
            .args(arguments)
            .output()
            .map_err(|error| format!("cannot start {}: {error}", self.path.display()))?;
        if output.status.success() {
            Ok(String::from_utf8(output.stdout)?)
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned().into())
        }
    }

    /// Runs closed-loop clients.
    pub fn measure(&self, operation: &str, clients: usize, milliseconds: u64) -> Result<Run, Failure> {
        let (clients, milliseconds) = (clients.to_string(), milliseconds.to_string());
        let output = self.run(operation, &["-clients", &clients, "-milliseconds", &milliseconds])?;
        Ok(serde_json::from_str(&output)?)
    }
}
