//! Users, roles, sessions and API keys, over HTTP.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::node::{HttpResponse, Node};

pub(crate) const PASSWORD: &str = "correct horse battery";

/// Sends a JSON request. Empty `credentials` omit the `Authorization` header.
pub(crate) fn send(node: &Node, credentials: &str, method: &str, path: &str, body: &Value) -> HttpResponse {
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let authorization = [("Authorization", credentials)];
    let headers = if credentials.is_empty() {
        &[][..]
    } else {
        &authorization[..]
    };
    node.send(method, path, headers, &body)
}

fn login(node: &Node, user: &str, password: &str) -> HttpResponse {
    let body = json!({ "user": user, "password": password });
    send(node, "", "POST", "/v1/_login", &body)
}

/// Logs in and returns the session's `Authorization` header.
pub(crate) fn session(node: &Node, user: &str) -> String {
    let response = login(node, user, PASSWORD);
    assert_eq!(response.status, 200, "{}", response.body);
    format!("Bearer {}", response.json()["token"].as_str().unwrap())
}

/// Starts a node with the administrator "root". Also returns root's `Authorization` header.
pub(crate) fn start(data: &Path) -> (Node, String) {
    let node = Node::start(data);
    let root = json!({ "password": PASSWORD, "roles": ["administrator"] });
    assert_eq!(send(&node, "", "PUT", "/v1/_users/root", &root).status, 204);
    let root = session(&node, "root");
    (node, root)
}

/// Creates an API key with exactly these permissions, and returns its `Authorization` header.
pub(crate) fn api_key_with(node: &Node, root: &str, name: &str, permissions: &[&str]) -> String {
    let role = json!({ "permissions": permissions });
    ok(send(node, root, "PUT", &format!("/v1/_roles/{name}"), &role));
    let key = json!({ "name": name, "roles": [name] });
    let created = ok(send(node, root, "POST", "/v1/_keys", &key));
    format!("Bearer {}", created.json()["key"].as_str().unwrap())
}

fn ok(response: HttpResponse) -> HttpResponse {
    assert!(response.status < 300, "{} {}", response.status, response.body);
    response
}

#[test]
fn first_user_enables_authentication() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut node = Node::start(&data);
    assert_eq!(node.get("/v1/_whoami").json()["name"], "everybody");
    for non_admin in [
        json!({ "roles": ["administrator"] }),
        json!({ "password": PASSWORD, "roles": ["writer"] }),
        json!({ "password": PASSWORD, "roles": ["administrator"], "disabled": true }),
    ] {
        let refused = send(&node, "", "PUT", "/v1/_users/ada", &non_admin);
        assert!(
            refused.status >= 400 && refused.body.contains("first user"),
            "{}",
            refused.body
        );
    }
    let first = json!({ "password": PASSWORD, "roles": ["administrator"] });
    ok(send(&node, "", "PUT", "/v1/_users/ada", &first));
    node.get("/v1/_whoami").problem(401, "unauthorized");
    node.get("/v1/_users").problem(401, "unauthorized");
    let ada = session(&node, "ada");
    let me = ok(send(&node, &ada, "GET", "/v1/_whoami", &Value::Null)).json();
    assert_eq!(
        (&me["user"], &me["permissions"]),
        (&"ada".into(), &json!(["all on everything"]))
    );
    let refused = send(&node, &ada, "DELETE", "/v1/_users/ada", &Value::Null);
    refused.problem(409, "last-administrator");
    // Users survive a restart and sessions do not. With a user, the node may listen beyond loopback.
    node.terminate();
    node.wait();
    let node = Node::start_with(&data, &["--listen", "0.0.0.0:0"]);
    send(&node, &ada, "GET", "/v1/_whoami", &Value::Null).problem(401, "unauthorized");
    session(&node, "ada");
    assert!(
        !node.log().contains("correct horse") && !node.log().contains("argon2id"),
        "no secret in the log"
    );
}

