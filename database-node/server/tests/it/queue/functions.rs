//! WebAssembly functions, built from their sources by cargo.

use std::path::Path;
use std::process::Command;

use super::*;
use crate::declared::{guide, root};
use crate::node::succeed;

const GUIDE: &str = include_str!("../../../../../docs/develop/workers.md");

const PROBE_SCHEMA: &str = "
version: 1
queue: {maxAttempts: 2}
collections: {gates: {}}
endpoints:
  gates: {from: gates}
  probe: {function: probe, timeout: 10m, parameters: {action: {type: string}, argument: {type: string}}}
  short: {function: probe, timeout: 1s, parameters: {action: {type: string}}}
";

fn target_directory() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("functions")
}

/// Builds a package, and returns the path of its component.
pub(crate) fn build(package: &str, name: &str) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["build", "--release", "--locked", "--target", "wasm32-wasip2"])
        .env("CARGO_TARGET_DIR", target_directory())
        .env_remove("RUSTFLAGS");
    succeed(cargo.current_dir(root().join(package)));
    format!(
        "{}/wasm32-wasip2/release/{name}.wasm",
        target_directory().display()
    )
}

fn deploy_probe(node: &Node, processes: &Processes) -> Vec<Value> {
    ok(send(node, "POST /v1/default/_schema/apply", PROBE_SCHEMA));
    // Another test's build may replace the file.
    let copy = processes.path("probe.wasm");
    let built = build("database-node/server/tests/function", "probe");
    eventually(|| std::fs::copy(&built, &copy), Result::is_ok).unwrap();
    cli(node, &["function", "deploy", "probe", copy.to_str().unwrap()]).unwrap()
}

fn parameters(action: &str, argument: &str) -> String {
    json!({"action": action, "argument": argument}).to_string()
}

fn calls(node: &Node) -> Value {
    ok(send(node, "GET /v1/default/calls/_count", ""))["count"].take()
}

#[test]
fn functions_are_transactional_and_confined() {
    let processes = Processes::new();
    let node = processes.start("all", &["--worker-concurrency", "8"]);
    let deployed = deploy_probe(&node, &processes);
    let probe = |action, argument: &str| send(&node, "POST /probe", &parameters(action, argument));
    let item = |action, argument: &str| ok(probe(action, argument))["items"][0].take();
    let mut counts = std::thread::scope(|scope| {
        [(); 8]
            .map(|()| scope.spawn(|| item("count", "").as_u64().unwrap()))
            .map(|call| call.join().unwrap())
    });
    counts.sort_unstable();
    assert_eq!((counts, calls(&node)), ([1, 2, 3, 4, 5, 6, 7, 8], json!(8)));
    let claims = std::thread::scope(|scope| {
        [(); 8]
            .map(|()| scope.spawn(|| item("claim", "seat")))
            .map(|call| call.join().unwrap())
    });
    assert_eq!(claims.iter().filter(|claim| **claim == true).count(), 1);
    assert_eq!(
        [item("delete", "a"), item("delete", "a"), item("get", "counters")],
        [(); 3].map(|()| Value::Null)
    );
    for own in [
        processes.path("token").display().to_string(),
        node.address.to_string(),
    ] {
        assert_eq!(item("sandbox", &own), json!([false, false, 0]));
    }
    let ada = user(
        &node,
        "ada",
        &["call on database default", "write on collection default/calls"],
    );
    assert_eq!(
        ok(send_as(&node, &ada, "POST /probe", &parameters("user", "")))["items"][0]["id"],
        "ada"
    );

    let before = calls(&node);
    let stranger = user(&node, "bob", &["read,write on database default"]);
    assert_eq!(
        send_as(&node, &stranger, "POST /probe", &parameters("user", "")).problem(403, "denied")["task"],
        Value::Null
    );
    send_as(&node, &ada, "POST /probe", &parameters("count", "")).problem(403, "denied");
    probe("get", "pliantdb.queue.code").problem(403, "denied");
    probe("query", "probe").problem(422, "unfit-request");
    assert_eq!(
        probe("reject", "no funds").problem(422, "unfit-request")["detail"],
        "probe rejected the call: no funds"
    );
    for (endpoint, action, reason) in [
        ("probe", "panic", "unknown action panic"),
        ("probe", "allocate", "limit of 64 MiB"),
        ("probe", "flood", "the limit is 1048576"),
        ("probe", "garble", "not JSON"),
        ("probe", "retry", "asked for a retry"),
        ("short", "loop", "timeout of 1s"),
        ("short", "sleep", "timeout of 1s"),
    ] {
        send(
            &node,
            &format!("POST /{endpoint}"),
            &json!({"action": action}).to_string(),
        )
        .explains(500, "task-dead", reason);
    }
    let dead = cli(&node, &["tasks", "list", "--state", "dead"]).unwrap();
    assert_eq!(
        Vec::from_iter(dead.iter().map(|task| task["attempts"].as_u64().unwrap())),
        [1, 1, 1, 1, 2, 1, 1]
    );
    let looping = submit(&node, ADMIN, "/probe", &parameters("loop", ""));
    let threads = || {
        std::fs::read_dir(format!("/proc/{}/task", node.pid()))
            .unwrap()
            .flatten()
            .filter(|thread| {
                std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "function\n")
            })
            .count()
    };
    await_state(&node, &looping, "running");
    eventually(threads, |count| *count == 1);
    ok(send(&node, &format!("POST {looping}/cancel"), ""));
    eventually(threads, |count| *count == 0);
    assert_eq!(calls(&node), before, "a call that fails writes nothing");

    std::fs::write(processes.path("empty.wasm"), b"\0asm\x0d\0\x01\0").unwrap();
    for (file, reason) in [
        ("empty.wasm", "was rejected"),
        ("token", "not a WebAssembly component"),
    ] {
        let error = cli(
            &node,
            &[
                "function",
                "deploy",
                "probe",
                processes.path(file).to_str().unwrap(),
            ],
        )
        .unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(
        cli(&node, &["function", "list"]).unwrap()[0]["active"],
        deployed[0]["active"]
    );
    assert_eq!(item("count", ""), 1);
    cli(&node, &["function", "delete", "probe"]).unwrap();
    assert!(probe("count", "").body.contains("is not deployed"));
}

