//! The shell, without a terminal.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use pliantdb_server::config::Settings;
use pliantdb_server::{Collection, DocumentId, Emit, Map, Reduce, Server, StorageConnection, View};
use pliantdb_testkit::{InProcessServer, local_inputs};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{failed, json as lines, ok, run_at, run_on};
use crate::node::{Node, command, run, succeed};

/// Runs shell commands against a node.
fn shell(node: &Node, commands: &[&str]) -> std::process::Output {
    let commands = commands.iter().flat_map(|command| ["-c", command]);
    run_at(
        node,
        &std::iter::once("shell").chain(commands).collect::<Vec<_>>(),
    )
}

#[test]
fn lists_collections_on_a_server_and_in_a_directory() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start(data.path());
    assert!(ok(&shell(&node, &["collections"])).is_empty());
    ok(&shell(&node, &["put users 1 {}", "put orders 1 {}"]));
    let expected = [json!({"collection": "orders"}), json!({"collection": "users"})];
    assert_eq!(ok(&shell(&node, &["collections"])), expected);
    node.stop();
    assert_eq!(
        ok(&run_on(data.path(), &["shell", "-c", "collections"])),
        expected
    );
}

#[test]
fn finds_documents_on_a_server_and_in_a_directory() {
    fn check(run_line: impl Fn(&str) -> std::process::Output) {
        let found = ok(&run_line("find notes doc.n > 1 --sort -n --explain"));
        assert_eq!([&found[0]["id"], &found[1]["id"]], ["c", "b"]);
        assert_eq!(found[0]["body"]["n"], 9_007_199_254_740_993_u64);
        assert_eq!(found[2]["plan"]["access"], "scan");
        for (line, expected) in [
            ("find notes doc.n < 0 --max-documents 2", "raise --max-documents"),
            ("find notes doc.n = 1", "find.where"),
        ] {
            let error = failed(&run_line(line), 1);
            assert!(error["message"].as_str().unwrap().contains(expected), "{error}");
        }
    }
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start(data.path());
    ok(&shell(
        &node,
        &[
            r#"put notes a {"n": 1}"#,
            r#"put notes b {"n": 2}"#,
            r#"put notes c {"n": 9007199254740993}"#,
        ],
    ));
    check(|line| shell(&node, &[line]));
    node.stop();
    check(|line| run_on(data.path(), &["shell", "-c", line]));
}

#[test]
fn calls_endpoints_with_a_method_and_a_single_result() {
    const SCHEMA: &str = "
version: 1
collections:
  notes: {fields: {n: {type: integer}}}
endpoints:
  save:
    method: PUT
    path: /notes/{id}
    parameters: {id: {type: string, required: true}, n: {type: integer, required: true}}
    write: [{upsert: notes, id: params.id, set: {n: params.n}}]
    returning: {}
    single: true
  read:
    method: GET
    path: /notes/{id}
    parameters: {id: {type: string, required: true}}
    from: notes
    where: doc.id == params.id
    single: true
";
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    crate::declared::ok(crate::declared::apply(&node, "default", SCHEMA));
    let missing = failed(&shell(&node, &["call read id=a"]), 1);
    assert!(missing.to_string().contains("no such document"), "{missing}");
    for line in ["call save id=a n=7", "call read id=a"] {
        assert_eq!(ok(&shell(&node, &[line]))[0]["value"], json!({"id": "a", "n": 7}));
    }
}

