//! `PATCH` with JSON Merge Patch.

use serde_json::json;

use crate::node::{HttpResponse, Node};
use crate::test_server::TestServer;

const PATH: &str = "/v1/default/c/a";
const MERGE_PATCH: (&str, &str) = ("Content-Type", "application/merge-patch+json");

fn patch(node: &Node, headers: &[(&str, &str)], body: &str) -> HttpResponse {
    node.send("PATCH", PATH, headers, body)
}

/// Adds one member per request to the document at `path`, from four threads per node, and checks that none is lost.
pub(crate) fn patch_concurrently(nodes: &[&Node], path: &str) {
    const ROUNDS: usize = 5;
    assert!(nodes[0].put(path, "{}").status < 300);
    let writers = nodes.len() * 4;
    std::thread::scope(|scope| {
        for (writer, node) in nodes.iter().cycle().take(writers).enumerate() {
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let patched = node.send("PATCH", path, &[], &format!(r#"{{"{writer}-{round}":1}}"#));
                    assert_eq!(patched.status, 200, "{}", patched.body);
                }
            });
        }
    });
    let document = nodes[0].get(path).json();
    assert_eq!(
        document.as_object().unwrap().len(),
        writers * ROUNDS,
        "{document}"
    );
}

#[test]
fn merges_atomically_and_keeps_untouched_values() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    node.put(
        PATH,
        r#"{"n": 123456789012345678901234567890, "price": 1.10, "a": {"x": 1, "y": 2}}"#,
    );
    let patched = patch(&node, &[MERGE_PATCH], r#"{"a": {"x": null}, "b": [null]}"#);
    let read = node.get(PATH);
    assert_eq!(
        read.body,
        r#"{"n":123456789012345678901234567890,"price":1.10,"a":{"y":2},"b":[null]}"#
    );
    assert_eq!(
        (patched.status, patched.header("etag")),
        (200, read.header("etag"))
    );
    let revision = read.header("etag").trim_matches('"');
    assert_eq!(patched.json(), json!({"id": "a", "revision": revision}));

    patch_concurrently(&[&node], PATH);
}

#[test]
fn refusals_leave_the_document_unchanged() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start_with(data.path(), &["--max-body-size", "256Ki"]);
    patch(&node, &[], "{}").problem(404, "unknown-document");
    patch(&node, &[("If-Match", "*")], "{}").problem(412, "precondition-failed");

    let large = |name: &str| json!({ name: "x".repeat(150_000) }).to_string();
    let old = node.put(PATH, &large("first"));
    let if_match = [("If-Match", old.header("etag"))];
    let new = patch(&node, &if_match, r#"{"b":1}"#);
    assert_eq!(new.status, 200, "{}", new.body);
    let stale = patch(&node, &if_match, r#"{"b":2}"#).problem(412, "precondition-failed");
    assert_eq!(stale["currentRevision"], new.json()["revision"]);

    patch(&node, &[], &large("second")).explains(422, "unfit-request", "maxBodySize");
    patch(&node, &[], "{").problem(400, "invalid-json");
    patch(&node, &[("If-None-Match", "*")], "{}").invalid("If-None-Match", "*");
    let operations = r#"[{"op": "remove", "path": "/b"}]"#;
    for media_type in ["application/json-patch+json", "application/json"] {
        let refused = patch(&node, &[("Content-Type", media_type)], operations);
        refused.problem(415, "unsupported-media-type");
        assert_eq!(refused.header("accept-patch"), MERGE_PATCH.1);
    }
    assert_eq!(node.get(PATH).header("etag"), new.header("etag"));

    // RFC 7396: a patch that is not an object replaces the document.
    assert_eq!(patch(&node, &[MERGE_PATCH], operations).status, 200);
    assert_eq!(node.get(PATH).body, operations);
}

#[test]
fn a_retry_returns_the_first_result_after_the_document_changed() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    for is_conditional in [true, false] {
        for key in [
            format!("patch-{is_conditional}"),
            uuid::Uuid::now_v7().to_string(),
        ] {
            let created = node.put(PATH, "{}");
            let mut headers = vec![("Idempotency-Key", key.as_str())];
            headers.extend(is_conditional.then_some(("If-Match", created.header("etag"))));
            let send = || patch(&node, &headers, r#"{"n":1}"#);
            let first = send();
            assert_eq!(first.status, 200, "{}", first.body);
            node.put(PATH, r#"{"n":2}"#);
            assert_eq!(send().body, first.body);
            assert_eq!(node.get(PATH).body, r#"{"n":2}"#);
            node.send("DELETE", PATH, &[], "");
            assert_eq!(send().body, first.body);
            assert_eq!(node.get(PATH).status, 404);
        }
    }
}

#[test]
fn the_result_is_checked_against_the_schema_and_indexed() {
    let server = TestServer::start();
    for name in ["ada", "alan"] {
        let user = json!({"email": name, "country": "UK", "age": 36}).to_string();
        assert_eq!(
            server
                .send("PUT", &format!("/v1/shop/users/{name}"), &user)
                .status,
            201
        );
    }
    let patch = |body| server.send("PATCH", "/v1/shop/users/ada", body);
    patch(r#"{"age": null}"#).problem(422, "unfit-document");
    patch(r#"{"email": "alan"}"#).problem(409, "not-unique");
    assert_eq!(patch(r#"{"country": "IT"}"#).status, 200);
    let rows = server.get("/v1/shop/users/_views/by-place").json();
    assert_eq!(rows["rows"][0]["key"], json!(["IT", 36]));
}
