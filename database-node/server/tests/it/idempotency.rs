//! `Idempotency-Key` with arbitrary strings and version 7 UUIDs.

use serde_json::json;

use crate::accounts::{api_key_with, start};
use crate::node::{HttpResponse, Node};

const COUNTER: &str = "/v1/default/_kv/n/k/_increment";

fn send(node: &Node, key: &str, method: &str, path: &str, body: &str) -> HttpResponse {
    node.send(method, path, &[("Idempotency-Key", key)], body)
}

#[test]
fn a_key_deduplicates_concurrent_retries_and_survives_a_crash() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start(data.path());
    let key = "9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d";
    let insert = |node: &Node| send(node, key, "POST", "/v1/default/c", "1");
    let responses = std::thread::scope(|scope| {
        let threads = [(); 8].map(|()| scope.spawn(|| insert(&node)));
        threads.map(|thread| thread.join().unwrap())
    });
    for response in &responses {
        assert_eq!((response.status, &response.body), (201, &responses[0].body));
    }
    let longest = "k".repeat(255);
    assert_eq!(
        send(&node, &longest, "POST", COUNTER, "").json(),
        json!({"value": 1})
    );

    node.kill();
    let node = Node::start(data.path());
    assert_eq!(insert(&node).body, responses[0].body);
    assert_eq!(node.get("/v1/default/c/_count").json(), json!({"count": 1}));
    assert_eq!(
        send(&node, &longest, "POST", COUNTER, "").json(),
        json!({"value": 1})
    );
    assert_eq!(
        send(&node, "order 7", "POST", COUNTER, "").json(),
        json!({"value": 2})
    );
    send(&node, key, "POST", "/v1/default/c", "2").problem(422, "idempotency-key-reused");
}

#[test]
fn a_key_with_a_different_request_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    let path = "/v1/default/c/a";
    // A request that cannot be parsed does not use up the key.
    send(&node, "k", "PUT", path, "{").problem(400, "invalid-json");
    let first = send(&node, "k", "PUT", path, "{}");
    assert_eq!(first.status, 201);
    let conditional = [("Idempotency-Key", "k"), ("If-Match", "*")];
    for refused in [
        send(&node, "k", "PUT", path, "[]"),
        send(&node, "k", "PUT", "/v1/default/c/b", "{}"),
        send(&node, "k", "PUT", "/v1/default/d/a", "{}"),
        send(&node, "k", "PATCH", path, "{}"),
        send(&node, "k", "DELETE", path, ""),
        send(&node, "k", "POST", COUNTER, ""),
        node.send("PUT", path, &conditional, "{}"),
    ] {
        let problem = refused.problem(422, "idempotency-key-reused");
        assert_eq!([&problem["field"], &problem["value"]], ["Idempotency-Key", "k"]);
    }
    assert_eq!(node.get(path).header("etag"), first.header("etag"));
    assert_eq!(node.get("/v1/default/c/_count").json(), json!({"count": 1}));

    assert_eq!(node.put("/v1/other", "").status, 201);
    assert_eq!(send(&node, "k", "PUT", "/v1/other/c/a", "1").status, 201);

    send(&node, &"k".repeat(256), "PUT", path, "1").problem(400, "invalid-value");
    send(&node, "k", "POST", "/v1/default/_topics/t", "1").invalid("Idempotency-Key", "k");
    let bindings = "/v1/default/_kv/pliantdb.idempotency-keys";
    node.get(bindings).problem(422, "unfit-request");
    node.put(&format!("{bindings}/k"), "1")
        .problem(422, "unfit-request");
    send(&node, "new", "PUT", &format!("{bindings}/k"), "1").problem(422, "unfit-request");
}

#[test]
fn keys_are_scoped_to_the_caller() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    let insert = |credentials: &str, body| {
        let headers = [("Authorization", credentials), ("Idempotency-Key", "1")];
        node.send("POST", "/v1/default/c", &headers, body)
    };
    // The API key has the user's name, and no permission on any key-value namespace.
    let writer = api_key_with(&node, &root, "root", &["write on collection default/c"]);
    let (first, second) = (insert(&root, "1"), insert(&writer, "2"));
    assert_eq!((first.status, second.status), (201, 201));
    assert_ne!(first.json()["id"], second.json()["id"]);
    assert_eq!(insert(&root, "1").body, first.body);
    assert_eq!(insert(&writer, "2").body, second.body);

    let reader = api_key_with(&node, &root, "viewer", &["read on collection default/c"]);
    insert(&reader, "1").problem(403, "denied");
    for credentials in [&reader, &writer] {
        let patched = node.send(
            "PATCH",
            "/v1/default/c/a",
            &[("Authorization", credentials)],
            "{}",
        );
        patched.problem(403, "denied");
    }
}

#[test]
fn a_version_7_key_with_a_different_request_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    let path = "/v1/default/c/a";
    for method in ["PUT", "PATCH"] {
        node.put(path, "{}");
        let key = uuid::Uuid::now_v7().to_string();
        let first = send(&node, &key, method, path, r#"{"a":1}"#);
        assert_eq!(first.status, 200);
        for other in ["PUT", "PATCH"] {
            let problem = send(&node, &key, other, path, r#"{"b":2}"#).problem(422, "idempotency-key-reused");
            assert_eq!(problem["value"], key.as_str());
        }
        assert_eq!(send(&node, &key, method, path, r#"{"a":1}"#).body, first.body);
        assert_eq!(node.get(path).body, r#"{"a":1}"#);
    }
}

#[test]
fn a_version_7_key_is_the_request_id_of_its_first_caller_only() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    let writer = api_key_with(&node, &root, "root", &["write on collection default/c"]);
    let key = uuid::Uuid::now_v7().to_string();
    let insert = |credentials: &str, body| {
        let headers = [("Authorization", credentials), ("Idempotency-Key", key.as_str())];
        node.send("POST", "/v1/default/c", &headers, body)
    };
    let (first, second) = (insert(&root, "1"), insert(&writer, "2"));
    assert_eq!((first.status, second.status), (201, 201));
    // Older nodes use the same request id, so the log deduplicates a retry of their write.
    let request_id: pliantdb_core::RequestId = key.parse().unwrap();
    assert_eq!(first.json()["id"], request_id.document_id(0).as_str());
    assert_ne!(first.json()["id"], second.json()["id"]);
    assert_eq!(insert(&root, "1").body, first.body);
    assert_eq!(insert(&writer, "2").body, second.body);
    insert(&writer, "3").problem(422, "idempotency-key-reused");
}

#[test]
fn a_delete_with_a_version_7_key_works_on_a_full_disk() {
    let data = tempfile::tempdir().unwrap();
    let path = "/v1/default/c/a";
    assert_eq!(Node::start(data.path()).put(path, "1").status, 201);
    let disk = rustix::fs::statvfs(data.path()).unwrap();
    let reserve = (disk.f_bavail * disk.f_frsize * 2).to_string();
    let node = Node::start_with(data.path(), &["--min-free-space", &reserve]);
    let key = || uuid::Uuid::now_v7().to_string();
    send(&node, &key(), "PUT", path, "2").problem(507, "disk-full");
    let delete = key();
    for _ in 0..2 {
        assert_eq!(send(&node, &delete, "DELETE", path, "").status, 204);
    }
}
