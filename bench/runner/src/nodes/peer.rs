//! The server processes of a peer, and the Go load programs in `bench/peers/go`.

use std::fs::File;
use std::io::{BufRead, BufReader, read_to_string};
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

    fn command(&self, operation: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.path);
        command
            .args(&self.arguments)
            .args(["-operation", operation])
            .args(arguments);
        command
    }

    /// Runs an operation to completion and returns its output.
    pub fn run(&self, operation: &str, arguments: &[&str]) -> Result<String, Failure> {
        let output = self
            .command(operation, arguments)
            .output()
            .map_err(|error| format!("cannot start {}: {error}", self.path.display()))?;
        if output.status.success() {
            Ok(String::from_utf8(output.stdout)?)
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned().into())
        }
    }

    /// Like [`LoadProgram::run`], but the program logs to this one's standard error.
    pub fn run_with_log(&self, operation: &str, arguments: &[&str]) -> Result<String, Failure> {
        let output = self
            .command(operation, arguments)
            .stderr(Stdio::inherit())
            .output()?;
        if !output.status.success() {
            return Err(format!(
                "{} -operation {operation} ended with {}",
                self.path.display(),
                output.status
            )
            .into());
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs `work` beside an operation that prints a line after its warm-up, and ends when its input is closed. Returns the
    /// result of `work` and the operation's remaining output.
    pub fn run_during<T>(
        &self,
        operation: &str,
        arguments: &[&str],
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<(T, String), Failure> {
        let mut command = self.command(operation, arguments);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut output = BufReader::new(child.stdout.take().ok_or("the load program has no output")?);
        let has_started = output.read_line(&mut String::new())? > 0;
        let result = has_started.then(work).transpose();
        // This closes the input. The output fits into the pipe.
        let status = child.wait()?;
        match result? {
            Some(result) if status.success() => Ok((result, read_to_string(output)?)),
            _ => Err(format!(
                "{} -operation {operation} ended with {status}",
                self.path.display()
            )
            .into()),
        }
    }

    /// Runs closed-loop clients.
    pub fn measure(&self, operation: &str, clients: usize, milliseconds: u64) -> Result<Run, Failure> {
        let (clients, milliseconds) = (clients.to_string(), milliseconds.to_string());
        let output = self.run(operation, &["-clients", &clients, "-milliseconds", &milliseconds])?;
        Ok(serde_json::from_str(&output)?)
    }
}
