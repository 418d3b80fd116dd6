//! Roles, row rules, rate limits and CORS.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use pliantdb_client::{Client, Connection, Error, Options, Secret, StorageConnection};
use pliantdb_core::protocol::Credentials;
use serde_json::{Value, json};

use super::ok;
use crate::accounts::{api_key_with, start};
use crate::node::{HttpResponse, Node};

const NOTES: &str = "
version: 1
cors: {origins: ['https://app.example.com']}
collections:
  notes:
    fields: {owner: {type: string}}
    indexes: [{fields: [owner]}]
endpoints:
  plain: {from: notes}
  public: {from: notes, select: [id], access: {anonymous: true}, rateLimit: {requests: 2, per: 1h}, cache: 30s}
  staff: {from: notes, access: {roles: [staff]}}
  mine: {from: notes, access: {rule: doc.owner == user.id}}
  current: {from: notes, access: {rule: doc.owner != 'left'}, fallback: {scan: {maxDocuments: 9}}}
  add:
    parameters: {owner: {type: string}}
    write: [{insert: notes, set: {owner: params.owner}}]
    access: {rule: doc.owner == user.id}
";

fn send(node: &Node, credentials: &str, method: &str, path: &str, body: &str) -> HttpResponse {
    node.send(method, path, &[("Authorization", credentials)], body)
}

#[test]
fn rule_admits_a_tenant_only_to_its_own_databases() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    let members = "  members: {from: notes, access: {anonymous: true, rule: \"!user.anonymous\"}}";
    ok(send(
        &node,
        &root,
        "POST",
        "/v1/default/_schema/apply",
        &format!("{NOTES}{members}"),
    ));
    let put =
        |path: &str, body: Value| assert!(send(&node, &root, "PUT", path, &body.to_string()).status < 300);
    put("/v1/_roles/pliantdb.tenant", json!({"permissions": []}));
    put(
        "/v1/_roles/own",
        json!({"permissions": ["subscribe on topic default/x"]}),
    );
    put("/v1/_users/app", json!({"roles": []}));
    let key = json!({"name": "app", "user": "app"}).to_string();
    let key = send(&node, &root, "POST", "/v1/_keys", &key).json();
    let key = format!("Bearer {}", key["key"].as_str().unwrap());
    for (roles, status) in [
        (json!([]), 200),
        (json!(["pliantdb.tenant"]), 403),
        (json!(["pliantdb.tenant", "own"]), 200),
    ] {
        put("/v1/_users/app", json!({ "roles": roles }));
        for path in ["/mine", "/members"] {
            assert_eq!(
                send(&node, &key, "GET", path, "").status,
                status,
                "{path} {roles}"
            );
        }
    }
}

#[test]
fn every_protocol_enforces_roles_and_rules() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    let [staff, guest] =
        ["staff", "guest"].map(|name| api_key_with(&node, &root, name, &["subscribe on topic default/x"]));
    let definer = api_key_with(&node, &root, "definer", &["define,call on database default"]);
    send(&node, &definer, "POST", "/v1/default/_schema/apply", NOTES).problem(403, "denied");
    send(
        &node,
        &definer,
        "POST",
        "/api/default/pliantdb.schema",
        &json!({"apply": {"source": NOTES, "dryRun": false}}).to_string(),
    )
    .problem(403, "denied");
    ok(send(&node, &root, "POST", "/v1/default/_schema/apply", NOTES));

    for (credentials, owner) in [(&staff, "key:staff"), (&guest, "key:guest")] {
        ok(send(
            &node,
            credentials,
            "POST",
            "/add",
            &json!({"owner": owner}).to_string(),
        ));
    }
    send(&node, &guest, "POST", "/add", r#"{"owner": "key:staff"}"#).problem(403, "denied");
    let mine = ok(send(&node, &guest, "GET", "/mine", ""));
    assert_eq!(
        (
            mine["items"].as_array().unwrap().len(),
            &mine["items"][0]["owner"]
        ),
        (1, &json!("key:guest"))
    );
    for (credentials, endpoint, status) in [
        (&staff, "staff", 200),
        (&root, "staff", 200),
        (&guest, "staff", 403),
        (&definer, "staff", 403),
        (&guest, "plain", 403),
        (&definer, "plain", 200),
    ] {
        assert_eq!(
            send(&node, credentials, "GET", &format!("/{endpoint}"), "").status,
            status,
            "{endpoint}"
        );
    }
    for path in ["/plain", "/staff", "/mine", "/unknown", "/api/nowhere/plain"] {
        node.get(path).problem(401, "unauthorized");
    }
    send(&node, &guest, "GET", "/v1/default/notes", "").problem(403, "denied");
    let stranger = api_key_with(&node, &root, "stranger", &["subscribe on topic other/x"]);
    assert_eq!(
        ok(send(&node, &stranger, "GET", "/openapi.json", ""))["paths"]["/api/default/plain"],
        Value::Null
    );

    // The permission to call APIs does not replace the role.
    let credentials = Some(Credentials::Token(Secret::new(
        definer.trim_start_matches("Bearer "),
    )));
    let client = Client::connect(
        &node.quic_url(),
        Options {
            credentials,
            ..Options::default()
        },
    )
    .unwrap();
    let database = client.database::<()>("default").unwrap();
    assert!(matches!(
        database.endpoint::<Value>("staff", &()),
        Err(Error::Denied(_))
    ));
    assert_eq!(
        database.endpoint::<Value>("mine", &()).unwrap().items,
        [] as [Value; 0]
    );

    assert_eq!(node.get("/public").header("cache-control"), "private, max-age=30");
    ok(node.get("/public"));
    let limited = node.get("/public");
    limited.problem(429, "rate-limited");
    assert!(limited.header("retry-after").parse::<u32>().unwrap() <= 1800);
    ok(send(&node, &guest, "GET", "/public", ""));

    // The node's copy of the schema must not outlive a revocation.
    ok(send(
        &node,
        &root,
        "POST",
        "/v1/default/_schema/apply",
        &NOTES.replace("roles: [staff]", "roles: [other]"),
    ));
    send(&node, &staff, "GET", "/staff", "").problem(403, "denied");
}

