//! The `pliant-node` command line.

mod accounts;
mod administration;
mod failures;
mod import;
mod import_safety;
mod repack;
mod schema;
mod shell;
mod transfer;

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use crate::node::{Node, command};

const TOKEN: &str = "0123456789abcdef0123";

/// A command against a running node, with JSON output.
fn command_at(node: &Node, arguments: &[&str]) -> Command {
    let mut command = command();
    command
        .args(["--output", "json"])
        .args(arguments)
        .args(["--server", &format!("pliant://{}", node.quic)])
        .args(["--fingerprint", &node.fingerprint]);
    command
}

fn run_at(node: &Node, arguments: &[&str]) -> Output {
    command_at(node, arguments).output().unwrap()
}

/// Runs a command on a data directory, with JSON output.
fn run_on(data: &Path, arguments: &[&str]) -> Output {
    command()
        .args(["--output", "json"])
        .args(arguments)
        .arg("--data")
        .arg(data)
        .output()
        .unwrap()
}

/// Parses one JSON object per line.
fn json(bytes: &[u8]) -> Vec<Value> {
    let text = str::from_utf8(bytes).unwrap();
    let read = |line: &str| -> Value {
        let value: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(value.is_object(), "{line}");
        value
    };
    text.lines().map(read).collect()
}

/// Asserts success and returns the output.
fn ok(output: &Output) -> Vec<Value> {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{error}");
    json(&output.stdout)
}

/// Asserts this exit code and returns the error.
fn failed(output: &Output, code: i32) -> Value {
    let errors = json(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{errors:?}");
    let error = errors.last().unwrap().clone();
    assert_eq!(error["exitCode"], code);
    error
}
