//! Tests the harness itself: every applicable check must detect a lost acknowledged write.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]

use std::path::{Path, PathBuf};
use std::process::Command;

use chaos::clients::followers;
use chaos::history::{
    ENTRIES, Entry, FAILURES, FEEDS, FeedRead, INCARNATIONS, IncarnationEvent, Kind, MESSAGES, OPERATIONS,
    Operation, Outcome, PERIODS, Period, Protocol, Transition,
};
use chaos::report::{Run, check_run};
use serde::Serialize;

fn go(arguments: &[&str]) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("go");
    let output = Command::new("go")
        .args(arguments)
        .current_dir(folder)
        .output()
        .unwrap();
    let text =
        String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "go {arguments:?}: {text}");
}

fn checker(folder: &Path) -> PathBuf {
    let checker = folder.join("checker");
    go(&[
        "build",
        "-buildvcs=false",
        "-o",
        checker.to_str().unwrap(),
        "./checker",
    ]);
    checker
}

fn write<T: Serialize>(folder: &Path, name: &str, values: &[T]) {
    let lines = values
        .iter()
        .map(|value| serde_json::to_string(value).unwrap() + "\n");
    std::fs::write(folder.join(name), lines.collect::<String>()).unwrap();
}

fn operation(second: u64, kind: Kind, key: &str) -> Operation {
    Operation {
        client: 1,
        protocol: Protocol::Quic,
        node: "n1".to_owned(),
        key: key.to_owned(),
        call: second * 1_000_000_000,
        end: Some(second * 1_000_000_000 + 1000),
        kind,
        value: 0,
        when: String::new(),
        result: Outcome::Ok,
        revision: String::new(),
        found: None,
        ids: Vec::new(),
        reason: String::new(),
    }
}

/// Writes the history of a run with three acknowledged writes. With `lost`, the final reads do not see them.
fn write_history(folder: &Path, lost: bool) {
    let put = Operation {
        value: 1,
        revision: "01".to_owned(),
        ..operation(1, Kind::Put, "documents/a")
    };
    let add = Operation {
        value: 1,
        found: Some(1),
        ..operation(2, Kind::Add, "numbers/a")
    };
    let append = Operation {
        value: 3,
        revision: "03".to_owned(),
        ids: vec!["3-0".to_owned()],
        ..operation(3, Kind::Append, "ledger/1")
    };
    let get = if lost {
        operation(4, Kind::Get, "documents/a")
    } else {
        Operation {
            found: Some(1),
            revision: "01".to_owned(),
            ..operation(4, Kind::Get, "documents/a")
        }
    };
    let read = Operation {
        found: (!lost).then_some(1),
        ..operation(5, Kind::Read, "numbers/a")
    };
    write(folder, OPERATIONS, &[put, add, append, get, read]);
    let entry = Entry {
        node: "n1".to_owned(),
        id: "3-0".to_owned(),
        revision: "03".to_owned(),
        value: 3,
    };
    write(
        folder,
        ENTRIES,
        if lost { &[] } else { std::slice::from_ref(&entry) },
    );
    let feed_read = |follower: &String, revision: &str, collection: &str, id: &str| FeedRead {
        follower: follower.clone(),
        node: "n1".to_owned(),
        revision: revision.to_owned(),
        changes: vec![(collection.to_owned(), id.to_owned())],
    };
    let mut reads = Vec::new();
    for follower in followers::names(&chaos::history::PROTOCOLS) {
        reads.push(feed_read(&follower, "01", "documents", "a"));
        if !lost {
            reads.push(feed_read(&follower, "03", "ledger", "3-0"));
        }
    }
    write(folder, FEEDS, &reads);
    write(folder, PERIODS, &[startup_period()]);
    write::<u8>(folder, MESSAGES, &[]);
    write::<u8>(folder, FAILURES, &[]);
    let run = Run {
        seed: 1,
        nodes: vec!["n1".to_owned()],
        mode: "one-leader".to_owned(),
        load: (0, 6_000_000_000),
        faults: 0,
        is_complete: true,
        recovery_ms: 1000,
        delivery_ms: 1000,
        majority_gap_ms: None,
        always: true,
        fails_over: false,
        has_shop: false,
        followers: chaos::clients::followers::names(&chaos::history::PROTOCOLS),
    };
    run.save(folder).unwrap();
}

