//! Whatever is asked of any node is answered as if there were one.

use std::time::Duration;

use e2e::{CALM, Database, Listener, Namespace, run, wait_for};
use pliantdb_client::{Connection, Consistency};
use serde_json::{Value, json};

use crate::doors::by_websocket;

const PODS: [&str; 3] = ["db-0", "db-1", "db-2"];

#[test]
fn any_node_answers_alike_and_messages_reach_who_listens_at_another() {
    let _calm = CALM.read();
    let namespace = Namespace::new("anywhere");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let (nodes, token) = (PODS.map(|pod| database.node(pod)), database.token());
    let [one, other, third] = &nodes;
    let ask = |node: &str, token: &str, arguments: &[&str], path: &str| {
        run(&mut Database::ask(node, token, arguments, path))
    };

    // Whoever is known to one node is known to all, and so is the end of a session.
    let login = json!({"user": "ada", "password": "correct horse battery"});
    let user = json!({"password": login["password"], "roles": ["administrator"]}).to_string();
    ask(one, &token, &["-X", "PUT", "--json", &user], "_users/ada").ok();
    let session = ask(other, "", &["--json", &login.to_string()], "_login").ok();
    let session: Value = serde_json::from_str(&session).expect("JSON");
    let session = session["token"].as_str().expect("a token");
    for node in &nodes {
        assert!(ask(node, session, &[], "_whoami").ok().contains("ada"));
    }
    ask(third, session, &["-X", "POST"], "_logout").ok();
    for node in &nodes {
        assert!(!ask(node, session, &[], "_whoami").success);
    }

    // What was written by one node is read at any other, from its own replica too.
    let put = [
        "-X",
        "PUT",
        "--json",
        "1",
        "--write-out",
        "%header{position}",
        "--output",
        "/dev/null",
    ];
    let position = ask(one, &token, &put, "default/things/one").ok();
    for node in &nodes {
        let after = format!("At-Least: {position}");
        for more in [&[][..], &["--header", &after]] {
            assert_eq!(ask(node, &token, more, "default/things/one").ok(), "1");
        }
    }

    // A replica that is behind keeps nobody waiting.
    database.without_thread("db-2", "node-applier", || {
        ask(one, &token, &["-X", "PUT", "--json", "2"], "default/things/one").ok();
        assert_eq!(ask(third, &token, &[], "default/things/one").ok(), "2");
        // Nor does it answer with less than was written, to whoever says how far that was.
        let writer = by_websocket(&database, "db-1");
        writer.key_value("n").set("n", &3).expect("written");
        let position = writer.position().expect("a position");
        let reader = by_websocket(&database, "db-2").with_consistency(Consistency::AtLeast(position));
        assert_eq!(reader.key_value("n").get::<u32>("n"), Ok(Some(3)));
        let after = ["--header", &format!("At-Least: {position}")];
        assert_eq!(ask(third, &token, &after, "default/_kv/n/n").ok(), "3");
    });

    // Each message reaches each subscriber.
    let listeners = nodes
        .each_ref()
        .map(|node| Listener::at(node, &token, "default/_subscribe?topic=news"));
    wait_for(
        "three subscribers",
        Duration::from_secs(30),
        || ask(other, &token, &["--json", r#""hello""#], "default/_topics/news").stdout,
        |answer| answer.contains('3'),
    );
    for mut listener in listeners {
        listener.await_line("hello");
    }
}

#[test]
fn without_a_majority_nothing_is_acknowledged() {
    let _calm = CALM.read();
    let namespace = Namespace::new("majority");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": "Quorum"}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let ask = |arguments: &[&str]| database.curl_at("db-0", arguments, "default/things/one");
    let put = ["-X", "PUT", "--json", "1"];
    ask(&put).ok();
    let others = ["db-1", "db-2"];
    for pod in others {
        database.signal(pod, "STOP");
    }
    // Sooner than a stopped node is taken for one that hangs, and started anew.
    let soon = ["--max-time", "5"];
    let (written, read) = (ask(&[&soon[..], &put].concat()), ask(&soon));
    for pod in others {
        database.signal(pod, "CONT");
    }
    assert!(!written.success && !read.success, "{written:?} {read:?}");
    database.await_ready();
    ask(&put).ok();
}