#[test]
fn account_requests_require_administer_permission() {
    let folder = tempfile::tempdir().unwrap();
    let (node, root) = start(&folder.path().join("data"));
    let everything_else =
        "list,backup,monitor,read,write,delete,subscribe,publish,call,create,drop,define on everything";
    for (name, permission) in [("all-but", everything_else), ("just", "administer on server")] {
        let role = json!({ "permissions": [permission] });
        ok(send(&node, &root, "PUT", &format!("/v1/_roles/{name}"), &role));
        let user = json!({ "password": PASSWORD, "roles": [name] });
        ok(send(&node, &root, "PUT", &format!("/v1/_users/{name}"), &user));
    }
    let (non_admin, admin_only) = (session(&node, "all-but"), session(&node, "just"));
    for (method, path, body) in [
        ("GET", "/v1/_users", Value::Null),
        (
            "PUT",
            "/v1/_users/x",
            json!({ "password": PASSWORD, "roles": [] }),
        ),
        (
            "PUT",
            "/v1/_roles/x",
            json!({ "permissions": ["read on database shop"] }),
        ),
        ("GET", "/v1/_roles", Value::Null),
        ("POST", "/v1/_keys", json!({ "name": "x", "roles": ["x"] })),
        ("GET", "/v1/_keys", Value::Null),
        ("DELETE", "/v1/_keys/x", Value::Null),
        ("DELETE", "/v1/_roles/x", Value::Null),
        ("DELETE", "/v1/_users/x", Value::Null),
    ] {
        send(&node, "", method, path, &body).problem(401, "unauthorized");
        send(&node, &non_admin, method, path, &body).explains(403, "denied", "administer on server");
        let allowed = ok(send(&node, &admin_only, method, path, &body));
        assert!(
            !allowed.body.contains("argon2"),
            "the response leaks a password hash: {}",
            allowed.body
        );
    }
}

#[test]
fn disabling_user_revokes_access_immediately() {
    let folder = tempfile::tempdir().unwrap();
    let (node, root) = start(&folder.path().join("data"));
    let user = json!({ "password": PASSWORD, "roles": ["reader"] });
    ok(send(&node, &root, "PUT", "/v1/_users/ada", &user));
    let key = ok(send(
        &node,
        &root,
        "POST",
        "/v1/_keys",
        &json!({ "name": "k", "user": "ada" }),
    ));
    let key = format!("Bearer {}", key.json()["key"].as_str().unwrap());
    let ada = session(&node, "ada");
    let whoami = |credentials: &str| send(&node, credentials, "GET", "/v1/_whoami", &Value::Null);
    for credentials in [&ada, &key] {
        assert_eq!(whoami(credentials).json()["user"], "ada");
    }
    ok(send(
        &node,
        &root,
        "PUT",
        "/v1/_users/ada",
        &json!({ "disabled": true }),
    ));
    for credentials in [&ada, &key] {
        whoami(credentials).problem(401, "unauthorized");
    }
    login(&node, "ada", PASSWORD).problem(401, "unauthorized");
    ok(send(
        &node,
        &root,
        "PUT",
        "/v1/_users/ada",
        &json!({ "disabled": false }),
    ));
    assert_eq!(whoami(&key).status, 200);
    // Roles are resolved on every request.
    let permissions = |credentials: &str| whoami(credentials).json()["permissions"].to_string();
    assert!(permissions(&key).contains("read"));
    ok(send(
        &node,
        &root,
        "PUT",
        "/v1/_users/ada",
        &json!({ "roles": [] }),
    ));
    assert_eq!(permissions(&key), "[]");
    // Deleting a user deletes their keys.
    ok(send(&node, &root, "DELETE", "/v1/_users/ada", &Value::Null));
    whoami(&key).problem(401, "unauthorized");
    let keys = ok(send(&node, &root, "GET", "/v1/_keys", &Value::Null)).json();
    assert_eq!(keys["keys"], json!([]));
}

