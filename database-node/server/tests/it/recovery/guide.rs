//! Runs the commands of the manual's point-in-time page verbatim.

use std::path::Path;
use std::process::Command;

use pliantdb_conformance::ports::reserved_address;

use super::TIMEOUT;

const GUIDE: &str = include_str!("../../../../../docs/self-hosted/point-in-time-recovery.md");

#[test]
fn works_as_written() {
    let mut script = "trap 'kill -9 $(jobs -p); wait' EXIT\n".to_owned();
    for marked in GUIDE.split("<!-- run: ").skip(1) {
        let (_, commands) = marked.split_once("```sh\n").unwrap();
        script += commands.split_once("```").unwrap().0;
    }
    for port in 6480..=6484 {
        script = script.replace(&format!("127.0.0.1:{port}"), &reserved_address().to_string());
    }
    let script = script.replace("curl ", "curl --fail-with-body ");
    let (folder, program) = (
        tempfile::tempdir().unwrap(),
        Path::new(env!("CARGO_BIN_EXE_pliant-node")),
    );
    let path = format!(
        "{}:{}",
        program.parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut shell = Command::new("timeout");
    shell.args([TIMEOUT.as_secs().to_string().as_str(), "bash", "-euxc", &script]);
    let output = shell
        .env_clear()
        .env("PATH", path)
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let printed = String::from_utf8_lossy(&output.stdout);
    for expected in [r#"{"name": "Ada"}"#, "database default: recoverable from"] {
        assert!(printed.contains(expected), "{expected}: {printed}");
    }
}
