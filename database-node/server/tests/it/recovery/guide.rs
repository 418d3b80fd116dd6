//! Runs the commands of the manual's point-in-time page verbatim.

use std::process::Command;

use pliantdb_conformance::ports::reserved_address;

use super::TIMEOUT;
use crate::cluster::guide::commands;
use crate::node::{search_path, succeed};

const GUIDE: &str = include_str!("../../../../../docs/self-hosted/point-in-time-recovery.md");

#[test]
fn works_as_written() {
    let mut script = format!("trap 'kill -9 $(jobs -p); wait' EXIT\n{}", commands(GUIDE));
    for port in 6480..=6484 {
        script = script.replace(&format!("127.0.0.1:{port}"), &reserved_address().to_string());
    }
    let script = script.replace("curl ", "curl --fail-with-body ");
    let folder = tempfile::tempdir().unwrap();
    let mut shell = Command::new("timeout");
    shell.args([TIMEOUT.as_secs().to_string().as_str(), "bash", "-euxc", &script]);
    let printed = succeed(shell.env_clear().env("PATH", search_path()).current_dir(&folder));
    for expected in [r#"{"name": "Ada"}"#, "database default: recoverable from"] {
        assert!(printed.contains(expected), "{expected}: {printed}");
    }
}