#[test]
fn logout_and_password_change_end_sessions() {
    let folder = tempfile::tempdir().unwrap();
    let (node, root) = start(&folder.path().join("data"));
    let user = json!({ "password": PASSWORD, "roles": ["reader"] });
    ok(send(&node, &root, "PUT", "/v1/_users/ada", &user));
    let whoami = |credentials: &str| send(&node, credentials, "GET", "/v1/_whoami", &Value::Null).status;
    let (one, another) = (session(&node, "ada"), session(&node, "ada"));
    ok(send(&node, &one, "POST", "/v1/_logout", &Value::Null));
    assert_eq!((whoami(&one), whoami(&another)), (401, 200));
    let change = |old: &str, new: &str| {
        let body = json!({ "old": old, "new": new });
        send(&node, &another, "PUT", "/v1/_password", &body)
    };
    change("wrong", "another password").problem(401, "unauthorized");
    let short = change(PASSWORD, "short");
    assert!(short.status == 422 || short.status == 400, "{}", short.body);
    assert!(short.body.contains("at least 8"), "{}", short.body);
    ok(change(PASSWORD, "another password"));
    assert_eq!(whoami(&another), 401);
    login(&node, "ada", PASSWORD).problem(401, "unauthorized");
    assert_eq!(login(&node, "ada", "another password").status, 200);
    // The Basic scheme is case-insensitive. The values are "ada:another password" and "ada:wrong".
    assert_eq!(whoami("basic YWRhOmFub3RoZXIgcGFzc3dvcmQ="), 200);
    assert_eq!(whoami("Basic YWRhOndyb25n"), 401);
    // Passwords and session tokens are never logged.
    assert!(!node.log().contains("another password") && !node.log().contains("session_"));
    let no_session = send(
        &node,
        "Basic YWRhOmFub3RoZXIgcGFzc3dvcmQ=",
        "POST",
        "/v1/_logout",
        &Value::Null,
    );
    assert!(no_session.body.contains("no session"), "{}", no_session.body);
}

