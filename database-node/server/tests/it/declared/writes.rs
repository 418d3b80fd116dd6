//! REST routes, writes that return documents, and idempotency keys.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{apply, ok, wait_for};
use crate::accounts::{api_key_with, start};
use crate::node::{HttpResponse, Node};

pub(crate) const SCHEMA: &str = "
version: 1
cors: {origins: ['https://app.example.com']}
collections:
  counters: {fields: {value: {type: integer, default: 0}}}
  notes: {fields: {title: {type: string}}, indexes: [{fields: [title], unique: true}]}
endpoints:
  all: {path: /counters/all, method: GET, from: counters}
  read:
    path: /counters/{id}
    method: GET
    parameters: &id {id: {type: string, required: true}}
    from: counters
    where: doc.id == params.id
    single: true
  add:
    path: /counters/{id}
    method: PUT
    parameters: *id
    write: &add [{upsert: counters, id: params.id, set: {value: doc.value + 1}}]
    returning: {}
    single: true
  add_later: {path: '/counters/{id}', method: PATCH, parameters: *id, write: *add, returning: {}, single: true, queued: true}
  note:
    parameters: {title: {type: string}}
    write: [{insert: notes, set: {title: params.title}}]
    access: {anonymous: true}
";

pub(crate) fn keyed(node: &Node, key: &str, method: &str, path: &str) -> HttpResponse {
    node.send(
        method,
        &format!("/api/rest/{path}"),
        &[("Idempotency-Key", key)],
        "{}",
    )
}

/// Sends twelve calls at once, and returns their distinct responses.
fn race(nodes: &[Node], call: impl Fn(usize, &Node) -> HttpResponse + Sync) -> BTreeSet<String> {
    let call = &call;
    std::thread::scope(|scope| {
        let calls = nodes.iter().cycle().take(12).enumerate();
        let threads: Vec<_> = calls
            .map(|(number, node)| scope.spawn(move || ok(call(number, node)).to_string()))
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

pub(crate) fn take_effect_once(nodes: &[Node], layout: &str) {
    let node = &nodes[0];
    ok(node.put("/v1/rest", layout));
    ok(apply(node, "rest", SCHEMA));
    wait_for(node, "rest", "Ready");
    // PATCH is queued. Each key is sent twice.
    for method in ["PUT", "PATCH"] {
        let path = format!("counters/{method}");
        let expected: BTreeSet<_> = (1..=6)
            .map(|value| json!({"id": method, "value": value}).to_string())
            .collect();
        for _ in 0..2 {
            let responses = race(nodes, |number, node| {
                keyed(node, &format!("{method}{}", number / 2), method, &path)
            });
            assert_eq!(responses, expected);
        }
        assert_eq!(ok(node.get(&format!("/api/rest/{path}")))["value"], 6);
    }
    for path in ["note", "note?title=unique"] {
        assert_eq!(race(nodes, |_, node| keyed(node, path, "POST", path)).len(), 1);
    }
    keyed(node, "other", "POST", "note?title=unique").problem(409, "not-unique");
    for (method, path) in [("PUT", "counters/other"), ("PATCH", "counters/PUT")] {
        keyed(node, "PUT0", method, path).problem(422, "idempotency-key-reused");
    }
    node.get("/api/rest/counters/other")
        .problem(404, "unknown-document");
    refusals_are_final(nodes);
}

/// The second request with each key stands for a first attempt that was overtaken by its retry.
fn refusals_are_final(nodes: &[Node]) {
    let (node, other) = (&nodes[0], nodes.last().unwrap());
    let taken = r#"{"title": "taken"}"#;
    let transaction = format!(
        r#"[{{"insert": {{"collection": "counters", "body": {{}}}}}}, {{"insert": {{"collection": "notes", "body": {taken}}}}}]"#
    );
    ok(node.put("/v1/rest/notes/own", "{}"));
    for (number, (method, path, body)) in [
        ("POST", "/api/rest/note", taken),
        ("POST", "/v1/rest/notes", taken),
        ("PUT", "/v1/rest/notes/new", taken),
        ("PATCH", "/v1/rest/notes/own", taken),
        ("POST", "/v1/rest/_transaction", &transaction),
    ]
    .into_iter()
    .enumerate()
    {
        let key = format!("refused-{number}");
        let attempt = |node: &Node| node.send(method, path, &[("Idempotency-Key", &key)], body);
        ok(node.put("/v1/rest/notes/owner", taken));
        let refusal = attempt(node).problem(409, "not-unique");
        ok(node.put("/v1/rest/notes/owner", "{}"));
        assert_eq!(attempt(other).problem(409, "not-unique"), refusal, "{path}");
    }
    ok(node.put("/v1/rest/notes/owner", taken));
}

#[test]
fn concurrent_and_repeated_calls_take_effect_once() {
    let data = tempfile::tempdir().unwrap();
    take_effect_once(&[Node::start(data.path())], "{}");
}

#[test]
fn keys_are_scoped_to_the_caller_and_receipts_are_hidden() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    ok(node.send(
        "POST",
        "/v1/default/_schema/apply",
        &[("Authorization", root.as_str())],
        SCHEMA,
    ));
    let [ada, bob] =
        ["ada", "bob"].map(|name| api_key_with(&node, &root, name, &["read on database default"]));
    let note = |credentials: &str| -> Value {
        ok(node.send(
            "POST",
            "/note",
            &[("Authorization", credentials), ("Idempotency-Key", "1")],
            "{}",
        ))
    };
    let first = note(&ada);
    assert_ne!(note(&bob), first);
    assert_eq!(note(&ada), first);
    node.send(
        "GET",
        "/v1/default/pliantdb.queue.receipts",
        &[("Authorization", bob.as_str())],
        "",
    )
    .problem(403, "denied");
}

#[test]
fn refusals_and_preflights_list_the_methods_of_a_path() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    ok(apply(&node, "default", SCHEMA));
    assert_eq!(ok(node.get("/counters/all"))["items"], json!([]));
    for (method, path, allowed) in [
        ("DELETE", "/counters/a", "GET,HEAD,PUT,PATCH"),
        ("PUT", "/counters/all", "GET,HEAD"),
        ("GET", "/add", "POST,PUT"),
    ] {
        let refused = node.send(method, path, &[], "");
        refused.problem(405, "method-not-allowed");
        assert_eq!(refused.header("allow"), allowed);
        let headers = [
            ("Origin", "https://app.example.com"),
            ("Access-Control-Request-Method", "PUT"),
            ("Access-Control-Request-Headers", "idempotency-key"),
        ];
        let preflight = node.send("OPTIONS", path, &headers, "");
        assert_eq!(preflight.header("access-control-allow-methods"), allowed);
        assert_eq!(
            preflight.header("access-control-allow-headers"),
            "idempotency-key"
        );
    }
}
