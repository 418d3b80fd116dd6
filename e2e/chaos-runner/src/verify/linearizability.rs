//! Runs the linearizability checker on each object's operations.

use std::path::Path;
use std::process::Command;

use load::Failure;
use serde::Deserialize;

use super::incarnations::{self, Window};
use crate::history::OPERATIONS;

/// The file that passes the failover windows to the checker.
const WINDOWS: &str = "windows.jsonl";

#[derive(Debug, Clone, Deserialize)]
pub struct CheckerSummary {
    pub objects: usize,
    pub operations: usize,
    /// The largest number of operations on one object.
    pub largest: usize,
    /// The number of objects that are not linearizable.
    pub illegal: usize,
    /// The number of objects whose check timed out.
    pub unknown: usize,
}

/// Checks the history in `folder`, given the failover windows. Returns the summary and the violations.
///
/// # Errors
/// If the checker cannot be run or cannot read the history.
pub fn check(
    checker: &Path,
    folder: &Path,
    windows: &[Window],
) -> Result<(CheckerSummary, Vec<String>), Failure> {
    let mut command = Command::new(checker);
    if !windows.is_empty() {
        let path = folder.join(WINDOWS);
        incarnations::write(windows, &path)?;
        command.arg("-windows").arg(path);
    }
    let output = command.arg(folder.join(OPERATIONS)).output();
    let output = output.map_err(|error| format!("cannot run the checker {}: {error}", checker.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let mut lines: Vec<&str> = stdout.lines().collect();
    let last = lines.pop().unwrap_or_default();
    let summary: CheckerSummary = serde_json::from_str(last).map_err(|_| {
        format!(
            "the checker failed ({}): {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        )
    })?;
    let mut failures = Vec::new();
    for line in lines {
        // An unindented line starts the report on an object.
        match failures.last_mut() {
            Some(last) if line.starts_with(' ') => *last = format!("{last}\n{line}"),
            _ => failures.push(format!("order: {line}")),
        }
    }
    Ok((summary, failures))
}
