//! `pliant-node repack` and its route, on databases that need no rewriting.

use serde_json::json;

use super::{TOKEN, failed, ok, run_on};
use crate::node::{Node, command};

#[test]
fn repack_needs_the_permission_to_administer_and_an_existing_database() {
    let root = tempfile::tempdir().unwrap();
    let (data, token) = (root.path().join("data"), root.path().join("token"));
    std::fs::write(&token, TOKEN).unwrap();
    let node = Node::start_with(&data, &["--token-file", token.to_str().unwrap()]);
    let send = |token: &str, method: &str, path: &str, body: &str| {
        let authorization = format!("Bearer {token}");
        node.admin_send(method, path, &[("authorization", &authorization)], body)
    };
    let repack = |token: &str, database: &str| {
        command()
            .args(["--output", "json", "repack", "--database", database])
            .args(["--admin", &format!("http://{}", node.admin)])
            .env("PLIANT_TOKEN", token)
            .env("PLIANT_DATA", &data)
            .output()
            .unwrap()
    };
    send(
        TOKEN,
        "PUT",
        "/v1/_roles/viewer",
        r#"{"permissions": ["monitor on server"]}"#,
    );
    let key = send(
        TOKEN,
        "POST",
        "/v1/_keys",
        r#"{"name": "viewer", "roles": ["viewer"]}"#,
    )
    .json();
    let key = key["key"].as_str().unwrap();
    assert_eq!(send(key, "POST", "/admin/v1/repack", "").status, 403);
    assert!(
        failed(&repack(TOKEN, "nothing"), 1)
            .to_string()
            .contains("nothing")
    );

    let done = [json!({"database": "default", "state": "Done", "bytesRepacked": 0})];
    assert_eq!(ok(&repack(TOKEN, "default")), done);
    assert_eq!(
        send(key, "GET", "/admin/v1/repack", "").json(),
        json!({"databases": done})
    );

    drop(node);
    assert_eq!(ok(&run_on(&data, &["repack"])), done);
    assert!(
        failed(&run_on(&root.path().join("typo"), &["repack"]), 1)
            .to_string()
            .contains("does not exist")
    );
}
