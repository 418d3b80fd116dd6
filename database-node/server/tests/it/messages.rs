//! Publish/subscribe over server-sent events.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::node::Node;

/// A server-sent event stream.
pub(crate) struct EventStream(BufReader<TcpStream>);

impl EventStream {
    /// Sends the request and reads the response headers.
    pub(crate) fn open(address: SocketAddr, path: &str, headers: &str) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n").unwrap();
        let mut events = Self(BufReader::new(stream));
        let head = events.until(|line| line == "\r\n");
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        assert!(head.contains("content-type: text/event-stream"), "{head}");
        events
    }

    /// Reads up to and including the first line that matches.
    pub(crate) fn until(&mut self, is_last: impl Fn(&str) -> bool) -> String {
        let mut text = String::new();
        loop {
            let mut line = String::new();
            assert!(
                self.0.read_line(&mut line).unwrap() > 0,
                "the stream ended: {text}"
            );
            text.push_str(&line);
            if is_last(&line) {
                return text;
            }
        }
    }

    /// Skips to the next event with this name and returns its first data line.
    pub(crate) fn event(&mut self, name: &str) -> String {
        self.until(|line| line.trim() == format!("event: {name}"));
        self.until(|line| line.starts_with("data: "))
    }

    pub(crate) fn rest(mut self) -> String {
        let mut rest = String::new();
        let _ = std::io::Read::read_to_string(&mut self.0, &mut rest);
        rest
    }
}

fn publish(node: &Node, topic: &str, payload: &str) -> u64 {
    let response = node.send("POST", &format!("/v1/default/_topics/{topic}"), &[], payload);
    assert_eq!(response.status, 200, "{}", response.body);
    response.json()["receivers"].as_u64().unwrap()
}

#[test]
fn delivers_to_matching_subscribers() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    assert_eq!(publish(&node, "orders.created", "1"), 0);
    let mut orders = EventStream::open(node.address, "/v1/default/_subscribe?topic=orders.*", "");
    let mut all = EventStream::open(
        node.address,
        "/v1/default/_subscribe?topic=users.**&topic=orders.created",
        "",
    );
    assert_eq!(publish(&node, "orders.created", "{\n \"x\": 1.50}"), 2);
    assert_eq!(publish(&node, "users.a.b", "\"é\""), 1);
    assert_eq!(
        orders.event("message"),
        "data: {\"topic\":\"orders.created\",\"payload\":{\n"
    );
    assert_eq!(
        orders.until(|line| line.starts_with("data: ")),
        "data:  \"x\": 1.50}}\n"
    );
    all.event("message");
    assert_eq!(
        all.event("message"),
        "data: {\"topic\":\"users.a.b\",\"payload\":\"é\"}\n"
    );
    drop(orders);
    let start = Instant::now();
    while publish(&node, "orders.created", "2") != 1 {
        assert!(
            start.elapsed() < Duration::from_secs(10),
            "the disconnected subscriber is still counted"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    node.put("/v1/other", "");
    let mut other = EventStream::open(node.address, "/v1/other/_subscribe?topic=**", "");
    node.send("DELETE", "/v1/other", &[], "");
    assert!(other.event("end").contains("the database is closed"));
    other.rest();
}

#[test]
fn slow_subscriber_gets_lagged_event() {
    let data = tempfile::tempdir().unwrap();
    // A subscriber that reads nothing for the request timeout is disconnected, and publishing may exceed the default 30
    // s.
    let node = Node::start_with(data.path(), &["--request-timeout", "10m"]);
    let mut slow = EventStream::open(node.address, "/v1/default/_subscribe?topic=t", "");
    // More than the socket buffers hold.
    let large = format!("\"{}\"", "x".repeat(64 << 10));
    for _ in 0..1400 {
        publish(&node, "t", &large);
    }
    let lagged = slow.event("lagged");
    let dropped: serde_json::Value = serde_json::from_str(lagged.strip_prefix("data: ").unwrap()).unwrap();
    assert!(
        (1..1400).contains(&dropped["dropped"].as_u64().unwrap()),
        "{dropped}"
    );
    slow.event("message");
}

#[test]
fn streams_do_not_delay_shutdown() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::start(data.path());
    let mut messages = EventStream::open(node.address, "/v1/default/_subscribe?topic=**", "");
    let mut changes = EventStream::open(
        node.address,
        "/v1/default/_changes",
        "Accept: text/event-stream\r\n",
    );
    let start = Instant::now();
    node.terminate();
    assert!(messages.event("end").contains("shutting down"));
    assert!(changes.event("end").contains("shutting down"));
    assert!(node.wait().success());
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
}

#[test]
fn rejects_invalid_topics() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    for topic in ["a..b", "a.*", "a%20b"] {
        let value = topic.replace("%20", " ");
        node.send("POST", &format!("/v1/default/_topics/{topic}"), &[], "1")
            .invalid("topic", &value);
    }
    node.send("POST", "/v1/default/_topics/t", &[], "x")
        .problem(400, "invalid-json");
    node.get("/v1/default/_subscribe").invalid("topic", "0 of them");
    let many = vec!["topic=a"; 101].join("&");
    node.get(&format!("/v1/default/_subscribe?{many}"))
        .invalid("topic", "101 of them");
    node.get("/v1/default/_subscribe?topic=a&topic=**.a")
        .invalid("topic", "**.a");
    node.get("/v1/default/_subscribe?topics=a")
        .invalid("query", "topics");
    node.get("/v1/nope/_subscribe?topic=a")
        .problem(404, "unknown-database");
    let wrong = node.get("/v1/default/_topics/t");
    wrong.problem(405, "method-not-allowed");
    assert_eq!(wrong.header("allow"), "POST");
    assert_eq!(publish(&node, "t", &json!({}).to_string()), 0);
}
