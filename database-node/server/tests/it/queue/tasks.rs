//! Queued endpoints. A storage node runs no tasks, so they stay queued until a test starts a worker.

use pliantdb_client::{Client, Connection, Credentials, Options, Secret, StorageConnection};

use super::*;

#[test]
fn all_in_one_node_runs_queued_endpoints() {
    let processes = Processes::new();
    let node = processes.start("all", &[]);
    prepare(&node, "default", SCHEMA);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| ok(send(&node, "POST /increment", "{}")));
        }
    });
    assert_eq!(counter(&node, "default"), 8);
    let direct = ok(send(&node, "GET /direct", ""));
    assert_eq!(ok(send(&node, "GET /report", "")), direct);
    assert_eq!(
        await_state(&node, &submit(&node, ADMIN, "/report", "{}"), "succeeded")["result"],
        direct
    );
    let options = Options {
        credentials: Some(Credentials::Token(Secret::new(TOKEN))),
        ..Options::default()
    };
    let database = Client::connect(&node.quic_url(), options)
        .unwrap()
        .database::<()>("default")
        .unwrap();
    assert_eq!(
        json!(database.endpoint::<Value>("report", &json!({})).unwrap()),
        direct
    );

    send(&node, "POST /increment", r#"{"id": 1}"#).problem(400, "invalid-parameter");
    let refused = send(&node, "POST /increment", r#"{"id": "missing"}"#).problem(409, "no-match");
    let failed = cli(&node, &["tasks", "list", "--state", "failed"]).unwrap();
    assert_eq!(
        (failed.len(), &failed[0]["id"], &failed[0]["attempts"]),
        (1, &refused["task"], &json!(1))
    );

    let status = || send(&node, "GET /cached", "").header("cache-status").to_owned();
    eventually(status, |status| status == "PliantDB; hit");
    ok(send(&node, "POST /increment", "{}"));
    assert_eq!(ok(send(&node, "GET /cached", ""))["items"][0]["value"], 9);
}

#[test]
fn idempotency_key_queues_a_call_once() {
    let processes = Processes::new();
    let node = processes.start("all", &[]);
    prepare(&node, "default", SCHEMA);
    let call = |path, body| {
        node.send(
            "POST",
            path,
            &[("Authorization", ADMIN), ("Idempotency-Key", "once")],
            body,
        )
    };
    assert_eq!(ok(call("/increment", "{}")), ok(call("/increment", "{}")));
    assert_eq!(counter(&node, "default"), 1);
    call("/increment", r#"{"id": "b"}"#).problem(422, "idempotency-key-reused");
    call("/direct", "{}").problem(400, "invalid-value");

    let repeat = || {
        ok(node.send(
            "GET",
            "/cached",
            &[("Authorization", ADMIN), ("Idempotency-Key", "read")],
            "",
        ))
    };
    let first = repeat();
    ok(send(&node, "POST /increment", "{}"));
    assert_eq!(repeat(), first);
    assert_eq!(
        ok(send(&node, "GET /cached", ""))["items"][0]["value"],
        2,
        "the old result is not cached"
    );
}

#[test]
fn shutdown_gives_a_waiting_caller_its_task() {
    let processes = Processes::new();
    let node = processes.start(
        "data",
        &[
            "--role",
            "storage",
            "--shutdown-timeout",
            "6s",
            "--request-timeout",
            "10m",
        ],
    );
    prepare(&node, "default", SCHEMA);
    std::thread::scope(|scope| {
        scope.spawn(|| send(&node, "GET /cached", "").problem(504, "task-unfinished"));
        eventually(
            || ok(send(&node, "GET /v1/default/_tasks", "")),
            |page| page["tasks"][0].is_object(),
        );
        submit(&node, ADMIN, "/cached", "{}");
        node.terminate();
    });
}

#[test]
fn tasks_survive_a_crash_and_a_full_queue_refuses_calls() {
    let processes = Processes::new();
    let mut node = processes.start("data", &["--role", "storage", "--request-timeout", "5s"]);
    prepare(&node, "default", &format!("{SCHEMA}queue: {{maxLength: 3}}"));
    let [cancelled, kept] = [(); 2].map(|()| submit(&node, ADMIN, "/increment", "{}"));
    let waited = send(&node, "POST /increment", "{}");
    waited.problem(504, "task-unfinished");
    let refused = send(&node, "POST /increment", "{}");
    refused.problem(503, "queue-full");
    assert_eq!(refused.header("retry-after"), "1");
    eventually(
        || node.metrics(),
        |metrics| metrics.contains("pliantdb_tasks_queued 3"),
    );
    let page = ok(send(&node, "GET /v1/default/_tasks?limit=2", ""));
    let rest = ok(send(
        &node,
        &format!("GET /v1/default/_tasks?after={}", page["next"].as_str().unwrap()),
        "",
    ));
    assert_eq!(
        [&page, &rest].map(|page| page["tasks"].as_array().unwrap().len()),
        [2, 1]
    );
    let id = cancelled.rsplit('/').next().unwrap();
    assert_eq!(
        cli(&node, &["tasks", "cancel", id]).unwrap()[0]["state"],
        "cancelled"
    );

    node.kill();
    let node = processes.start("data", &[]);
    await_state(&node, &kept, "succeeded");
    await_state(&node, waited.header("location"), "succeeded");
    assert_eq!(counter(&node, "default"), 2);
    cli(&node, &["tasks", "retry", id]).unwrap();
    await_state(&node, &cancelled, "succeeded");
    assert!(
        cli(&node, &["tasks", "retry", id])
            .unwrap_err()
            .contains("has succeeded")
    );
    assert_eq!(counter(&node, "default"), 3);
}

#[test]
fn tasks_belong_to_their_caller_and_run_with_its_current_permissions() {
    let processes = Processes::new();
    let node = processes.start("data", &["--role", "storage"]);
    prepare(&node, "default", SCHEMA);
    let [ada, bob] = ["ada", "bob"].map(|name| user(&node, name, &["read,write,call on database default"]));
    let [of_ada, of_bob] = [&ada, &bob].map(|credentials| submit(&node, credentials, "/increment", "{}"));
    let anonymous = node.send("GET", "/public", &[("Prefer", "respond-async")], "");
    for request in [
        format!("GET {of_ada}"),
        format!("POST {of_ada}/cancel"),
        format!("GET {}", anonymous.header("location")),
    ] {
        send_as(&node, &bob, &request, "").problem(404, "unknown-task");
    }
    node.get(&of_ada).problem(401, "unauthorized");
    send_as(&node, &ada, "GET /v1/default/_tasks", "").problem(403, "denied");
    send_as(&node, &ada, &format!("POST {of_ada}/retry"), "").problem(403, "denied");
    for request in
        ["GET ", "PUT ", "PATCH "].map(|method| format!("{method}/v1/default/pliantdb.queue.unfinished/x"))
    {
        send(
            &node,
            &request,
            if request.starts_with("GET") { "" } else { "{}" },
        )
        .problem(403, "denied");
    }
    send_as(&node, &bob, "GET /v1/default/pliantdb.queue.unfinished", "").problem(403, "denied");
    for path in ["/v1/default", "/v1/default/_changes"] {
        assert!(
            !ok(send(&node, &format!("GET {path}"), ""))
                .to_string()
                .contains("pliantdb.queue"),
            "{path}"
        );
    }

    ok(send(
        &node,
        "PUT /v1/_roles/bob",
        r#"{"permissions": ["read on database default"]}"#,
    ));
    let _worker = processes.stateless("worker", &[&node]);
    assert!(
        await_state(&node, &of_bob, "failed")["error"]
            .as_str()
            .unwrap()
            .contains("bob lacks the permission")
    );
    await_state(&node, &of_ada, "succeeded");
    assert_eq!(
        ok(send_as(&node, &ada, &format!("GET {of_ada}"), ""))["result"]["items"][0]["id"],
        "a"
    );
    await_state(&node, anonymous.header("location"), "succeeded");
    assert_eq!(ok(node.get(anonymous.header("location")))["state"], "succeeded");
    assert_eq!(counter(&node, "default"), 1);

    ok(send(&node, "DELETE /v1/_users/ada", ""));
    send_as(
        &node,
        &user(&node, "ada", &["read on database other"]),
        &format!("GET {of_ada}"),
        "",
    )
    .problem(404, "unknown-task");
}

#[test]
fn new_callers_do_not_outrun_a_workers_copy_of_the_accounts() {
    let processes = Processes::new();
    let node = processes.start("data", &["--role", "storage"]);
    let _worker = processes.stateless("worker", &[&node]);
    prepare(&node, "default", SCHEMA);
    for number in 0..12 {
        let key = crate::accounts::api_key_with(
            &node,
            ADMIN,
            &format!("key{number}"),
            &["read on database default"],
        );
        ok(send_as(&node, &key, "GET /report", ""));
    }
}

#[test]
fn expired_results_are_deleted() {
    let processes = Processes::new();
    let node = processes.start("all", &[]);
    prepare(&node, "default", &format!("{SCHEMA}queue: {{keepResults: 1s}}"));
    let written = || node.metric("pliantdb_documents_written_total") as u64;
    let (before, task) = (written(), submit(&node, ADMIN, "/increment", "{}"));
    eventually(
        || send(&node, &format!("GET {task}"), "").status,
        |status| *status == 404,
    );
    assert_eq!(counter(&node, "default"), 1);
    // The counter, the task's insert, its move to the results, and its deletion there.
    eventually(written, |written| *written == before + 5);
}

#[test]
fn schema_errors_name_the_key() {
    let processes = Processes::new();
    let node = processes.start("all", &[]);
    for (definition, field) in [
        ("queue: {maxLength: 0}", "queue.maxLength"),
        ("queue: {maxAttempts: 101}", "queue.maxAttempts"),
        ("endpoints: {e: {function: f, cache: 1s}}", "endpoints.e.cache"),
        (
            "endpoints: {e: {function: f, timeout: 1h}}",
            "endpoints.e.timeout",
        ),
        (
            "endpoints: {e: {function: f, access: {rule: doc.owner == user.id}}}",
            "endpoints.e.access.rule",
        ),
        (
            "collections: {c: {}}\nendpoints: {e: {from: c, timeout: 1s}}",
            "endpoints.e.timeout",
        ),
    ] {
        let problem = send(
            &node,
            "POST /v1/default/_schema/apply",
            &format!("version: 1\n{definition}"),
        )
        .problem(422, "invalid-schema");
        assert_eq!(problem["errors"][0]["field"], field);
    }
}
