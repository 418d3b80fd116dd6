//! Bootstrapping, restarting and joining.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use pliantdb_cluster_transport::{Authority, CertificateFiles};
use serde_json::json;

use super::nodes::{TestCluster, is_settled, names, node, send, until};
use crate::node::{Node, fail, serve};

const CLUSTER_FLAGS: [&str; 4] = ["--nodes-listen", "127.0.0.1:0", "--node-name", "first"];

#[test]
fn bootstraps_only_once() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut node = Node::start_with(&data, &CLUSTER_FLAGS);
    node.wait_for_log("became leader");
    assert!(node.log().contains("Listening for other nodes"), "{}", node.log());
    node.wait_until_ready();
    node.stop();
    assert!(!node.log().contains("ERROR"), "{}", node.log());
    let joining = std::fs::read(data.join("joining")).unwrap();
    let mut again = Node::start_with(&data, &CLUSTER_FLAGS);
    again.wait_for_log("became leader");
    assert_eq!(std::fs::read(data.join("joining")).unwrap(), joining);
    again.stop();
}

#[test]
fn join_requires_valid_token() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let join = |args: &[&str]| {
        let mut command = serve(&data, &CLUSTER_FLAGS);
        fail(command.args(["--join", "127.0.0.1:1"]).args(args), 1)
    };
    let error = join(&[]);
    assert!(error.contains("needs a token"), "{error}");
    let token = folder.path().join("token");
    std::fs::write(&token, "not-a-token-at-all").unwrap();
    let error = join(&["--join-token-file", token.to_str().unwrap()]);
    assert!(
        error.contains("/token cannot be used") && error.contains("pliant-join-v1"),
        "{error}"
    );
    assert!(!error.contains("not-a-token-at-all"), "{error}");
}

/// Issues a node certificate from an external CA, and returns the flags that use it.
pub(super) fn certificate_flags(authority: &Authority, folder: &Path) -> Vec<String> {
    let files = CertificateFiles::in_folder(folder);
    let day = Duration::from_secs(24 * 60 * 60);
    authority
        .issue_local(files.clone(), day, SystemTime::now())
        .unwrap();
    let arguments = [
        ("--nodes-certificate-file", files.certificate),
        ("--nodes-key-file", files.key),
        ("--nodes-authority-file", files.authority),
    ];
    let arguments = arguments.iter();
    arguments
        .flat_map(|(flag, file)| [(*flag).to_owned(), file.display().to_string()])
        .collect()
}

fn as_strs(as_strs: &[String]) -> Vec<&str> {
    as_strs.iter().map(String::as_str).collect()
}

#[test]
fn nodes_with_external_certificates_need_no_token() {
    let cluster = TestCluster::new();
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(&folder.path().join("authority"), "mine", SystemTime::now()).unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| certificate_flags(&authority, &folder.path().join(name)));
    let first = cluster.start("a", &as_strs(&a));
    let status = until(&first, |status| status["supervised"] == true);
    let seed = node(&status, "a")["address"].as_str().unwrap().to_owned();
    let second = cluster.start("b", &[&as_strs(&b)[..], &["--join", &seed]].concat());
    until(&second, |status| {
        names(status) == ["a", "b"] && is_settled(status)
    });
    assert!(!cluster.path("b").join("authority/authority.pem").exists());
    send(&second, "POST", "/join-tokens", &json!({})).explains(409, "refused", "its own certificate");
    // A node with a certificate from another CA cannot join.
    let other = Authority::create(&folder.path().join("other"), "other", SystemTime::now()).unwrap();
    let foreign = certificate_flags(&other, &folder.path().join("foreign"));
    let mut third = serve(&cluster.path("c"), &as_strs(&foreign));
    third.args([
        "--node-name",
        "c",
        "--nodes-listen",
        "127.0.0.1:0",
        "--join",
        &seed,
    ]);
    Node::launch(third).wait_for_log("no cluster member found at this seed yet");
    let third = cluster.start("c", &[&as_strs(&c)[..], &["--join", &seed]].concat());
    until(&third, |status| names(status) == ["a", "b", "c"]);
}

#[test]
fn node_waiting_for_certificate_stops_on_sigterm() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = serve(&folder.path().join("data"), &CLUSTER_FLAGS);
    command
        .args(["--join", "127.0.0.1:1"])
        .env("PLIANT_JOIN_TOKEN", format!("pliant-join-v1.{}", "A".repeat(86)));
    let mut child = command
        .stderr(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    std::thread::sleep(Duration::from_secs(1));
    assert!(child.try_wait().unwrap().is_none(), "the node keeps waiting");
    let id = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(id, rustix::process::Signal::TERM).unwrap();
    let began = Instant::now();
    let status = child.wait().unwrap();
    assert!(
        status.success() && began.elapsed() < Duration::from_secs(10),
        "{status}"
    );
}
