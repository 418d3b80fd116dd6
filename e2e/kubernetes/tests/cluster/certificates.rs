//! Certificate rotation under client load.

use std::process::{Command, Stdio};
use std::time::Duration;

use e2e::{Database, Load, Namespace, TESTBED_LOCK, run, wait_for};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

const NODES: [&str; 3] = ["db-0", "db-1", "db-2"];
/// The certificate for clients, and the one that nodes present to each other and to the operator.
const SECRETS: [&str; 2] = ["db-tls", "db-nodes-tls"];

/// A Secret's value for `key`. Empty if the Secret does not exist.
pub fn secret_value(namespace: &Namespace, secret: &str, key: &str) -> String {
    let template = format!(r#"go-template={{{{index .data "{key}" | base64decode}}}}"#);
    namespace
        .kubectl(&["get", "secret", secret, "-o", &template])
        .stdout
}

#[test]
fn certificates_rotate_without_restart_or_failed_request() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("certificates");
    let tls = json!({"nodes": 3, "tls": {"issuer": "SelfManaged"}});
    namespace.apply(&Database::manifest("db", &tls)).ok();
    namespace.await_condition("db", "Ready", "True", "NodesReady");
    namespace.await_condition("db", "Progressing", "False", "UpToDate");

    let value = |secret: &str, key: &str| secret_value(&namespace, secret, key);
    let folder = tempfile::tempdir().expect("a folder");
    let authority = folder.path().join("ca.crt");
    std::fs::write(&authority, value("db-tls", "ca.crt")).expect("the CA file is written");
    let token = value("db-admin", "token");
    // Use a host name from the certificate. This host cannot resolve it, hence `--resolve`.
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
        "a response through the Service",
        Duration::from_secs(30),
        || run(&mut count("db", &service, "first/_increment")),
        |response| response.success,
    );

    // One client sends five requests per second over one connection, and exits if one fails.
    let mut long_lived = count("db", &service, "patient/_increment#[1-100000]");
    long_lived
        .args(["--fail-early", "--rate", "5/s", "--output", "/dev/null"])
        .args(["--write-out", "%{stderr}%{num_connects} "])
        .stderr(Stdio::piped());
    let mut long_lived = long_lived.spawn().expect("curl");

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
    // An irrelevant annotation triggers a reconciliation without waiting up to ten minutes for the resync.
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

    // These clients connect anew for each request, so they see the current certificates.
    let addresses = NODES.map(|node| {
        let pod = namespace.get("pod", node);
        pod["status"]["podIP"].as_str().expect("an address").to_string()
    });
    let mut counted = 0;
    wait_for(
        "the new certificates at every node",
        Duration::from_secs(180),
        || {
            let mut are_presented = true;
            for (node, address) in NODES.iter().zip(&addresses) {
                let name = format!("{node}.db-nodes");
                let print_certs = ["--write-out", "%{certs}"];
                let response = run(count(&name, address, "others/_increment").args(print_certs)).ok();
                counted += 1;
                let expected = format!(r#"{{"value":{counted}}}"#);
                assert!(response.starts_with(&expected), "not {expected}: {response}");
                let admin = run(curl(&name, 6483, address, "healthz").args(print_certs)).ok();
                are_presented &= response.contains(new[0].trim()) && admin.contains(new[1].trim());
            }
            are_presented
        },
        |are_presented| *are_presented,
    );
    assert_eq!(pods(), before, "no node was restarted");
    long_lived.kill().expect("curl is killed");
    let output = long_lived.wait_with_output().expect("its output");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), None, "curl exited early: {stderr}");
    let mut connections = stderr.split_whitespace();
    assert!(
        connections.next() == Some("1") && connections.all(|new| new == "0"),
        "one connection for all requests: {stderr}"
    );
}

#[test]
fn leaked_ca_is_replaced_without_downtime() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("authority");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let load = Load::on(&database);
    let (secret, mounted) = ("db-nodes-tls", "/etc/pliantdb/nodes");
    let trusted = |authorities: &str| authorities.matches("BEGIN CERTIFICATE").count();
    let in_secret = |key: &str| secret_value(&namespace, secret, key);
    // An irrelevant annotation triggers a reconciliation without waiting up to ten minutes for the resync.
    let trigger_reconcile = |reason: &str| {
        let note = format!("example.test/looked={reason}");
        namespace
            .kubectl(&["annotate", "pod", "db-0", &note, "--overwrite"])
            .ok();
    };
    // The kubelets update the mounted Secret eventually, and the nodes reload it every five seconds.
    let await_mounted = |key: &str| {
        let wanted = in_secret(key);
        let mounted_value =
            |node| std::fs::read_to_string(database.path(node, &format!("{mounted}/{key}"))).expect("a file");
        wait_for(
            &format!("the new {key} at every node"),
            Duration::from_secs(180),
            || NODES.map(|node| mounted_value(node) == wanted),
            |are_updated| *are_updated == [true; 3],
        );
        std::thread::sleep(Duration::from_secs(10));
    };
    // The operator waits ten minutes between steps. Backdate the Secret's annotation to skip the wait.
    let skip_wait = |reason: &str| {
        let since = Timestamp::now() - SignedDuration::from_mins(11);
        let note = format!(
            "pliantdb.dev/unchanged-since={}",
            since.strftime("%Y-%m-%dT%H:%M:%SZ")
        );
        namespace
            .kubectl(&["annotate", "secret", secret, &note, "--overwrite"])
            .ok();
        trigger_reconcile(reason);
    };

    let (leaked, old_certificate) = (in_secret("ca.crt"), in_secret("tls.crt"));
    namespace.kubectl(&["delete", "secret", "db-authority"]).ok();
    trigger_reconcile("deleted");
    let timeout = Duration::from_secs(60);
    wait_for(
        "both CAs",
        timeout,
        || in_secret("ca.crt"),
        |both| trusted(both) == 2,
    );
    assert_eq!(
        in_secret("tls.crt"),
        old_certificate,
        "the certificate must not change before the new CA is trusted"
    );
    await_mounted("ca.crt");
    skip_wait("trusted");
    wait_for(
        "a certificate from the new CA",
        timeout,
        || in_secret("tls.crt"),
        |new| *new != old_certificate,
    );
    await_mounted("tls.crt");
    skip_wait("shown");
    wait_for(
        "only the new CA",
        timeout,
        || in_secret("ca.crt"),
        |remaining| trusted(remaining) == 1 && *remaining != leaked,
    );
    await_mounted("ca.crt");

    // Existing connections stay open, so restart a node to force new handshakes in both directions.
    let get_pod = || namespace.get("pod", "db-2");
    let old = get_pod()["metadata"]["uid"].clone();
    namespace.kubectl(&["delete", "pod", "db-2"]).ok();
    wait_for("db-2 to be recreated", 2 * timeout, get_pod, |pod| {
        pod["metadata"]["uid"] != old && pod["status"]["containerStatuses"][0]["ready"] == true
    });
    database.await_ready();
    let summary = load.end();
    println!("CA rotation: {summary:?}");
    summary.assert_no_outage();
}
