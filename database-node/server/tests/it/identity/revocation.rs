//! Revocation on processes that are paused or cut off.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use pliantdb_client::{Client, Credentials, Error, Options, Secret, StorageConnection};
use pliantdb_conformance::ports::reserved_address;
use rustix::process::Signal;
use serde_json::json;

use crate::cluster::nodes::{TestCluster, is_settled, names, token, until};
use crate::declared::ok;
use crate::node::Node;
use crate::queue::{Processes, TOKEN, eventually, send, send_as};

fn token_flag(cluster: &TestCluster) -> String {
    format!("--token-file={}", cluster.path("token").display())
}

fn three_nodes(cluster: &TestCluster) -> [Node; 3] {
    three_nodes_at(cluster, reserved_address())
}

/// The leader `a` listens for the other nodes at `address`.
fn three_nodes_at(cluster: &TestCluster, address: SocketAddr) -> [Node; 3] {
    std::fs::write(cluster.path("token"), TOKEN).unwrap();
    let token_file = token_flag(cluster);
    let mut a = cluster.start_at("a", address, &[&token_file]);
    a.token = Some(TOKEN);
    let [b, mut c] = ["b", "c"].map(|name| cluster.join(name, &token(&a), &[&token_file]));
    c.token = Some(TOKEN);
    until(&a, |status| names(status).len() == 3 && is_settled(status));
    [a, b, c]
}

fn succeed(node: &Node, request: &str, body: &str) -> String {
    let response = send(node, request, body);
    assert!(response.status < 300, "{request}: {response:?}");
    response.body
}

/// Creates the key `app`, and waits until `user` accepts it.
fn create_key(node: &Node, user: &Node) -> String {
    let created = succeed(
        node,
        "POST /v1/_keys",
        r#"{"name": "app", "roles": ["administrator"]}"#,
    );
    let key = serde_json::from_str::<serde_json::Value>(&created).unwrap()["key"].take();
    await_status(user, key.as_str().unwrap(), 200);
    key.as_str().unwrap().to_owned()
}

fn await_status(node: &Node, token: &str, status: u16) {
    eventually(
        || send_as(node, &format!("Bearer {token}"), "GET /v1/_whoami", "").status,
        |found| *found == status,
    );
}

const WRITE: &str = "PUT /v1/default/c/late";

/// Sends a request without waiting for its response.
fn begin(node: &Node, token: &str, request: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.address).unwrap();
    let head = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}",
        body.len()
    );
    write!(stream, "{head}\r\nAuthorization: Bearer {token}\r\n\r\n{body}").unwrap();
    stream
}

/// Puts a write into the socket of a paused process, so that it arrives before any news, and resumes the process.
fn assert_write_fails_on_resume(node: &Node, tokens: &[&str]) {
    let connections = Vec::from_iter(tokens.iter().map(|token| begin(node, token, WRITE, "1")));
    node.signal(Signal::CONT);
    for (mut stream, token) in connections.into_iter().zip(tokens) {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        // A starved node can take itself for cut off.
        assert!(
            ["HTTP/1.1 401", "HTTP/1.1 503"].contains(&&response[..12]),
            "{response}"
        );
        await_status(node, token, 401);
    }
    assert_eq!(send(node, "GET /v1/default/c/late", "").status, 404);
}

#[test]
fn paused_node_refuses_a_revoked_key_and_an_ended_session() {
    let cluster = TestCluster::new();
    let [a, _b, c] = three_nodes(&cluster);
    let key = create_key(&a, &c);
    let password = "correct horse battery";
    succeed(
        &a,
        "PUT /v1/_users/ada",
        &json!({"password": password, "roles": ["writer"]}).to_string(),
    );
    let login = ok(a.send(
        "POST",
        "/v1/_login",
        &[],
        &json!({"user": "ada", "password": password}).to_string(),
    ));
    let session = login["token"].as_str().unwrap();
    await_status(&c, session, 200);
    let options = Options {
        credentials: Some(Credentials::Token(Secret::new(key.as_str()))),
        ..Options::default()
    };
    let client = Client::connect(&c.websocket_url(), options).unwrap();

    c.signal(Signal::STOP);
    // The others drop their connections, so that nothing about the revocation waits in the node's socket.
    std::thread::sleep(Duration::from_secs(4));
    std::thread::scope(|scope| {
        scope.spawn(|| succeed(&a, "DELETE /v1/_keys/app", ""));
        assert!(send_as(&a, &format!("Bearer {session}"), "POST /v1/_logout", "").status < 300);
    });
    assert_write_fails_on_resume(&c, &[&key, session]);
    assert!(matches!(client.databases(), Err(Error::Unauthenticated(_))));
}