#[test]
fn runs_every_basic_command_against_a_server() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    let found = ok(&shell(
        &node,
        &[
            "create shop",
            "use shop",
            "databases",
            "put users 42 {\"name\": \"Ada\", \"n\": 12345678901234567890}",
            "get users 42",
            "count users",
        ],
    ));
    assert_eq!(found[0], json!({"done": "created", "database": "shop"}));
    assert_eq!(
        [&found[1]["database"], &found[2]["database"]],
        ["default", "shop"]
    );
    assert_eq!([&found[3]["done"], &found[3]["id"]], ["created", "42"]);
    assert_eq!(found[4]["body"]["name"], "Ada");
    assert_eq!(found[4]["body"]["n"], 12_345_678_901_234_567_890_u64);
    assert_eq!(found[5], json!({"count": 1}));

    let revision = found[4]["revision"].as_str().unwrap();
    let shop = |commands: &[&str]| shell(&node, &[&["use shop"], commands].concat());
    let update = format!("update users 42 {revision} {{\"name\": \"Ada L\"}}");
    assert_eq!(ok(&shop(&[&update]))[0]["done"], "updated");
    let error = failed(&shop(&[&update]), 1);
    assert!(
        error["message"].as_str().unwrap().contains("not at revision"),
        "{error}"
    );
    assert!(
        error["message"].as_str().unwrap().contains("command 2"),
        "{error}"
    );

    let found = ok(&shop(&[
        "insert users {\"name\": \"Alan\"}",
        "insert --id b users {\"name\": \"Kurt\"}",
        "list users --limit 2 --descending",
        "delete users 42",
        "kv set sessions ada {\"cart\": 1} ",
        "kv incr counters visits",
        "kv incr counters visits 2",
        "kv get counters visits",
        "kv list sessions",
        "kv delete sessions ada",
        "publish orders.created {\"id\": 7}",
        "changes --limit 3",
    ]));
    assert_eq!(found[1]["id"], "b");
    assert_eq!(found[2]["id"], "b");
    assert_eq!(found[4], json!({"done": "deleted"}));
    assert_eq!(found[5], json!({"done": "created", "value": {"cart": 1}}));
    assert_eq!(found[7], json!({"done": "updated", "value": 3}));
    assert_eq!(found[8], json!({"value": 3}));
    assert_eq!(found[9], json!({"key": "ada", "value": {"cart": 1}}));
    assert_eq!(found[10]["done"], "deleted");
    assert_eq!(found[11], json!({"count": 0}));
    assert_eq!([&found[12]["change"], &found[12]["id"]], ["inserted", "42"]);
    assert_eq!(found[13]["change"], "updated");

    for (line, reason) in [
        ("get users nobody", "document not found: \"nobody\""),
        ("view users by-name", "no view by-name"),
        ("call greet {}", "no API greet"),
        ("kv get counters nothing", "key not found"),
        ("use elsewhere", "no database \"elsewhere\""),
    ] {
        let error = failed(&shop(&[line]), 1);
        assert!(error["message"].as_str().unwrap().contains(reason), "{error}");
    }
    let error = failed(&shop(&["drop shop"]), 3);
    assert!(error["message"].as_str().unwrap().contains("--yes"), "{error}");
    assert_eq!(ok(&shop(&["drop shop --yes"]))[0]["done"], "deleted");
}

#[test]
fn script_stops_at_first_error_without_keep_going() {
    let data = tempfile::tempdir().unwrap();
    Node::start(data.path()).stop();
    let script = "# people\nput users 1 {\"a\": 1}\n\nget users 2\nput users 3 {}\nquit\nput users 4 {}\n";
    let run = |arguments: &[&str]| {
        let mut child = command()
            .args(["shell", "--output", "json", "--data"])
            .arg(data.path())
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    };
    let stopped = run(&[]);
    assert!(
        failed(&stopped, 1)["message"]
            .as_str()
            .unwrap()
            .contains("line 4")
    );
    assert_eq!(lines(&stopped.stdout).len(), 1);
    let continued = run(&["--keep-going"]);
    failed(&continued, 1);
    let written: Vec<Value> = lines(&continued.stdout)
        .into_iter()
        .map(|line| line["id"].clone())
        .collect();
    assert_eq!(written, ["1", "3"]);
    assert_eq!(
        ok(&run_on(data.path(), &["shell", "-c", "count users"]))[0]["count"],
        2
    );
}

#[test]
fn text_output_and_help() {
    let data = tempfile::tempdir().unwrap();
    Node::start(data.path()).stop();
    let run = |line: &str| succeed(command().args(["shell", "-c", line, "--data"]).arg(data.path()));
    assert!(run("put users 1 {\"a\":\n 1}").starts_with("created 1 at revision "));
    let listed = run("list users");
    let cells: Vec<_> = listed.trim_end().split('\t').collect();
    assert_eq!([cells[0], cells[2]], ["1", "{\"a\":  1}"]);
    let help = run("help");
    for command in ["use", "view", "kv", "subscribe", "changes", "quit"] {
        assert!(
            help.lines().any(|line| line.starts_with(command)),
            "{command}: {help}"
        );
    }
    assert!(run("help list").contains("--prefix TEXT"));
}