#[test]
fn lost_write_fails_the_run() {
    let folder = tempfile::tempdir().unwrap();
    let checker = checker(folder.path());
    write_history(folder.path(), false);
    let (_, failures) = check_run(folder.path(), &checker).unwrap();
    assert_eq!(failures, Vec::<String>::new());

    write_history(folder.path(), true);
    let (_, failures) = check_run(folder.path(), &checker).unwrap();
    let found = |what: &str| failures.iter().filter(|failure| failure.contains(what)).count();
    assert_eq!(found("ledger: on n1: 0 of 3-0 exist"), 1, "{failures:#?}");
    assert_eq!(
        found("did not receive ledger/3-0 at 03: a gap"),
        3,
        "{failures:#?}"
    );
    assert_eq!(found("order: documents/a: illegal"), 1, "{failures:#?}");
    assert_eq!(found("order: numbers/a: illegal"), 1, "{failures:#?}");
    assert_eq!(failures.len(), 6, "{failures:#?}");
}

fn startup_period() -> Period {
    Period {
        description: "startup".to_owned(),
        faults: 0,
        begin: 0,
        end: 0,
        served: Some(0),
        delivered: Some(0),
        spares_a_majority: false,
    }
}

/// Adds a forced failover at `second`, caused by a round of faults that began one second earlier.
fn add_failover(folder: &Path, second: u64) {
    let round = Period {
        description: "stop n1".to_owned(),
        faults: 1,
        begin: (second - 1) * 1_000_000_000,
        end: (second + 1) * 1_000_000_000,
        served: Some((second + 1) * 1_000_000_000),
        delivered: Some((second + 1) * 1_000_000_000),
        ..startup_period()
    };
    write(folder, PERIODS, &[startup_period(), round]);
    let event = |at, transition| IncarnationEvent {
        at,
        node: "n2".to_owned(),
        transition,
        incarnation: "i2 by n2".to_owned(),
    };
    let at = second * 1_000_000_000;
    write(
        folder,
        INCARNATIONS,
        &[
            event(at, Transition::Forced),
            event(at + 500_000_000, Transition::Confirmed),
        ],
    );
    let run = Run {
        fails_over: true,
        has_shop: false,
        followers: chaos::clients::followers::names(&chaos::history::PROTOCOLS),
        ..Run::load(folder).unwrap()
    };
    run.save(folder).unwrap();
}

#[test]
fn only_writes_in_the_failover_window_may_be_lost() {
    let folder = tempfile::tempdir().unwrap();
    let checker = checker(folder.path());
    write_history(folder.path(), true);
    // All writes fall into the last seconds of the old incarnation.
    add_failover(folder.path(), 4);
    let (summary, failures) = check_run(folder.path(), &checker).unwrap();
    assert_eq!(failures, Vec::<String>::new());
    let summary = serde_json::to_string(&summary).unwrap();
    assert!(summary.contains(r#""failovers":1,"lost":1"#), "{summary}");

    // All writes happened long before the failover.
    add_failover(folder.path(), 20);
    let (_, failures) = check_run(folder.path(), &checker).unwrap();
    for what in [
        "ledger: on n1: 0 of 3-0",
        "a gap",
        "order: documents/a: illegal",
        "order: numbers/a: illegal",
    ] {
        assert!(
            failures.iter().any(|failure| failure.contains(what)),
            "{failures:#?}"
        );
    }
}

#[test]
fn unreadable_history_fails_the_run() {
    let folder = tempfile::tempdir().unwrap();
    let checker = checker(folder.path());
    write_history(folder.path(), false);
    std::fs::write(folder.path().join(OPERATIONS), "{\"client\":").unwrap();
    let error = check_run(folder.path(), &checker).unwrap_err().to_string();
    assert!(error.contains("history.jsonl, line 1"), "{error}");
}

#[test]
fn go_programs_pass_their_tests() {
    go(&["vet", "./..."]);
    go(&["test", "./..."]);
}