/// Revokes `key` while `c` is paused with the `held` requests, and checks that none of them succeeds.
fn assert_held_requests_fail(a: &Node, c: &Node, key: &str, held: Vec<TcpStream>) {
    eventually(
        || send(a, "DELETE /v1/_keys/app", ""),
        |response| response.status < 500,
    );
    await_status(a, key, 401);
    eventually(
        || send(a, "PUT /v1/default/c/secret", "1"),
        |response| response.status < 300,
    );
    c.signal(Signal::CONT);
    for mut stream in held {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(!response.starts_with("HTTP/1.1 2"), "{response}");
    }
    await_status(c, key, 401);
    assert_eq!(send(a, "GET /v1/default/c/late", "").status, 404);
    assert_eq!(succeed(a, "GET /v1/_keys", "").trim(), r#"{"keys":[]}"#);
}

fn assert_is_held(stream: &mut TcpStream) {
    stream.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    assert!(stream.read(&mut [0]).is_err(), "the request waits for the leader");
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
}

#[test]
fn write_accepted_before_a_node_is_cut_off_is_not_applied_after_a_revocation() {
    let (cluster, address) = (TestCluster::new(), reserved_address());
    let [mut a, _b, c] = three_nodes_at(&cluster, address);
    let key = create_key(&a, &c);
    a.kill();
    until(&c, |status| {
        status["supervised"] == true && status["nodes"][0]["silentSeconds"].as_f64() > Some(3.0)
    });
    await_status(&c, &key, 200);
    let mut held = begin(&c, &key, WRITE, "1");
    assert_is_held(&mut held);
    c.signal(Signal::STOP);
    let a = cluster.start_at("a", address, &[&token_flag(&cluster)]);
    assert_held_requests_fail(&a, &c, &key, vec![held]);
}

#[test]
fn requests_held_by_a_cut_off_node_fail_after_a_revocation() {
    let (cluster, address) = (TestCluster::new(), reserved_address());
    let [mut a, mut b, c] = three_nodes_at(&cluster, address);
    let key = create_key(&a, &c);
    succeed(&a, "PUT /v1/kept", "");
    a.kill();
    b.kill();
    // These span the end of the connections and the end of the lease.
    let mut held = Vec::from_iter((0..40).flat_map(|number| {
        std::thread::sleep(Duration::from_millis(100));
        let new_key = json!({"name": format!("late-{number}"), "roles": ["administrator"]});
        [
            begin(&c, &key, "POST /v1/_keys", &new_key.to_string()),
            begin(&c, &key, "GET /v1/default/c/secret", ""),
        ]
    }));
    await_status(&c, &key, 200);
    for (request, body) in [
        (WRITE, "1"),
        ("GET /v1/default/c/secret", ""),
        ("GET /v1/default/c", ""),
        ("DELETE /v1/kept", ""),
    ] {
        let mut stream = begin(&c, &key, request, body);
        assert_is_held(&mut stream);
        held.push(stream);
    }
    c.signal(Signal::STOP);
    let a = cluster.start_at("a", address, &[&token_flag(&cluster)]);
    let _b = cluster.start("b", &[&token_flag(&cluster)]);
    assert_held_requests_fail(&a, &c, &key, held);
    succeed(&a, "GET /v1/kept", "");
}

#[test]
fn long_poll_survives_the_revocation_of_another_key() {
    let cluster = TestCluster::new();
    std::fs::write(cluster.path("token"), TOKEN).unwrap();
    let mut a = cluster.start("a", &[&token_flag(&cluster)]);
    a.token = Some(TOKEN);
    let poll = || {
        create_key(&a, &a);
        // Longer than a lease.
        let mut stream = begin(&a, TOKEN, "GET /v1/default/_changes?from=now&wait=4s", "");
        assert_is_held(&mut stream);
        succeed(&a, "DELETE /v1/_keys/app", "");
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    };
    // A starved node can take itself for cut off.
    eventually(poll, |response| response.starts_with("HTTP/1.1 200"));
}

#[test]
fn paused_server_refuses_a_revoked_key() {
    let processes = Processes::new();
    let storage = processes.start("data", &["--role", "storage"]);
    let server = processes.stateless("server", &[&storage]);
    let key = create_key(&storage, &server);
    server.signal(Signal::STOP);
    // Its pending heartbeat ends, and would otherwise carry the revocation.
    std::thread::sleep(Duration::from_millis(1200));
    succeed(&storage, "DELETE /v1/_keys/app", "");
    assert_write_fails_on_resume(&server, &[&key]);
}

#[test]
fn leader_keeps_accepting_a_key_without_a_meta_quorum() {
    let cluster = TestCluster::new();
    let [a, mut b, mut c] = three_nodes(&cluster);
    let key = format!("Bearer {}", create_key(&a, &a));
    b.kill();
    c.kill();
    // Longer than a lease.
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(send_as(&a, &key, "PUT /v1/default/c/a", "1").status, 201);
}

#[test]
fn cut_off_node_refuses_a_key_after_five_minutes() {
    let cluster = TestCluster::new();
    let [a, mut b, mut c] = three_nodes(&cluster);
    let key = create_key(&a, &a);
    b.kill();
    c.kill();
    std::thread::sleep(Duration::from_secs(270));
    await_status(&a, &key, 200);
    await_status(&a, &key, 503);
    let refused = send_as(&a, &format!("Bearer {key}"), "GET /v1/_whoami", "");
    refused.explains(503, "unavailable", "has not reached the meta leader");
    assert_eq!(refused.header("retry-after"), "1");
    // The node still serves other credentials.
    assert_eq!(a.admin_get("/readyz", &[]).status, 200);
    succeed(&a, "PUT /v1/default/c/a", "1");
    let _b = cluster.start("b", &[&token_flag(&cluster)]);
    await_status(&a, &key, 200);
}