#[test]
fn an_api_key_is_shown_once_and_expires() {
    let folder = tempfile::tempdir().unwrap();
    let (node, root) = start(&folder.path().join("data"));
    let create = |body: Value| send(&node, &root, "POST", "/v1/_keys", &body);
    let key = ok(create(
        json!({ "name": "short", "roles": ["reader"], "expiresIn": "2s" }),
    ));
    assert_eq!(key.status, 201);
    let key = key.json()["key"].as_str().unwrap().to_owned();
    assert!(key.starts_with("pliant_") && key.len() == 50, "{key}");
    let whoami = || {
        send(
            &node,
            &format!("Bearer {key}"),
            "GET",
            "/v1/_whoami",
            &Value::Null,
        )
    };
    let me = whoami().json();
    assert_eq!((&me["name"], &me["user"]), (&"key short".into(), &Value::Null));
    let listed = ok(send(&node, &root, "GET", "/v1/_keys", &Value::Null));
    assert!(
        !listed.body.contains(&key) && listed.json()["keys"][0]["expires"].is_string(),
        "{}",
        listed.body
    );
    create(json!({ "name": "short", "roles": ["reader"] })).problem(409, "key-exists");
    create(json!({ "name": "x", "roles": ["nothing"] })).problem(404, "unknown-role");
    create(json!({ "name": "x" })).problem(400, "invalid-value");
    create(json!({ "name": "x", "roles": [], "expiresIn": "soon" })).problem(400, "invalid-value");
    let start = Instant::now();
    while whoami().status == 200 {
        assert!(
            start.elapsed() < Duration::from_secs(10),
            "the key did not expire"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    whoami().problem(401, "unauthorized");
    assert!(!node.log().contains(&key));
}

#[test]
fn invalid_role_requests_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let (node, root) = start(&folder.path().join("data"));
    let set = |name: &str, body: Value| send(&node, &root, "PUT", &format!("/v1/_roles/{name}"), &body);
    set("clerk", json!({ "permissions": ["reed on database shop"] })).explains(
        400,
        "invalid-value",
        "read, write",
    );
    set("clerk", json!({ "permission": [] })).problem(400, "invalid-value");
    set("_x", json!({ "permissions": [] })).problem(400, "invalid-value");
    set("writer", json!({ "permissions": [] })).problem(409, "built-in-role");
    ok(set(
        "clerk",
        json!({ "permissions": ["write,read on keys shop/carts"] }),
    ));
    let roles = ok(send(&node, &root, "GET", "/v1/_roles", &Value::Null)).json();
    let names: Vec<_> = roles["roles"]
        .as_array()
        .unwrap()
        .iter()
        .map(|role| role["name"].clone())
        .collect();
    assert_eq!(
        json!(names),
        json!(["administrator", "writer", "reader", "anonymous", "clerk"])
    );
    assert_eq!(
        roles["roles"][4]["permissions"],
        json!(["read,write on keys shop/carts"])
    );
    ok(send(
        &node,
        &root,
        "PUT",
        "/v1/_users/ada",
        &json!({ "roles": ["clerk"] }),
    ));
    send(&node, &root, "DELETE", "/v1/_roles/clerk", &Value::Null).explains(
        409,
        "role-in-use",
        "the user \"ada\"",
    );
    send(&node, &root, "DELETE", "/v1/_roles/none", &Value::Null).problem(404, "unknown-role");
    send(&node, &root, "DELETE", "/v1/_users/none", &Value::Null).problem(404, "unknown-user");
    send(&node, &root, "DELETE", "/v1/_keys/none", &Value::Null).problem(404, "unknown-key");
    send(&node, &root, "PATCH", "/v1/_users/ada", &Value::Null).problem(405, "method-not-allowed");
}

#[test]
fn unauthenticated_requests_use_anonymous_role() {
    let folder = tempfile::tempdir().unwrap();
    let (node, root) = start(&folder.path().join("data"));
    node.get("/v1/_whoami").problem(401, "unauthorized");
    let role = json!({ "permissions": ["call on api shop/search"] });
    ok(send(&node, &root, "PUT", "/v1/_roles/anonymous", &role));
    let me = node.get("/v1/_whoami").json();
    assert_eq!(
        (&me["name"], &me["permissions"]),
        (&"anonymous".into(), &json!(["call on api shop/search"]))
    );
    node.get("/v1/_users")
        .explains(401, "unauthorized", "administer on server");
    ok(send(&node, &root, "DELETE", "/v1/_roles/anonymous", &Value::Null));
    node.get("/v1/_whoami").problem(401, "unauthorized");
}

#[test]
fn failed_logins_are_throttled() {
    let folder = tempfile::tempdir().unwrap();
    let (node, _) = start(&folder.path().join("data"));
    for _ in 0..5 {
        login(&node, "root", "a wrong guess").problem(401, "unauthorized");
        login(&node, "no name!", "a wrong guess").problem(401, "unauthorized");
    }
    let time = |user: &str| {
        let start = Instant::now();
        login(&node, user, "a wrong guess").problem(401, "unauthorized");
        start.elapsed()
    };
    assert!(time("root") >= Duration::from_millis(250));
    for user in ["ada", "alan", "grace", "edsger"] {
        time(user);
    }
    assert!(
        time("nobody") >= Duration::from_millis(250),
        "five user names have failed from this address"
    );
}

#[test]
fn account_events_are_audit_logged() {
    let folder = tempfile::tempdir().unwrap();
    let (data, audit) = (folder.path().join("data"), folder.path().join("audit"));
    let node = Node::start_with(&data, &["--audit-log", audit.to_str().unwrap()]);
    let first = json!({ "password": PASSWORD, "roles": ["administrator"] });
    ok(send(&node, "", "PUT", "/v1/_users/root", &first));
    let root = session(&node, "root");
    login(&node, "root", "a wrong guess").problem(401, "unauthorized");
    ok(send(
        &node,
        &root,
        "PUT",
        "/v1/_users/ada",
        &json!({ "password": PASSWORD, "roles": [] }),
    ));
    let ada = session(&node, "ada");
    send(&node, &ada, "GET", "/v1/_users", &Value::Null).problem(403, "denied");
    send(&node, &root, "DELETE", "/v1/_users/nobody", &Value::Null).problem(404, "unknown-user");
    // Log rotation: after a rename and SIGHUP, the node creates a new file.
    let old = folder.path().join("audit.1");
    std::fs::rename(&audit, &old).unwrap();
    node.signal(rustix::process::Signal::HUP);
    ok(send(&node, &root, "DELETE", "/v1/_users/ada", &Value::Null));
    let text = std::fs::read_to_string(&old).unwrap() + &std::fs::read_to_string(&audit).unwrap();
    let lines: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let events: Vec<_> = lines
        .iter()
        .map(|line| {
            ["caller", "action", "resource", "result"].map(|field| line[field].as_str().unwrap_or(""))
        })
        .collect();
    assert_eq!(
        events,
        [
            ["everybody", "set user", "user root", "allowed"],
            ["root", "login", "", "allowed"],
            ["root", "login", "", "denied"],
            ["root", "set user", "user ada", "allowed"],
            ["ada", "login", "", "allowed"],
            ["ada", "ask", "administer on server", "denied"],
            ["root", "delete user", "user nobody", "failed"],
            ["root", "delete user", "user ada", "allowed"],
        ]
    );
    assert!(
        lines
            .iter()
            .all(|line| line["peer"].as_str().unwrap().starts_with("127.0.0.1:"))
    );
    assert!(!text.contains("correct horse") && !text.contains("wrong guess") && !text.contains("session_"));
    assert!(node.log().contains("\"target\":\"audit\""), "{}", node.log());
}
