//! The task queue, the roles and functions.

#[cfg(feature = "functions")]
pub(crate) mod functions;
mod roles;
pub(crate) mod schema_changes;
mod tasks;

use std::path::PathBuf;
use std::time::Duration;

use pliantdb_testkit::poll;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::declared::ok;
use crate::node::{HttpResponse, Node, command, serve};

pub(crate) const TOKEN: &str = "0123456789abcdef0123";
pub(crate) const ADMIN: &str = "Bearer 0123456789abcdef0123";

pub(crate) const SCHEMA: &str = "
version: 1
collections:
  counters: {fields: {value: {type: integer}}}
endpoints:
  increment:
    parameters: {id: {type: string, default: a}}
    write: [{update: counters, where: doc.id == params.id, set: {value: doc.value + 1}, required: true}]
    queued: true
  report: {from: counters, queued: true}
  public: {from: counters, queued: true, access: {anonymous: true}}
  cached: {from: counters, queued: true, cache: 1h}
  direct: {from: counters}
";

/// Starts processes that share a token.
pub(crate) struct Processes(TempDir);

impl Processes {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("token"), TOKEN).unwrap();
        Self(root)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn start(&self, name: &str, arguments: &[&str]) -> Node {
        let mut command = serve(&self.path(name), arguments);
        command.env("PLIANT_TOKEN_FILE", self.path("token"));
        let mut node = Node::spawn(command);
        node.token = Some(TOKEN);
        node
    }

    pub(crate) fn stateless(&self, role: &str, storage: &[&Node]) -> Node {
        let storage = Vec::from_iter(storage.iter().map(|node| format!("http://{}", node.admin))).join(",");
        self.start(
            &format!("{role}-{}", rand::random::<u32>()),
            &["--role", role, "--storage", &storage, "--worker-concurrency", "8"],
        )
    }
}

/// Sends `"METHOD PATH"`.
pub(crate) fn send_as(node: &Node, credentials: &str, request: &str, body: &str) -> HttpResponse {
    let (method, path) = request.split_once(' ').unwrap();
    node.send(method, path, &[("Authorization", credentials)], body)
}

pub(crate) fn send(node: &Node, request: &str, body: &str) -> HttpResponse {
    send_as(node, ADMIN, request, body)
}

pub(crate) fn prepare(node: &Node, database: &str, schema: &str) {
    ok(send(node, &format!("POST /v1/{database}/_schema/apply"), schema));
    ok(send(
        node,
        &format!("PUT /v1/{database}/counters/a"),
        r#"{"value": 0}"#,
    ));
}

pub(crate) fn counter(node: &Node, database: &str) -> Value {
    ok(send(node, &format!("GET /v1/{database}/counters/a"), ""))["value"].take()
}

/// Calls an endpoint asynchronously, and returns the URL of its task.
pub(crate) fn submit(node: &Node, credentials: &str, path: &str, body: &str) -> String {
    let response = node.send(
        "POST",
        path,
        &[("Authorization", credentials), ("Prefer", "respond-async")],
        body,
    );
    assert_eq!(response.status, 202, "{}", response.body);
    response.header("location").to_owned()
}

#[track_caller]
pub(crate) fn eventually<T: std::fmt::Debug>(read: impl FnMut() -> T, holds: impl Fn(&T) -> bool) -> T {
    poll(Duration::from_secs(120), Duration::from_millis(50), read, holds).expect("timed out")
}

#[track_caller]
pub(crate) fn await_state(node: &Node, task: &str, state: &str) -> Value {
    eventually(
        || send(node, &format!("GET {task}"), "").json(),
        |task| task["state"] == state,
    )
}

/// Runs `pliant-node` against a process, and returns its JSON lines or its error.
fn cli(node: &Node, arguments: &[&str]) -> Result<Vec<Value>, String> {
    let output = command()
        .env("PLIANT_TOKEN", TOKEN)
        .env("PLIANT_SERVER", node.quic_url())
        .arg("--output=json")
        .args(arguments)
        .output()
        .unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(str::from_utf8(&output.stdout)
        .unwrap()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect())
}

/// Creates a user with a role of the same name, and returns the header that authenticates it.
fn user(node: &Node, name: &str, permissions: &[&str]) -> String {
    use base64::Engine;
    ok(send(
        node,
        &format!("PUT /v1/_roles/{name}"),
        &json!({"permissions": permissions}).to_string(),
    ));
    ok(send(
        node,
        &format!("PUT /v1/_users/{name}"),
        &json!({"password": "correct horse battery", "roles": [name]}).to_string(),
    ));
    format!(
        "Basic {}",
        base64::engine::general_purpose::STANDARD.encode(format!("{name}:correct horse battery"))
    )
}
