//! Import and export.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{failed, json as lines, ok, run_at, run_on};
use crate::node::{Node, command};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn json_lines_round_trip() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    let (from, to) = (folder.path().join("from.jsonl"), folder.path().join("to.jsonl"));
    let content = "{\"_id\":\"a\",\"n\":1.50,\"big\":12345678901234567890123}\n{\"_id\":\"b\"}\n{\"_id\":\"c\",\"_body\":[1]}\n";
    fs::write(&from, content).unwrap();
    let import = ["import", "users", "--from", text(&from)];
    let counts = |flags: &[&str]| {
        let summary = &ok(&run_at(&node, &[&import, flags].concat()))[0];
        assert_eq!(summary["bytes"], content.len());
        ["imported", "created", "replaced", "unchanged", "rejected"].map(|name| summary[name].clone())
    };
    assert_eq!(counts(&[]), [3, 3, 0, 0, 0]);
    let exported = ok(&run_at(&node, &["export", "users", "--to", text(&to)]));
    assert_eq!(exported, [json!({"exported": 3, "types": null})]);
    assert_eq!(fs::read_to_string(&to).unwrap(), content);
    // A repeated import leaves identical documents alone, unless it is told to replace them.
    assert_eq!(counts(&[]), [3, 0, 0, 3, 0]);
    assert_eq!(counts(&["--on-conflict", "overwrite"]), [3, 0, 3, 0, 0]);
    let skipped = ok(&run_at(
        &node,
        &[&import[..], &["--on-conflict", "skip"]].concat(),
    ));
    assert_eq!([&skipped[0]["imported"], &skipped[0]["skipped"]], [0, 3]);
    fs::write(&from, "{\"_id\":\"a\"}\n{\"_id\":\"d\"}\n{\"_id\":\"b\"}\n").unwrap();
    let output = run_at(&node, &[&import[..], &["--on-conflict", "reject"]].concat());
    let error = failed(&output, 2);
    assert!(
        error["message"].as_str().unwrap().contains("rejected 1 record"),
        "{error}"
    );
    assert_eq!(
        [
            &lines(&output.stdout)[0]["imported"],
            &lines(&output.stdout)[0]["rejected"]
        ],
        [2, 1]
    );
    let error = failed(&run_at(&node, &["export", "users", "--to", text(&to)]), 1);
    assert!(
        error["message"].as_str().unwrap().contains("cannot create"),
        "{error}"
    );
    // Generated ids derive from a line's content and position, so a repeated import adds nothing.
    fs::write(&from, "{\"x\":1}\n\n7\n{\"x\":1}\n").unwrap();
    for _ in 0..2 {
        ok(&run_at(
            &node,
            &["import", "other", "--from", text(&from), "--on-conflict", "skip"],
        ));
        assert_eq!(ok(&run_at(&node, &["shell", "-c", "count other"]))[0]["count"], 3);
    }
}

#[test]
fn csv_round_trip_and_rejects() {
    let folder = tempfile::tempdir().unwrap();
    let (data, from) = (folder.path().join("data"), folder.path().join("people.csv"));
    Node::start(&data).stop();
    let rejects = folder.path().join("rejects");
    let content = "id;name;age;ok;tags\n1;\"Ada; L\";36;true;\"[\"\"a\"\"]\"\n2;\"two\nlines\";;;\n3;x;old;;\n;y;1;;\n5;z;1\n6;\u{e9};-1.5e3;false;null\n";
    fs::write(&from, content).unwrap();
    let import = [
        "import",
        "people",
        "--from",
        text(&from),
        "--delimiter",
        ";",
        "--id-column",
        "id",
        "--types",
        "age:number,ok:bool,tags:json",
    ];
    let with_file = [&import[..], &["--rejects", text(&rejects), "--batch", "2"]].concat();
    let output = run_on(&data, &with_file);
    failed(&output, 2);
    let summary = &lines(&output.stdout)[0];
    assert_eq!([&summary["imported"], &summary["rejected"]], [3, 3]);
    let rejected = lines(&fs::read(&rejects).unwrap());
    let found: Vec<_> = rejected
        .iter()
        .map(|reject| reject["line"].as_u64().unwrap())
        .collect();
    assert_eq!(found, [5, 6, 7]);
    assert!(
        rejected[0]["reason"]
            .as_str()
            .unwrap()
            .contains("\"age\" is \"old\""),
        "{rejected:?}"
    );
    assert_eq!(rejected[2]["text"], "5;z;1");
    let error = failed(
        &run_on(&data, &[&import[..], &["--max-rejects", "1"]].concat()),
        1,
    );
    assert!(error["message"].as_str().unwrap().contains("line 6"), "{error}");

    let documents = ok(&run_on(&data, &["shell", "-c", "get people 1 2 6"]));
    assert_eq!(
        documents[0]["body"],
        json!({"name": "Ada; L", "age": 36, "ok": true, "tags": ["a"]})
    );
    assert_eq!(documents[1]["body"], json!({"name": "two\nlines"}));
    assert_eq!(
        documents[2]["body"],
        json!({"name": "\u{e9}", "age": -1500.0, "ok": false, "tags": null})
    );
    // Importing an export with the types it reports gives the same documents.
    let to = folder.path().join("to.csv");
    let exported = ok(&run_on(&data, &["export", "people", "--to", text(&to)]));
    assert_eq!(exported[0]["types"], "age:number,ok:bool,tags:json");
    let back = [
        "import",
        "again",
        "--from",
        text(&to),
        "--types",
        exported[0]["types"].as_str().unwrap(),
    ];
    ok(&run_on(&data, &back));
    let again = ok(&run_on(&data, &["shell", "-c", "list again"]));
    let bodies = |documents: &[Value]| documents.iter().map(|it| it["body"].clone()).collect::<Vec<_>>();
    assert_eq!(bodies(&again), bodies(&documents));
}