#[test]
fn follows_messages_and_changes() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    let follow = |line: &str| {
        command()
            .args([
                "shell",
                "--output",
                "json",
                "-c",
                line,
                "--fingerprint",
                &node.fingerprint,
                "--server",
            ])
            .arg(format!("pliant://{}", node.quic))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut subscriber = follow("subscribe orders.* --count 2");
    let mut notes = BufReader::new(subscriber.stderr.take().unwrap()).lines();
    assert!(notes.next().unwrap().unwrap().contains("subscribed"));
    ok(&shell(
        &node,
        &[
            "publish orders.a 1",
            "publish other.b 2",
            "publish orders.c {\"x\": 3}",
        ],
    ));
    let output = subscriber.wait_with_output().unwrap();
    assert_eq!(
        lines(&output.stdout),
        [
            json!({"topic": "orders.a", "value": 1}),
            json!({"topic": "orders.c", "value": {"x": 3}})
        ]
    );

    let mut follower = follow("changes --follow");
    let mut changes = BufReader::new(follower.stdout.take().unwrap()).lines();
    ok(&shell(&node, &["put users 1 {}"]));
    let first: Value = serde_json::from_str(&changes.next().unwrap().unwrap()).unwrap();
    ok(&shell(&node, &["delete users 1"]));
    let second: Value = serde_json::from_str(&changes.next().unwrap().unwrap()).unwrap();
    follower.kill().unwrap();
    follower.wait().unwrap();
    assert_eq!([&first["change"], &second["change"]], ["inserted", "deleted"]);
}

#[derive(Debug, Serialize, Deserialize, Collection)]
#[collection(name = "users", views = [ByCountry])]
struct User {
    country: String,
    age: i64,
}

#[derive(View)]
#[view(collection = User, name = "by-country", key = (String, i64), value = u64, reduce)]
struct ByCountry;

impl Map for ByCountry {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        emit.entry((user.country.clone(), user.age), 1);
    }
}

impl Reduce for ByCountry {
    fn reduce(counts: &[u64]) -> u64 {
        counts.iter().sum()
    }
}

/// Uses an in-process server, because views need a schema.
#[test]
fn queries_views_with_json_keys() {
    let data = tempfile::tempdir().unwrap();
    let settings = Settings::load(local_inputs(data.path()), None).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = runtime
        .block_on(Server::builder(settings).schema::<User>().start())
        .unwrap();
    let storage = server.databases();
    runtime.block_on(storage.database::<User>("default")).unwrap();
    drop(storage);
    let running = InProcessServer::spawn(server, runtime.handle());
    let view = |line: &str| {
        let server = format!("pliant://{}", running.addresses.quic);
        let arguments = [
            "shell",
            "--output",
            "json",
            "--fingerprint",
            &running.fingerprint,
            "--server",
            &server,
            "-c",
            line,
        ];
        ok(&run(&arguments))
    };
    for (country, age) in [("UK", 36), ("UK", 41), ("FR", 7)] {
        view(&format!(
            "insert users {}",
            json!({"country": country, "age": age})
        ));
    }
    let keys = |line: &str| {
        view(line)
            .iter()
            .map(|row| row["key"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        keys("view users by-country"),
        [json!(["FR", 7]), json!(["UK", 36]), json!(["UK", 41])]
    );
    assert_eq!(
        keys("view users by-country [\"UK\", 41] [\"FR\", 7]"),
        [json!(["FR", 7]), json!(["UK", 41])]
    );
    assert_eq!(
        keys("view users by-country --prefix [\"UK\"] --descending --limit 1"),
        [json!(["UK", 41])]
    );
    assert_eq!(
        keys("view users by-country --from [\"G\", 0] --to [\"UK\", 41]"),
        [json!(["UK", 36])]
    );
    let with_documents = view("view users by-country [\"FR\", 7] --documents");
    assert_eq!(with_documents[0]["document"]["body"]["age"], 7);
    assert_eq!(view("reduce users by-country"), [json!({"value": 3})]);
    assert_eq!(
        view("reduce users by-country --prefix [\"UK\"]"),
        [json!({"value": 2})]
    );
    let groups = view("reduce users by-country --group [\"UK\", 36]");
    assert_eq!(groups, [json!({"key": ["UK", 36], "value": 1})]);
    runtime.block_on(running.stop()).unwrap();
}
