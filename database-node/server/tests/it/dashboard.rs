//! The dashboard's routes. `dashboard/run test` tests its pages in a browser.

use serde_json::json;

use crate::node::Node;

const TOKEN: &str = "correct-horse-battery-staple";
const DATA_ROUTES: [&str; 3] = ["/ui/api/topology", "/ui/api/metrics", "/ui/api/maintenance"];

fn protected_node(folder: &tempfile::TempDir) -> Node {
    let file = folder.path().join("token");
    std::fs::write(&file, TOKEN).unwrap();
    Node::start_with(
        &folder.path().join("data"),
        &["--token-file", file.to_str().unwrap()],
    )
}

#[test]
fn assets_need_no_credentials_and_have_a_strict_policy() {
    let folder = tempfile::tempdir().unwrap();
    let node = protected_node(&folder);
    for (path, media_type) in [
        ("/ui/", "text/html"),
        ("/ui/app.js", "text/javascript"),
        ("/ui/app.css", "text/css"),
        ("/ui/icon.svg", "image/svg+xml"),
    ] {
        let response = node.get(path);
        assert_eq!(response.status, 200, "{path}");
        assert!(response.header("content-type").starts_with(media_type), "{path}");
        let policy = response.header("content-security-policy");
        assert!(
            policy.starts_with("default-src 'none';") && !policy.contains("unsafe"),
            "{policy}"
        );
    }
    let redirect = node.raw(b"GET /ui HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    assert!(
        redirect.starts_with("HTTP/1.1 307") && redirect.contains("location: ui/\r\n"),
        "{redirect}"
    );
}

#[test]
fn data_routes_require_the_monitor_permission() {
    let folder = tempfile::tempdir().unwrap();
    let node = protected_node(&folder);
    let send = |token: &str, method, path: &str, body: &str| {
        node.send(
            method,
            path,
            &[("Authorization", &format!("Bearer {token}"))],
            body,
        )
    };
    let role = json!({"permissions": ["monitor on server"]}).to_string();
    assert_eq!(send(TOKEN, "PUT", "/v1/_roles/observer", &role).status, 204);
    let [observer, writer] = ["observer", "writer"].map(|role| {
        let key = json!({"name": role, "roles": [role]}).to_string();
        send(TOKEN, "POST", "/v1/_keys", &key).json()["key"]
            .as_str()
            .unwrap()
            .to_owned()
    });
    for path in DATA_ROUTES {
        assert_eq!(node.get(path).status, 401, "{path}");
        assert_eq!(send(&writer, "GET", path, "").status, 403, "{path}");
        assert_eq!(send(&observer, "GET", path, "").status, 200, "{path}");
        assert_eq!(send(TOKEN, "POST", path, "{}").status, 405, "{path}");
    }
}

#[test]
fn open_node_refuses_other_origins() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path());
    assert_eq!(node.get("/ui/api/topology").json()["kind"], "Standalone");
    for path in DATA_ROUTES {
        let response = node.send("GET", path, &[("Origin", "https://app.example.com")], "");
        response.problem(403, "foreign-origin");
    }
}

#[test]
fn endpoint_named_ui_stays_reachable_below_api() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path());
    let schema = json!({
        "version": 1,
        "collections": {"themes": {"fields": {"name": {"type": "string"}}}},
        "endpoints": {"ui": {
            "path": "/ui/{id}",
            "parameters": {"id": {"type": "string", "required": true}},
            "from": "themes",
            "where": "doc.id == params.id",
        }},
    });
    let json = [("Content-Type", "application/json")];
    let applied = node.send("POST", "/v1/default/_schema/apply", &json, &schema.to_string());
    assert_eq!(applied.status, 200, "{}", applied.body);
    assert_eq!(node.put("/v1/default/themes/dark", "{}").status, 201);
    for path in ["/api/ui?id=dark", "/api/default/ui?id=dark", "/ui/dark"] {
        assert_eq!(node.get(path).json()["items"][0]["id"], "dark", "{path}");
    }
    assert!(node.get("/ui/").body.starts_with("<!doctype html>"));
}

#[tokio::test(flavor = "multi_thread")]
async fn embedding_program_keeps_its_own_ui_route() {
    use pliantdb_server::config::{Inputs, Settings};
    let data = tempfile::tempdir().unwrap();
    let inputs = Inputs {
        data: Some(data.path().to_owned()),
        quic_listen: Some("127.0.0.1:0".to_owned()),
        ..Inputs::default()
    };
    let server = pliantdb_server::Server::builder(Settings::load(inputs, None).unwrap());
    let server = server.embed().await.unwrap();
    // Merging panics if both routers have a path.
    let own = axum::Router::new().route("/ui", axum::routing::get(async || "own"));
    assert!(own.merge(server.routes()).has_routes());
    server.stop().await;
}
