//! The `shards` command, with a fake `kubectl`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::api::Api;
use crate::run::{Output, Program};

fn run(script: &str, arguments: &[&str]) -> Output {
    run_command(script, &[&["shards", "shop"], arguments].concat())
}

fn run_command(script: &str, arguments: &[&str]) -> Output {
    let api = Api::with(&json!({}), Value::Null);
    api.put_node("shop-0", true, "");
    let tools = tempfile::tempdir().unwrap();
    let kubectl = tools.path().join("kubectl");
    fs::write(&kubectl, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&kubectl, fs::Permissions::from_mode(0o755)).unwrap();
    let mut program = Program::new(&api.address, arguments);
    program.command().env("PATH", tools.path());
    program.start().wait()
}

#[test]
fn shards_are_printed_as_a_table_or_as_json() {
    let shard = json!({
        "database": "orders", "firstSlot": 4, "lastSlot": 7, "leader": "shop-0", "voters": ["shop-0", "shop-1"],
        "learners": [], "readReplicas": [], "settled": true, "forced": 0, "bytes": 2048, "writesPerSecond": 1.5,
        "segments": 1, "bytesRepacked": null,
    });
    let script =
        format!("case \"$*\" in *'cluster shards --output json --database=orders') echo '{shard}';; esac");
    let table = run(&script, &["--database", "orders"]).stdout;
    let row = Vec::from_iter(table.lines().last().unwrap().split_whitespace()).join(" ");
    assert_eq!(row, "orders 4-7 shop-0 shop-0,shop-1 - 2.0 KiB 1.5 settled");
    assert_eq!(
        run(&script, &["--database", "orders", "-o", "json"]).json(),
        std::slice::from_ref(&shard)
    );

    let script =
        format!("case \"$*\" in *'shards split --output json --at=4 -- orders') echo '{shard}';; esac");
    let split = run_command(
        &script,
        &["shards", "split", "shop", "orders", "--at", "4", "-o", "json"],
    );
    assert_eq!(split.json(), [shard]);
}

#[test]
fn split_takes_and_shows_fractions_of_a_slot() {
    let shard = json!({
        "database": "orders", "firstSlot": 3, "lastSlot": 7, "start": 3.25, "end": 8,
        "voters": [], "learners": [], "settled": true, "forced": 0,
    });
    let script = format!("case \"$*\" in *'--at=3.25 -- orders') echo '{shard}';; esac");
    let output = run_command(&script, &["shards", "split", "shop", "orders", "--at", "3.25"]);
    assert!(output.stdout.contains("3.25..8"), "{output:?}");
}

#[test]
fn failures_of_the_node_and_of_kubectl_keep_their_cause() {
    for (stderr, exit, code, message) in [
        (
            r#"{"message": "invalid name"}"#,
            3,
            3,
            "kubectl pliant: invalid name",
        ),
        ("Error from server (Forbidden): pods/exec", 1, 5, "pods/exec"),
    ] {
        let output = run(&format!("echo '{stderr}' >&2; exit {exit}"), &[]);
        assert!(
            output.code == Some(code) && output.stderr.contains(message),
            "{output:?}"
        );
    }
}
