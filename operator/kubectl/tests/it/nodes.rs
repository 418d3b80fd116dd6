//! The `logs` and `shell` commands.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::api::Api;
use crate::run::Program;

fn cluster() -> Api {
    let api = Api::with(&json!({}), Value::Null);
    let line = |second: u8, message: &str| {
        let at = format!("2026-12-18T12:00:{second:02}Z");
        json!({"timestamp": at, "level": "INFO", "message": message, "target": "node"}).to_string()
    };
    let first = [line(1, "starting"), "no JSON".to_owned(), line(4, "leading")].join("\n");
    api.put_node("shop-0", false, &first);
    api.put_node(
        "shop-1",
        true,
        &[line(2, "starting"), line(3, "following")].join("\n"),
    );
    api
}

#[test]
fn logs_are_merged_by_timestamp() {
    let api = cluster();
    assert_eq!(
        api.run(&["logs", "shop"]).stdout,
        "\
shop-0 2026-12-18T12:00:01Z  INFO node: starting
shop-0 no JSON
shop-1 2026-12-18T12:00:02Z  INFO node: starting
shop-1 2026-12-18T12:00:03Z  INFO node: following
shop-0 2026-12-18T12:00:04Z  INFO node: leading
"
    );
    let lines = api.run(&["logs", "shop", "shop-1", "-o", "json"]).json();
    assert_eq!(
        (lines.len(), &lines[1]["node"], &lines[1]["message"]),
        (2, &json!("shop-1"), &json!("following"))
    );

    let output = api.run(&["logs", "shop", "shop-7"]);
    assert_eq!(output.code, Some(3));
    assert!(
        output.stderr.contains("its nodes are: shop-0, shop-1"),
        "{output:?}"
    );
}

#[test]
fn shell_runs_on_a_ready_node() {
    let api = cluster();
    let mut program = Program::new(&api.address, &["shell", "shop", "--", "-c", "get users 42"]);
    let tools = tempfile::tempdir().unwrap();
    let kubectl = tools.path().join("kubectl");
    fs::write(&kubectl, "#!/bin/sh\nprintf '%s\\n' \"$@\"\nexit 7\n").unwrap();
    fs::set_permissions(&kubectl, fs::Permissions::from_mode(0o755)).unwrap();
    program.command().env("PATH", tools.path());
    let output = program.start().wait();
    assert_eq!(output.code, Some(7), "the shell's exit code: {output:?}");
    assert_eq!(
        output.stdout.lines().collect::<Vec<_>>(),
        [
            "--namespace",
            "sales",
            "exec",
            "--stdin",
            "shop-1",
            "--container",
            "node",
            "--",
            "pliant-node",
            "shell",
            "-c",
            "get users 42",
        ]
    );
}
