//! Every node serves every request, as if the cluster were a single node.

use std::time::Duration;

use e2e::{Database, Namespace, Subscription, TESTBED_LOCK, run, wait_for};
use pliantdb_client::{Connection, Consistency};
use serde_json::{Value, json};

use crate::protocols::connect_websocket;

const PODS: [&str; 3] = ["db-0", "db-1", "db-2"];

#[test]
fn every_node_serves_sessions_reads_and_messages() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("anywhere");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let (nodes, token) = (PODS.map(|pod| database.pod_ip(pod)), database.token());
    let [one, other, third] = &nodes;
    let request = |node: &str, token: &str, arguments: &[&str], path: &str| {
        run(&mut Database::curl_command(node, token, arguments, path))
    };

    // Users, sessions and logouts apply on every node.
    let login = json!({"user": "ada", "password": "correct horse battery"});
    let user = json!({"password": login["password"], "roles": ["administrator"]}).to_string();
    request(one, &token, &["-X", "PUT", "--json", &user], "_users/ada").ok();
    let session = request(other, "", &["--json", &login.to_string()], "_login").ok();
    let session: Value = serde_json::from_str(&session).expect("JSON");
    let session = session["token"].as_str().expect("a token");
    for node in &nodes {
        assert!(request(node, session, &[], "_whoami").ok().contains("ada"));
    }
    request(third, session, &["-X", "POST"], "_logout").ok();
    for node in &nodes {
        assert!(!request(node, session, &[], "_whoami").success);
    }

    // Every node returns a write made through another node, also with `At-Least`.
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
    let position = request(one, &token, &put, "default/things/one").ok();
    for node in &nodes {
        let after = format!("At-Least: {position}");
        for extra in [&[][..], &["--header", &after]] {
            assert_eq!(request(node, &token, extra, "default/things/one").ok(), "1");
        }
    }

    // A lagging replica does not block requests.
    database.with_thread_suspended("db-2", "node-applier", || {
        request(one, &token, &["-X", "PUT", "--json", "2"], "default/things/one").ok();
        assert_eq!(request(third, &token, &[], "default/things/one").ok(), "2");
        // It also never returns data older than the position that the client passes.
        let writer = connect_websocket(&database, "db-1");
        writer.key_value("n").set("n", &3).expect("the write succeeds");
        let position = writer.position().expect("a position");
        let reader = connect_websocket(&database, "db-2").with_consistency(Consistency::AtLeast(position));
        assert_eq!(reader.key_value("n").get::<u32>("n"), Ok(Some(3)));
        let after = ["--header", &format!("At-Least: {position}")];
        assert_eq!(request(third, &token, &after, "default/_kv/n/n").ok(), "3");
    });

    // Each message reaches each subscriber.
    let subscriptions = nodes
        .each_ref()
        .map(|node| Subscription::open(node, &token, "default/_subscribe?topic=news"));
    wait_for(
        "three subscribers",
        Duration::from_secs(30),
        || request(other, &token, &["--json", r#""hello""#], "default/_topics/news").stdout,
        |response| response.contains('3'),
    );
    for mut subscription in subscriptions {
        subscription.await_line("hello");
    }
}

#[test]
fn no_request_succeeds_without_a_majority() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("majority");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": "Quorum"}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let request = |arguments: &[&str]| database.curl_at("db-0", arguments, "default/things/one");
    let put = ["-X", "PUT", "--json", "1"];
    request(&put).ok();
    let others = ["db-1", "db-2"];
    for pod in others {
        database.signal(pod, "STOP");
    }
    // Time out before the liveness probe restarts the stopped nodes.
    let short_timeout = ["--max-time", "5"];
    let (written, read) = (
        request(&[&short_timeout[..], &put].concat()),
        request(&short_timeout),
    );
    for pod in others {
        database.signal(pod, "CONT");
    }
    assert!(!written.success && !read.success, "{written:?} {read:?}");
    database.await_ready();
    request(&put).ok();
}