#[test]
fn killed_import_resumes_without_loss_or_duplicates() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    let (from, resume, rejects) = (
        folder.path().join("from.jsonl"),
        folder.path().join("resume"),
        folder.path().join("rejects"),
    );
    let count = 3000;
    let line = |n: usize| match n % 100 {
        99 => format!("{{broken {n}\n"),
        _ => format!("{{\"n\":{n}}}\n"),
    };
    let content: String = (0..count).map(line).collect();
    fs::write(&from, &content).unwrap();
    let arguments = [
        "import",
        "numbers",
        "--from",
        text(&from),
        "--batch",
        "5",
        "--resume",
        text(&resume),
        "--rejects",
        text(&rejects),
    ];
    let mut kills = 0;
    let start = Instant::now();
    for progress in [200, 10_000, 20_000] {
        let mut child = command()
            .args(["--output", "json"])
            .args(arguments)
            .args(["--fingerprint", &node.fingerprint, "--server"])
            .arg(format!("pliant://{}", node.quic))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let offset = || {
            let state: Value =
                serde_json::from_slice(&fs::read(&resume).unwrap_or_default()).unwrap_or_default();
            state["offset"].as_u64().unwrap_or(0)
        };
        while offset() < progress && child.try_wait().unwrap().is_none() {
            assert!(start.elapsed() < Duration::from_secs(60));
            std::thread::sleep(Duration::from_millis(1));
        }
        kills += usize::from(child.try_wait().unwrap().is_none());
        child.kill().unwrap();
        child.wait().unwrap();
    }
    assert!(kills > 0, "the import finished before it could be killed");
    let output = run_at(&node, &arguments);
    failed(&output, 2);
    let summary = &lines(&output.stdout)[0];
    assert_eq!(
        [&summary["imported"], &summary["rejected"], &summary["bytes"]],
        [2970, 30, content.len()]
    );
    let rejected = lines(&fs::read(&rejects).unwrap());
    let found: Vec<_> = rejected
        .iter()
        .map(|reject| reject["line"].as_u64().unwrap())
        .collect();
    assert_eq!(found, (1..=30).map(|n| n * 100).collect::<Vec<_>>());
    let listed = ok(&run_at(&node, &["shell", "-c", "list numbers --limit 5000"]));
    let mut numbers: Vec<_> = listed
        .iter()
        .map(|it| it["body"]["n"].as_u64().unwrap())
        .collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..3000).filter(|n| n % 100 != 99).collect::<Vec<_>>());

    // Appended lines are imported. A changed file is rejected.
    fs::write(&from, format!("{content}{{\"n\":3000}}\n")).unwrap();
    failed(&run_at(&node, &arguments), 2);
    assert_eq!(
        ok(&run_at(&node, &["shell", "-c", "count numbers"]))[0]["count"],
        2971
    );
    fs::write(&from, content.replace("{\"n\":0}", "{\"n\":9}")).unwrap();
    let error = failed(&run_at(&node, &arguments), 3);
    assert!(
        error["message"]
            .as_str()
            .unwrap()
            .contains("has changed since it was imported"),
        "{error}"
    );
    let other = [
        "import",
        "elsewhere",
        "--from",
        text(&from),
        "--resume",
        text(&resume),
    ];
    let error = failed(&run_at(&node, &other), 3);
    assert!(
        error["message"].as_str().unwrap().contains("a different import"),
        "{error}"
    );
}
