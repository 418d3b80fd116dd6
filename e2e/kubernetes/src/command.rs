//! Runs commands and waits for conditions.

use std::fmt::Debug;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The output and result of a command.
#[derive(Clone, Debug)]
pub struct Output {
    /// Whether the exit status was 0.
    pub success: bool,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Returns the stdout of a command that must succeed.
    ///
    /// # Panics
    /// If it failed.
    #[track_caller]
    pub fn ok(self) -> String {
        assert!(self.success, "the command failed: {}{}", self.stdout, self.stderr);
        self.stdout
    }

    /// Returns the stderr of a command that must fail.
    ///
    /// # Panics
    /// If it succeeded.
    #[track_caller]
    pub fn refused(self) -> String {
        assert!(
            !self.success,
            "the command should have failed, but printed: {}",
            self.stdout
        );
        self.stderr
    }

    /// Whether this is a curl that failed with the given HTTP error status.
    pub fn failed_with(&self, status: u16) -> bool {
        self.stderr.contains(&format!("returned error: {status}"))
    }

    /// The standard output as JSON.
    ///
    /// # Panics
    /// If the command failed or did not print JSON.
    #[track_caller]
    pub fn json(self) -> serde_json::Value {
        let text = self.ok();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("invalid JSON ({error}): {text}"))
    }
}

/// Runs a command to completion.
pub fn run(command: &mut Command) -> Output {
    run_with_input(command, "")
}

/// Runs a command to completion with `input` on its stdin.
///
/// # Panics
/// If it cannot be started.
pub fn run_with_input(command: &mut Command, input: &str) -> Output {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
    // A command may exit without reading its input.
    let _ = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
    let output = child.wait_with_output().expect("the command's output");
    Output {
        success: output.status.success(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Polls `probe` until its result satisfies `condition`, and returns that result.
///
/// # Panics
/// After `timeout`. The message includes `what` and the last result.
#[track_caller]
pub fn wait_for<T: Debug>(
    what: &str,
    timeout: Duration,
    mut probe: impl FnMut() -> T,
    condition: impl Fn(&T) -> bool,
) -> T {
    let began = Instant::now();
    loop {
        let result = probe();
        if condition(&result) {
            return result;
        }
        assert!(
            began.elapsed() < timeout,
            "timed out after {timeout:?} waiting for {what}; last result: {result:#?}"
        );
        std::thread::sleep(Duration::from_millis(300));
    }
}
