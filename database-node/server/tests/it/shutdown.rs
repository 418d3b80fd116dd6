//! Graceful shutdown.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::node::Node;

/// Longer than `Node::wait` waits, so a node that waits for one of them fails the test.
const LONG_TIMEOUTS: [&str; 3] = [
    "--shutdown-timeout=10m",
    "--header-timeout=10m",
    "--request-timeout=10m",
];

/// Sends the first part of a PUT; the node waits for the rest.
fn half_a_put(node: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(node.address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream
        .write_all(b"PUT /v1/default/c/half HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\n[")
        .unwrap();
    std::thread::sleep(Duration::from_millis(100));
    stream
}

#[test]
fn completes_in_flight_requests() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start(data.path());
    let mut stream = half_a_put(&node);
    node.terminate();
    let start = Instant::now();
    while node.admin_get("/readyz", &[]).status != 503 {
        assert!(start.elapsed() < Duration::from_secs(5), "{}", node.log());
    }
    assert_eq!(node.admin_get("/healthz", &[]).status, 200);
    assert!(TcpStream::connect(node.address).is_err(), "no new connections");
    stream.write_all(b"1]").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    assert!(node.wait().success());
    assert!(node.log().contains("stopped"), "{}", node.log());
    assert_eq!(Node::start(data.path()).get("/v1/default/c/half").body, "[1]");
}

#[test]
fn respects_shutdown_timeout() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start_with(data.path(), &["--shutdown-timeout", "300ms"]);
    let _stream = half_a_put(&node);
    let start = Instant::now();
    node.terminate();
    assert!(node.wait().success(), "{}", node.log());
    assert!(
        (Duration::from_millis(300)..Duration::from_secs(5)).contains(&start.elapsed()),
        "{:?}",
        start.elapsed()
    );
    assert!(
        node.log().contains("aborting the requests in flight"),
        "{}",
        node.log()
    );
}

#[test]
fn idle_connections_do_not_delay_shutdown() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start_with(data.path(), &LONG_TIMEOUTS);
    assert_eq!(node.get("/healthz").status, 200);
    let _idle = TcpStream::connect(node.address).unwrap();
    std::thread::sleep(Duration::from_millis(50));
    node.signal(rustix::process::Signal::INT);
    assert!(node.wait().success());
}

#[test]
fn second_signal_exits_immediately() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start_with(data.path(), &LONG_TIMEOUTS);
    node.put("/v1/default/c/a", "1");
    let _stream = half_a_put(&node);
    node.terminate();
    std::thread::sleep(Duration::from_millis(200));
    node.terminate();
    assert_eq!(node.wait().code(), Some(1));
    assert_eq!(Node::start(data.path()).get("/v1/default/c/a").body, "1");
}
