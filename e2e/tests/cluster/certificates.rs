//! Certificates are replaced while clients go on.

use std::process::{Command, Stdio};
use std::time::Duration;

use e2e::{CALM, Database, Load, Namespace, run, wait_for};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

const NODES: [&str; 3] = ["db-0", "db-1", "db-2"];
/// What clients are shown, and what nodes show each other and the operator.
const SECRETS: [&str; 2] = ["db-tls", "db-nodes-tls"];

/// What a Secret has under a key; nothing, while there is no such Secret.
pub fn value(namespace: &Namespace, secret: &str, key: &str) -> String {
    let template = format!(r#"go-template={{{{index .data "{key}" | base64decode}}}}"#);
    namespace
        .kubectl(&["get", "secret", secret, "-o", &template])
        .stdout
}

#[test]
fn new_certificates_are_taken_up_without_a_restart_and_no_request_fails() {
    let _calm = CALM.read();
    let namespace = Namespace::new("certificates");
    let tls = json!({"nodes": 3, "tls": {"issuer": "SelfManaged"}});
    namespace.apply(&Database::manifest("db", &tls)).ok();
    namespace.await_condition("db", "Ready", "True", "NodesReady");
    namespace.await_condition("db", "Progressing", "False", "UpToDate");

    let value = |secret: &str, key: &str| value(&namespace, secret, key);
    let folder = tempfile::tempdir().expect("a folder");
    let authority = folder.path().join("ca.crt");
    std::fs::write(&authority, value("db-tls", "ca.crt")).expect("written");
    let token = value("db-admin", "token");
    // By a name that the certificates have, and this host cannot look up.
    let curl = |name: &str, port: u16, address: &str, path: &str| {
        let host = format!("{name}.{}.svc", namespace.name());
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail-with-body", "--max-time", "5"])
            .arg("--cacert")
            .arg(&authority)
            .args(["--resolve", &format!("{host}:{port}:{address}")])
            .args(["--header", &format!("Authorization: Bearer {token}")])
            .arg(format!("https://{host}:{port}/{path}"));
        curl
    };
    let count = |name: &str, address: &str, counter: &str| {
        let mut curl = curl(name, 6480, address, &format!("v1/default/_kv/requests/{counter}"));
        curl.args(["--json", r#"{"by": 1}"#]);
        curl
    };
    let database = Database {
        namespace: &namespace,
        name: "db",
    };
    let service = database.address();
    wait_for(
        "an answer through the Service",
        Duration::from_secs(30),
        || run(&mut count("db", &service, "first/_increment")),
        |answer| answer.success,
    );

    // One client asks five times a second by one connection, and ends when a request fails.
    let mut patient = count("db", &service, "patient/_increment#[1-100000]");
    patient
        .args(["--fail-early", "--rate", "5/s", "--output", "/dev/null"])
        .args(["--write-out", "%{stderr}%{num_connects} "])
        .stderr(Stdio::piped());
    let mut patient = patient.spawn().expect("curl");

    let pods = || {
        NODES.map(|node| {
            let pod = namespace.get("pod", node);
            let container = &pod["status"]["containerStatuses"][0];
            (pod["metadata"]["uid"].clone(), container["restartCount"].clone())
        })
    };
    let before = pods();
    let old = SECRETS.map(|secret| value(secret, "tls.crt"));
    namespace
        .kubectl(&[&["delete", "secret"], &SECRETS[..]].concat())
        .ok();
    // Something that concerns nobody, so that the operator looks at once and not within ten minutes.
    namespace
        .kubectl(&["annotate", "pod", "db-0", "example.test/looked=at"])
        .ok();
    let new = wait_for(
        "new certificates",
        Duration::from_secs(60),
        || SECRETS.map(|secret| value(secret, "tls.crt")),
        |new| {
            let mut both = new.iter().zip(&old);
            both.all(|(new, old)| !new.is_empty() && new != old)
        },
    );

    // Others make a connection for each request, and see the certificates.
    let addresses = NODES.map(|node| {
        let pod = namespace.get("pod", node);
        pod["status"]["podIP"].as_str().expect("an address").to_string()
    });
    let mut counted = 0;
    wait_for(
        "the new certificates at every node",
        Duration::from_secs(180),
        || {
            let mut are_shown = true;
            for (node, address) in NODES.iter().zip(&addresses) {
                let name = format!("{node}.db-nodes");
                let shown = ["--write-out", "%{certs}"];
                let answer = run(count(&name, address, "others/_increment").args(shown)).ok();
                counted += 1;
                let expected = format!(r#"{{"value":{counted}}}"#);
                assert!(answer.starts_with(&expected), "not {expected}: {answer}");
                let admin = run(curl(&name, 6483, address, "healthz").args(shown)).ok();
                are_shown &= answer.contains(new[0].trim()) && admin.contains(new[1].trim());
            }
            are_shown
        },
        |are_shown| *are_shown,
    );
    assert_eq!(pods(), before, "no node was restarted");
    patient.kill().expect("an end");
    let output = patient.wait_with_output().expect("its output");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), None, "it ended by itself: {said}");
    let mut connections = said.split_whitespace();
    assert!(
        connections.next() == Some("1") && connections.all(|new| new == "0"),
        "one connection for all requests: {said}"
    );
}

#[test]
fn another_authority_takes_the_place_of_one_whose_key_has_leaked() {
    let _calm = CALM.read();
    let namespace = Namespace::new("authority");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let load = Load::on(&database);
    let (secret, mounted) = ("db-nodes-tls", "/etc/pliantdb/nodes");
    let trusted = |authorities: &str| authorities.matches("BEGIN CERTIFICATE").count();
    let in_secret = |key: &str| value(&namespace, secret, key);
    // Something that concerns nobody, so that the operator looks at once and not within ten minutes.
    let look = |why: &str| {
        let note = format!("example.test/looked={why}");
        namespace
            .kubectl(&["annotate", "pod", "db-0", &note, "--overwrite"])
            .ok();
    };
    // The kubelets bring it to the pods by and by, and the nodes look at it every five seconds.
    let reaches_the_nodes = |key: &str| {
        let wanted = in_secret(key);
        let held =
            |node| std::fs::read_to_string(database.path(node, &format!("{mounted}/{key}"))).expect("a file");
        wait_for(
            &format!("the new {key} at every node"),
            Duration::from_secs(180),
            || NODES.map(|node| held(node) == wanted),
            |are_there| *are_there == [true; 3],
        );
        std::thread::sleep(Duration::from_secs(10));
    };
    // The operator gives everybody ten minutes for that: these are over by the word of the Secret.
    let ten_minutes_pass = |why: &str| {
        let since = Timestamp::now() - SignedDuration::from_mins(11);
        let note = format!(
            "pliantdb.dev/unchanged-since={}",
            since.strftime("%Y-%m-%dT%H:%M:%SZ")
        );
        namespace
            .kubectl(&["annotate", "secret", secret, &note, "--overwrite"])
            .ok();
        look(why);
    };

    let (leaked, shown) = (in_secret("ca.crt"), in_secret("tls.crt"));
    namespace.kubectl(&["delete", "secret", "db-authority"]).ok();
    look("deleted");
    let patience = Duration::from_secs(60);
    wait_for(
        "both authorities",
        patience,
        || in_secret("ca.crt"),
        |both| trusted(both) == 2,
    );
    assert_eq!(in_secret("tls.crt"), shown, "nobody would take another yet");
    reaches_the_nodes("ca.crt");
    ten_minutes_pass("trusted");
    wait_for(
        "a certificate by the new one",
        patience,
        || in_secret("tls.crt"),
        |new| *new != shown,
    );
    reaches_the_nodes("tls.crt");
    ten_minutes_pass("shown");
    wait_for(
        "the new authority alone",
        patience,
        || in_secret("ca.crt"),
        |left| trusted(left) == 1 && *left != leaked,
    );
    reaches_the_nodes("ca.crt");

    // Connections that are there stay; this one makes new ones, and others to it.
    let another = || namespace.get("pod", "db-2");
    let old = another()["metadata"]["uid"].clone();
    namespace.kubectl(&["delete", "pod", "db-2"]).ok();
    wait_for("another db-2", 2 * patience, another, |pod| {
        pod["metadata"]["uid"] != old && pod["status"]["containerStatuses"][0]["ready"] == true
    });
    database.await_ready();
    let came = load.end();
    println!("another authority: {came:?}");
    came.without_a_stop();
}