#[test]
fn rule_admits_no_key_of_another_database_and_a_restriction_no_one() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    ok(send(&node, &root, "POST", "/v1/default/_schema/apply", NOTES));
    for (name, permission, expected) in [
        ("stranger", "read,write on database other", [403, 403]),
        ("guest", "subscribe on topic default/x", [403, 200]),
        ("reader", "read on database default", [200, 200]),
    ] {
        let key = api_key_with(&node, &root, &format!("the-{name}"), &[permission]);
        let statuses = ["/current", "/mine"].map(|path| send(&node, &key, "GET", path, "").status);
        assert_eq!(statuses, expected, "{name}");
    }
}

#[test]
fn declared_origins_reach_endpoints_and_streams() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    ok(send(&node, &root, "POST", "/v1/default/_schema/apply", NOTES));
    let preflight = |path, origin| {
        node.send(
            "OPTIONS",
            path,
            &[
                ("Origin", origin),
                ("Access-Control-Request-Method", "POST"),
                ("Access-Control-Request-Headers", "authorization"),
            ],
            "",
        )
    };
    let allowed = preflight("/api/default/add", "https://app.example.com");
    assert_eq!(
        (
            allowed.status,
            allowed.header("access-control-allow-origin"),
            allowed.header("access-control-allow-headers")
        ),
        (204, "https://app.example.com", "authorization")
    );
    for (path, origin) in [
        ("/api/default/add", "https://other.example.com"),
        ("/v1/default/notes", "https://app.example.com"),
    ] {
        assert_eq!(preflight(path, origin).header("access-control-allow-origin"), "");
    }

    let token = root.trim_start_matches("Bearer ");
    let mut stream = TcpStream::connect(node.address).unwrap();
    write!(stream, "GET /v1/default/_changes?access_token={token}&from=now HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\nOrigin: https://app.example.com\r\n\r\n").unwrap();
    let head: Vec<_> = BufReader::new(stream)
        .lines()
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty())
        .collect();
    assert!(
        head[0].contains("200")
            && head.contains(&"access-control-allow-origin: https://app.example.com".to_owned()),
        "{head:?}"
    );
    node.get("/v1/default/_changes?access_token=wrong")
        .problem(401, "unauthorized");
    node.get(&format!("/v1/default/notes?access_token={token}"))
        .problem(401, "unauthorized");
}

#[test]
fn unique_conflict_names_the_other_document_only_to_readers() {
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    let guest = api_key_with(&node, &root, "guest", &["subscribe on topic other/x"]);
    let unique = NOTES
        .replace("{fields: [owner]}", "{fields: [owner], unique: true}")
        .replace(
            "access: {rule: doc.owner == user.id}\n",
            "access: {anonymous: true}\n",
        );
    ok(send(&node, &root, "POST", "/v1/default/_schema/apply", &unique));
    ok(send(
        &node,
        &root,
        "PUT",
        "/v1/default/notes/secret",
        r#"{"owner": "ada"}"#,
    ));
    for (credentials, existing) in [(&root, "secret"), (&guest, "(hidden)")] {
        let response = send(&node, credentials, "POST", "/add", r#"{"owner": "ada"}"#);
        assert_eq!(response.problem(409, "not-unique")["existing"], existing);
        assert_eq!(response.body.contains("secret"), existing == "secret");
    }
}
