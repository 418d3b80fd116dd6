//! The test plays the proxy: it connects from loopback and sets `X-Forwarded-For`.

use pliantdb_core::protocol::{Credentials, Hello, PROTOCOL_VERSION, Secret, WEBSOCKET_PATH, encode};
use serde_json::Value;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{Message, connect};

use crate::declared::ok;
use crate::node::Node;
use crate::queue::{Processes, TOKEN, send};

const SCHEMA: &str = "
version: 1
collections: {notes: {}}
endpoints:
  public: {from: notes, access: {anonymous: true}, rateLimit: {requests: 1, per: 1h}}
";

#[test]
fn rate_limits_count_forwarded_clients_only_behind_a_trusted_proxy() {
    let clients = [
        "203.0.113.1",
        "203.0.113.2",
        "203.0.113.3, 203.0.113.1",
        "2001:db8::1",
        "2001:db8::2",
    ];
    for (trusted, expected) in [
        ("127.0.0.0/8", [200, 200, 429, 200, 429]),
        ("192.0.2.1", [200, 429, 429, 429, 429]),
    ] {
        let processes = Processes::new();
        let node = processes.start("data", &["--trusted-proxies", trusted]);
        ok(send(&node, "POST /v1/default/_schema/apply", SCHEMA));
        let statuses = clients.map(|client| {
            node.send("GET", "/public", &[("X-Forwarded-For", client)], "")
                .status
        });
        assert_eq!(statuses, expected, "{trusted}");
    }
}

/// The audit log and the login throttle get the same address.
#[test]
fn failed_logins_are_attributed_to_the_forwarded_client() {
    let processes = Processes::new();
    let audit = processes.path("audit.log");
    let node = processes.start(
        "data",
        &[
            "--trusted-proxies=127.0.0.0/8",
            "--audit-log",
            audit.to_str().unwrap(),
        ],
    );
    for (client, method, path, body) in [
        (
            "203.0.113.1",
            "POST",
            "/v1/_login",
            r#"{"user": "ada", "password": "mistyped"}"#,
        ),
        ("203.0.113.2", "GET", "/v1/_whoami", ""),
        // This route bypasses the router.
        ("203.0.113.3", "GET", "/v1/default/notes/a", ""),
    ] {
        let headers = [("X-Forwarded-For", client), ("Authorization", "Bearer mistyped")];
        node.send(method, path, &headers, body)
            .problem(401, "unauthorized");
        let log = std::fs::read_to_string(&audit).unwrap();
        let entry: Value = serde_json::from_str(log.lines().next_back().unwrap()).unwrap();
        assert_eq!(entry["peer"], format!("{client}:0"), "{path}");
    }
}

#[test]
fn websocket_login_is_attributed_to_the_forwarded_client() {
    let processes = Processes::new();
    let node = processes.start("data", &["--trusted-proxies=127.0.0.0/8"]);
    let url = format!("ws://{}{WEBSOCKET_PATH}", node.address);
    let mut request = url.into_client_request().unwrap();
    request
        .headers_mut()
        .insert("x-forwarded-for", "203.0.113.1".parse().unwrap());
    let (mut socket, _) = connect(request).unwrap();
    let hello = Hello {
        oldest: PROTOCOL_VERSION,
        newest: PROTOCOL_VERSION,
        credentials: Some(Credentials::Token(Secret::new(TOKEN))),
        agent: "a test".to_owned(),
    };
    socket
        .send(Message::Binary(encode(&hello).unwrap().into()))
        .unwrap();
    node.wait_for_log("203.0.113.1:0");
}

#[test]
fn node_without_authentication_refuses_proxied_requests() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    ok(node.send("POST", "/v1/default/_schema/apply", &[], SCHEMA));
    let proxied = ("X-Forwarded-For", "203.0.113.1");
    for header in [
        proxied,
        ("Forwarded", "for=203.0.113.1"),
        ("X-Real-IP", "203.0.113.1"),
    ] {
        for path in ["/v1/default/notes", "/v1/default/notes/a", "/public"] {
            node.send("GET", path, &[header], "")
                .problem(403, "proxied-request");
        }
    }
    node.admin_get("/v1/_users", &[proxied])
        .problem(403, "proxied-request");
    let mut upgrade = format!("ws://{}{WEBSOCKET_PATH}", node.address)
        .into_client_request()
        .unwrap();
    upgrade
        .headers_mut()
        .insert(proxied.0, proxied.1.parse().unwrap());
    let refused = connect(upgrade).map(drop).unwrap_err().to_string();
    assert!(refused.contains("403"), "{refused}");
    assert_eq!(node.send("GET", "/readyz", &[proxied], "").status, 200);

    let user = r#"{"password": "correct horse battery", "roles": ["administrator"]}"#;
    assert!(node.put("/v1/_users/ada", user).status < 300);
    ok(node.send("GET", "/public", &[proxied], ""));
}
