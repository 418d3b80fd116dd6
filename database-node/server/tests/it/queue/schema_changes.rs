//! Accepted tasks survive schema changes.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

fn change(node: &Node, database: &str, command: &str, body: &str) -> HttpResponse {
    send(node, &format!("POST /v1/{database}/_schema/{command}"), body)
}

fn open_migration(node: &Node, database: &str, version: u32) {
    let source = SCHEMA.replace("version: 1", &format!("version: {version}\nmigration: {{}}"));
    ok(change(node, database, "apply", &source));
    eventually(
        || ok(send(node, &format!("GET /v1/{database}/_schema/status"), "")),
        |status| status["state"] == "Migrating",
    );
}

#[test]
fn confirm_rollback_and_apply_wait_for_the_tasks_that_they_would_break() {
    let processes = Processes::new();
    let node = processes.start("data", &["--role", "storage"]);
    let renamed = SCHEMA.replace("increment:", "raise:");
    // Each command has a database of its name.
    let cases = [
        ("confirm", 1, ""),
        ("rollback", 2, ""),
        ("apply", 1, renamed.as_str()),
    ];
    let block = |(command, version, body): (&str, u32, &str)| {
        ok(send(&node, &format!("PUT /v1/{command}"), ""));
        prepare(&node, command, SCHEMA);
        if command != "apply" {
            open_migration(&node, command, 2);
        }
        let path = format!("/api/{command}/increment?schemaVersion={version}");
        let task = submit(&node, ADMIN, &path, "{}");
        let refused = change(&node, command, command, body).problem(503, "unavailable");
        assert!(
            refused.to_string().contains(task.rsplit('/').next().unwrap()),
            "{refused}"
        );
        task
    };
    let tasks = std::thread::scope(|scope| {
        cases
            .map(|case| scope.spawn(move || block(case)))
            .map(|thread| thread.join().unwrap())
    });
    ok(change(
        &node,
        "apply",
        "apply",
        &SCHEMA.replace("report:", "summary:"),
    ));

    let _worker = processes.stateless("worker", &[&node]);
    for ((command, _, body), task) in cases.into_iter().zip(tasks) {
        await_state(&node, &task, "succeeded");
        ok(change(&node, command, command, body));
        assert_eq!(counter(&node, command), 1);
    }
}

#[test]
fn call_that_races_with_a_confirmation_is_refused_or_succeeds() {
    let processes = Processes::new();
    let node = processes.start("all", &[]);
    prepare(&node, "default", SCHEMA);
    confirm_under_load(&node, "default");
}

/// Confirms version 2 while clients of version 1 submit tasks.
pub(crate) fn confirm_under_load(node: &Node, database: &str) {
    open_migration(node, database, 2);
    let (before, accepted) = (counter(node, database).as_u64().unwrap(), AtomicUsize::new(0));
    let path = format!("/api/{database}/increment?schemaVersion=1");
    let call_until_refused = || {
        for _ in 0..2000 {
            let response = node.send(
                "POST",
                &path,
                &[("Authorization", ADMIN), ("Prefer", "respond-async")],
                "{}",
            );
            if response.status == 410 {
                return;
            } else if response.status == 202 {
                let task = eventually(
                    || {
                        ok(send(
                            node,
                            &format!("GET {}?wait=10s", response.header("location")),
                            "",
                        ))
                    },
                    |task| task["state"] != "queued" && task["state"] != "running",
                );
                assert_eq!(task["state"], "succeeded", "{task}");
            } else {
                ok(response);
            }
            accepted.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(call_until_refused);
        }
        eventually(|| accepted.load(Ordering::Relaxed), |count| *count >= 4);
        eventually(
            || change(node, database, "confirm", "").status,
            |status| *status == 200,
        );
    });
    assert_eq!(counter(node, database), before + accepted.into_inner() as u64);
}
