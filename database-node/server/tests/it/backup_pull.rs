//! `backup --pull`, `prune`, and the options of `restore` that the operator uses.

use std::fs;
use std::process::Output;

use serde_json::Value;

use crate::node::{Node, command, key_file, run, run_ok};

const FIRST: &str = "20200101T020000Z-first";

#[track_caller]
fn json(arguments: &[&str]) -> Value {
    serde_json::from_str(&run_ok(&[arguments, &["--output", "json"]].concat())).unwrap()
}

#[track_caller]
fn error(output: Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn pulls_prunes_and_restores() {
    let root = tempfile::tempdir().unwrap();
    let [data, to, restored, key] =
        ["data", "backups", "restored", "key"].map(|name| root.path().join(name).display().to_string());
    let node = Node::start(data.as_ref());
    // Several chunks, also when compressed.
    let large = format!(
        "\"{}\"",
        (0..200_000)
            .map(|_| format!("{:016x}", rand::random::<u64>()))
            .collect::<String>()
    );
    assert_eq!(node.put("/v1/default/things/large", &large).status, 201);
    let nodes = format!("http://127.0.0.1:1,http://{}", node.admin);
    let pull = ["backup", "--to", &to, "--pull", &nodes];
    let named = [&pull[..], &["--name", FIRST]].concat();
    let first = json(&named);
    assert!(
        first["backup"] == FIRST && first["sentBytes"].as_u64().unwrap() > 1 << 20,
        "{first}"
    );
    assert!(!root.path().join("data/backup").exists());

    node.put("/v1/default/things/later", "1");
    let repeated = json(&named);
    assert_eq!(
        (&repeated["bytes"], &repeated["sentBytes"]),
        (&first["bytes"], &0.into())
    );
    let second = json(&[&pull[..], &["--name", "20200101T030000Z"]].concat());
    assert!(second["sentBytes"].as_u64().unwrap() < 1 << 20, "{second}");
    assert!(error(run(&[&pull[..], &["--name", "nightly"]].concat())).contains("start with the UTC time"));
    assert!(error(run(&[&pull[..], &["--name", "29990101T000000Z"]].concat())).contains("in the future"));
    assert!(error(run(&["prune", "--from", &restored])).contains("there is no directory"));
    assert_eq!(
        json(&["prune", "--from", &to, "--keep", "1"])["backups"],
        serde_json::json!([FIRST])
    );

    let restore = [
        "restore",
        "--from",
        &to,
        "--data",
        &restored,
        "--check-master-key",
        "--skip-existing",
    ];
    key_file(&key, "a1");
    let with_key = command()
        .args(restore)
        .env("PLIANT_MASTER_KEY_FILE", &key)
        .output()
        .unwrap();
    assert!(error(with_key).contains("is not encrypted"));
    assert_eq!(json(&restore)["backup"], second["backup"]);
    assert_eq!(json(&restore)["restoredTo"], Value::Null);
    let copy = Node::start(restored.as_ref());
    assert!(
        copy.get("/v1/default/things/large").body == large
            && copy.get("/v1/default/things/later").body == "1"
    );
}

#[test]
fn download_needs_an_administrator_and_does_not_delay_shutdown() {
    const TOKEN: &str = "a-token-of-the-administrator";
    let root = tempfile::tempdir().unwrap();
    let token = root.path().join("token");
    fs::write(&token, TOKEN).unwrap();
    let mut node = Node::start_with(
        &root.path().join("data"),
        &["--token-file", token.to_str().unwrap()],
    );
    let send = |token: &str, method: &str, path: &str, body: &str| {
        let authorization = format!("Bearer {token}");
        node.admin_send(method, path, &[("authorization", &authorization)], body)
    };
    let role = send(
        TOKEN,
        "PUT",
        "/v1/_roles/saver",
        r#"{"permissions": ["backup on server"]}"#,
    );
    assert_eq!(role.status, 204, "{}", role.body);
    let key = send(
        TOKEN,
        "POST",
        "/v1/_keys",
        r#"{"name": "saver", "roles": ["saver"]}"#,
    )
    .json();
    let key = key["key"].as_str().unwrap();
    assert_eq!(send(key, "POST", "/admin/v1/backups", "").status, 403);

    let started = send(TOKEN, "POST", "/admin/v1/backups", "").json();
    let path = format!("/admin/v1/backups/{}", started["id"].as_str().unwrap());
    let manifest = std::iter::repeat_with(|| send(TOKEN, "GET", &path, "").json())
        .find(Value::is_object)
        .unwrap();
    let file = format!(
        "{path}/files/{}?offset=0",
        manifest["files"][0]["sha256"].as_str().unwrap()
    );
    assert_eq!(
        [key, TOKEN].map(|token| send(token, "GET", &file, "").status),
        [403, 200]
    );
    assert_eq!(send(TOKEN, "POST", "/admin/v1/backups", "").status, 409);
    node.stop();
    assert!(!root.path().join("data/backup").exists());
}

#[test]
fn node_that_starts_over_empty_does_not_displace_earlier_backups() {
    let root = tempfile::tempdir().unwrap();
    let to = root.path().join("backups").display().to_string();
    let [lost, empty] = ["lost", "empty"].map(|name| {
        let node = Node::start(&root.path().join(name));
        let admin = format!("http://{}", node.admin);
        [(); 2].map(|()| json(&["backup", "--to", &to, "--pull", &admin])["backup"].take())
    });
    let prune = ["prune", "--from", &to, "--keep", "1"];
    assert_eq!(json(&prune)["backups"], serde_json::json!([empty[0]]));
    let warning = String::from_utf8(run(&prune).stderr).unwrap();
    assert!(
        warning.contains("2 backups of other") && warning.contains(lost[1].as_str().unwrap()),
        "{warning}"
    );

    let restore = ["restore", "--from", &to, "--verify"];
    let refusal = error(run(&restore));
    let origin = json(&["backups", "--from", &to])["backups"][0]["origin"].take();
    let origin = origin.as_str().unwrap();
    assert!(
        refusal.contains("--cluster ID") && refusal.contains(origin),
        "{refusal}"
    );
    assert_eq!(
        json(&[&restore[..], &["--cluster", origin]].concat())["backup"],
        lost[1]
    );

    let data = root.path().join("empty").display().to_string();
    let successor = json(&["backup", "--data", &data, "--to", &to, "--replaces", origin]);
    assert_eq!(json(&restore)["backup"], successor["backup"]);
}

#[test]
fn restore_deletes_revoked_keys() {
    const TOKEN: &str = "a-token-of-the-administrator";
    let root = tempfile::tempdir().unwrap();
    let [data, to, restored, token] =
        ["data", "backups", "restored", "token"].map(|name| root.path().join(name).display().to_string());
    fs::write(&token, TOKEN).unwrap();
    let send = |node: &Node, token: &str, method: &str, body: &str| {
        let authorization = format!("Bearer {token}");
        node.admin_send(method, "/v1/_keys", &[("authorization", &authorization)], body)
    };
    let mut node = Node::start_with(data.as_ref(), &["--token-file", &token]);
    let keys = ["leaked", "retried", "kept"].map(|name| {
        let key = serde_json::json!({"name": name, "roles": ["administrator"]});
        send(&node, TOKEN, "POST", &key.to_string()).json()["key"].take()
    });
    node.stop();
    json(&["backup", "--data", &data, "--to", &to]);
    let restore = ["restore", "--from", &to, "--data", &restored, "--skip-existing"];
    for revoked in ["leaked,unknown", "retried"] {
        json(&[&restore[..], &["--revoke-api-keys", revoked]].concat());
    }
    let node = Node::start_with(restored.as_ref(), &["--token-file", &token]);
    assert_eq!(
        keys.map(|key| send(&node, key.as_str().unwrap(), "GET", "").status),
        [401, 401, 200]
    );
}

#[test]
fn commands_that_read_backups_create_no_mistyped_directory() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("bakcups").display().to_string();
    for from in [path.clone(), format!("file://{path}")] {
        for command in [&["restore", "--verify"][..], &["prune"], &["backups"]] {
            let message = error(run(&[command, &["--from", &from]].concat()));
            assert!(
                message.contains("there is no directory") && message.contains(&path),
                "{message}"
            );
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        }
    }
}