#[test]
fn verbose_function_succeeds_and_keeps_its_panic_message() {
    let processes = Processes::new();
    let node = processes.start("all", &[]);
    deploy_probe(&node, &processes);
    let verbose = |panic: &str| send(&node, "POST /probe", &parameters("verbose", panic));
    assert_eq!(ok(verbose(""))["items"], json!([true]));
    verbose("out of stock").explains(500, "task-dead", "out of stock");
}

#[test]
fn task_of_a_stalled_worker_runs_again_and_takes_effect_once() {
    let processes = Processes::new();
    let storage = processes.start("data", &["--role", "storage"]);
    let mut stalled = processes.stateless("worker", &[&storage]);
    deploy_probe(&storage, &processes);
    let task = submit(&storage, ADMIN, "/probe", &parameters("wait", "open"));
    await_state(&storage, &task, "running");
    stalled.signal(rustix::process::Signal::STOP);
    let _other = processes.stateless("worker", &[&storage]);
    ok(send(&storage, "PUT /v1/default/gates/open", "{}"));
    assert_eq!(await_state(&storage, &task, "succeeded")["attempts"], 2);
    stalled.signal(rustix::process::Signal::CONT);
    stalled.stop();
    assert_eq!(calls(&storage), 1);
}

#[test]
fn guide_works_as_written() {
    let template = std::fs::read_to_string(root().join("examples/function/wit/function.wit")).unwrap();
    assert_eq!(template, include_str!("../../../../functions/wit/function.wit"));
    let environment = format!(
        "unset RUSTFLAGS; export CARGO_TARGET_DIR='{}'",
        target_directory().display()
    );
    let text = guide::run(GUIDE, &root(), [&environment, ""]);
    for expected in [
        r#"{"items":[{"balance":100}]"#,
        "the balance of ada is 100",
        r#""state":"succeeded""#,
        "PliantDB; hit",
        r#""balance":130"#,
        r#""total":130"#,
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
}
