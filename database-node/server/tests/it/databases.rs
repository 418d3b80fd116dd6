//! Creating, describing and deleting databases.

use serde_json::json;

use crate::accounts::{api_key_with, start};
use crate::node::Node;
use crate::test_server::TestServer;

#[test]
fn create_describe_and_delete() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    assert_eq!(node.get("/v1").json(), json!({ "databases": ["default"] }));
    let created = node.put("/v1/a", "");
    assert_eq!(
        (created.status, &created.json()["name"]),
        (201, &json!("a")),
        "{}",
        created.body
    );
    node.put("/v1/a", "{}").problem(409, "database-exists");
    assert_eq!(node.get("/v1").json()["databases"], json!(["a", "default"]));
    let described = node.get("/v1/a").json();
    assert_eq!(
        (&described["schema"], &described["collections"]),
        (&json!(null), &json!([]))
    );
    assert_eq!(described["number"], created.json()["number"]);
    assert_eq!(node.put("/v1/a/_schema", "{\"schema\": \"plain\"}").status, 200);
    assert_eq!(node.get("/v1/a").json()["schema"], "plain");
    node.put("/v1/a/_schema", "{\"schema\": \"other\"}")
        .problem(409, "other-schema");
    assert_eq!(node.put("/v1/a/c/d", "1").status, 201);

    let number = created.json()["number"].to_string();
    let numbered = |method| node.send(method, "/v1/a/c/d", &[("Database-Number", &number)], "");
    assert_eq!(numbered("GET").status, 200);
    assert_eq!(node.send("DELETE", "/v1/a", &[], "").status, 204);
    node.send("DELETE", "/v1/a", &[], "")
        .problem(404, "unknown-database");
    node.get("/v1/a").problem(404, "unknown-database");
    assert_eq!(node.put("/v1/a", "").status, 201);
    numbered("GET").problem(404, "unknown-database");
    node.get("/v1/a/c/d").problem(404, "unknown-document");
    node.send("GET", "/v1/a/c/d", &[("Database-Number", "one")], "")
        .invalid("Database-Number", "one");
}

#[test]
fn invalid_create_requests_are_rejected() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    node.put("/v1/_a", "").invalid("database", "_a");
    node.put("/v1/a", "[]").invalid("body", "[]");
    node.put("/v1/a", "{\"schema\": 7}").invalid("schema", "7");
    node.put("/v1/a", "{\"schema\": \"_\"}").invalid("schema", "_");
    node.put("/v1/a", "{\"scheme\": \"s\"}")
        .invalid("scheme", "scheme");
    node.put("/v1/a", "{\"views\": []}").invalid("views", "[]");
    node.put("/v1/a", "{").problem(400, "invalid-json");
    let with_view = |view: &str| node.put("/v1/a", &format!("{{\"schema\": \"s\", \"views\": [{view}]}}"));
    with_view("{\"name\": \"v\"}").invalid("views[0].collection", "");
    with_view("{\"collection\": \"c\", \"name\": \"v\", \"version\": -1}").invalid("views[0].version", "-1");
    with_view("{\"collection\": \"c\", \"name\": \"v\", \"policy\": \"x\"}").invalid("views[0].policy", "x");
    let unknown = with_view("{\"collection\": \"c\", \"name\": \"v\"}");
    unknown.explains(422, "unfit-request", "does not have the code");
    node.put("/v1/default/_schema", "").invalid("schema", "");
    assert_eq!(
        node.get("/v1").json()["databases"],
        json!(["default"]),
        "none was created"
    );
}

#[test]
fn description_lists_views() {
    let server = TestServer::start();
    // A query waits until the view is built.
    assert_eq!(server.get("/v1/shop/users/_views/by-place").status, 200);
    let described = server.get("/v1/shop").json();
    assert_eq!(described["schema"], "shop");
    let collection = &described["collections"][0];
    assert_eq!(collection["name"], "users");
    let views = collection["views"].as_array().unwrap();
    let named = |name: &str| views.iter().find(|view| view["name"] == name).unwrap();
    assert_eq!(
        named("by-place"),
        &json!({"name": "by-place", "version": 0, "policy": "lazy", "reduces": true, "status": {"state": "ready"}})
    );
    assert_eq!(named("by-email")["policy"], "unique");
}

#[test]
fn lists_only_nonempty_permitted_collections() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    let send = |credentials: &str, method, path: &str, body| {
        node.send(method, path, &[("Authorization", credentials)], body)
    };
    let listed = |credentials: &str| {
        let described = send(credentials, "GET", "/v1/default", "").json();
        let collections = described["collections"].as_array().unwrap().iter();
        let names = collections.map(|collection| collection["name"].as_str().unwrap());
        names.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(send(&root, "PUT", "/v1/other", "").status, 201);
    // Names that are prefixes of each other, in one slot and in several.
    for path in ["b/1", "b/2", "b/3", "a/1", "a-/1", "aa/2", "gone/1", "_kv/n/k"] {
        assert_eq!(
            send(&root, "PUT", &format!("/v1/default/{path}"), "1").status,
            201
        );
    }
    assert_eq!(send(&root, "PUT", "/v1/other/elsewhere/1", "1").status, 201);
    assert_eq!(listed(&root), "a a- aa b gone");
    assert_eq!(send(&root, "DELETE", "/v1/default/gone/1", "").status, 204);
    assert_eq!(listed(&root), "a a- aa b");

    let permissions = ["read on collection default/a", "write on collection default/b"];
    let limited = api_key_with(&node, &root, "limited", &permissions);
    assert_eq!(listed(&limited), "a b");
    let call = |database| {
        send(
            &limited,
            "GET",
            &format!("/api/{database}/pliantdb.collections"),
            "",
        )
    };
    assert_eq!(call("default").json(), json!(["a", "b"]));
    call("other").problem(403, "denied");
    send(&limited, "GET", "/v1/other", "").problem(403, "denied");
}
