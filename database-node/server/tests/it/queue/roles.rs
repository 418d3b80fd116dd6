//! Stateless servers. The conformance suite covers their documents, views and messages.

use super::*;
use crate::node::{command, fail};

#[test]
fn servers_share_accounts_sessions_and_invalidations() {
    let processes = Processes::new();
    let storage = processes.start("data", &["--role", "storage"]);
    let [one, other] = [(); 2].map(|()| processes.stateless("server", &[&storage]));
    let _worker = processes.stateless("worker", &[&storage]);
    prepare(&one, "default", SCHEMA);
    eventually(
        || send(&other, "GET /cached", "").header("cache-status").to_owned(),
        |status| status == "PliantDB; hit",
    );
    ok(send(&one, "POST /increment", "{}"));
    eventually(
        || ok(send(&other, "GET /cached", "")),
        |page| page["items"][0]["value"] == 1,
    );

    let mut over_websocket = command();
    over_websocket
        .env("PLIANT_TOKEN", TOKEN)
        .env("PLIANT_SERVER", one.websocket_url());
    assert!(
        over_websocket
            .args(["role", "set", "clerk", "--allow", "read on database x"])
            .output()
            .unwrap()
            .status
            .success()
    );
    let ada = user(&one, "ada", &["read on database default"]);
    eventually(
        || send_as(&one, &ada, "GET /direct", "").status,
        |status| *status == 200,
    );
    let login = ok(one.send(
        "POST",
        "/v1/_login",
        &[],
        r#"{"user": "ada", "password": "correct horse battery"}"#,
    ));
    let session = format!("Bearer {}", login["token"].as_str().unwrap());
    eventually(
        || send_as(&other, &session, "GET /direct", "").status,
        |status| *status == 200,
    );
    send_as(&other, &session, "POST /increment", "{}").problem(403, "denied");
    ok(send_as(&one, &session, "POST /v1/_logout", ""));
    eventually(
        || send_as(&other, &session, "GET /direct", "").status,
        |status| *status == 401,
    );
    ok(send(&storage, "DELETE /v1/_users/ada", ""));
    eventually(
        || send_as(&other, &ada, "GET /direct", "").status,
        |status| *status == 401,
    );

    let metrics = storage.metrics();
    assert!(
        metrics.contains(r#"door="WebSocket",operation="internal""#),
        "{metrics}"
    );

    send(&storage, "POST /api/default/pliantdb.storage", r#""Aw==""#).problem(404, "unknown-api");
}

#[test]
fn server_rides_out_a_storage_restart_and_a_token_rotation() {
    let processes = Processes::new();
    let mut storage = processes.start("data", &[]);
    let (server, admin) = (
        processes.stateless("server", &[&storage]),
        storage.admin.to_string(),
    );
    prepare(&server, "default", SCHEMA);
    storage.kill();
    let storage = std::thread::scope(|scope| {
        scope.spawn(|| ok(send(&server, "POST /increment", "{}")));
        processes.start("data", &["--admin-listen", &admin])
    });
    assert_eq!(counter(&server, "default"), 1);

    let ada = user(&storage, "ada", &["read on database default"]);
    let read = || send_as(&server, &ada, "GET /direct", "").status;
    eventually(read, |status| *status == 200);
    std::fs::write(processes.path("token"), "another-token-of-this-test").unwrap();
    let log = || {
        assert_eq!(read(), 200);
        server.log()
    };
    eventually(log, |log| {
        log.split_once("Reloaded the token")
            .is_some_and(|(_, rest)| rest.contains("Connected to a storage node"))
    });
    assert_eq!(read(), 200);
}

#[test]
fn declared_origins_can_read_the_error_during_a_storage_outage() {
    const APP: &str = "https://app.example.com";
    let processes = Processes::new();
    let mut storage = processes.start("data", &[]);
    prepare(
        &storage,
        "default",
        &format!("{SCHEMA}cors: {{origins: ['{APP}']}}"),
    );
    let address = format!("--storage=http://{}", storage.admin);
    let server = processes.start("server", &["--role=server", &address, "--request-timeout=1s"]);
    let get = |origin: &str| {
        server.send(
            "GET",
            "/direct",
            &[("Origin", origin), ("Authorization", ADMIN)],
            "",
        )
    };
    eventually(|| get(APP).status, |status| *status == 200);
    storage.kill();
    let preflight = [("Origin", APP), ("Access-Control-Request-Method", "GET")];
    assert_eq!(server.send("OPTIONS", "/direct", &preflight, "").status, 204);
    let failed = get(APP);
    assert!(matches!(failed.status, 503 | 504), "{failed:?}");
    assert_eq!(failed.header("access-control-allow-origin"), APP);
    assert_eq!(
        get("https://other.example.com").header("access-control-allow-origin"),
        ""
    );
}

#[test]
fn incomplete_roles_are_refused_before_anything_starts() {
    for (arguments, message) in [
        (&["--role", "server"][..], "PLIANT_STORAGE"),
        (
            &["--role", "worker", "--storage", "pliant://127.0.0.1"],
            "admin listeners",
        ),
        (
            &["--role", "worker", "--storage", "http://127.0.0.1:1"],
            "tokenFile",
        ),
        (&["--storage", "http://127.0.0.1:1"], "--role server"),
    ] {
        let error = fail(command().arg("check").args(arguments), 3);
        assert!(error.contains(message), "{error}");
    }
}
