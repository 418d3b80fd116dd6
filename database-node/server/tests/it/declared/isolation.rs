//! The expensive reads of one database end with their clients, and do not hold up those of another.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use pliantdb_client::{AsyncClient, Connection, Options, StorageConnection};
use serde_json::{Value, json};

use super::{apply, ok, wait_for};
use crate::node::Node;
use crate::queue::eventually;

const EXPENSIVE: &str = "doc.a.exists(x, -x in doc.a)";

/// Creates a database in which [`EXPENSIVE`] takes nearly all the steps that a request may.
pub(crate) fn prepare(node: &Node, database: &str) {
    let schema = format!(
        "
version: 1
collections: {{c: {{fields: {{}}}}}}
endpoints: {{slow: {{from: c, where: '{EXPENSIVE}', fallback: {{scan: {{maxDocuments: 1000}}}}}}}}"
    );
    ok(apply(node, database, &schema));
    wait_for(node, database, "Ready");
    let body = json!({"a": Vec::from_iter(1..9000)}).to_string();
    for id in 0..20 {
        ok(node.put(&format!("/v1/{database}/c/{id}"), &body));
    }
}

/// Sends a `find` and a call of the endpoint, each on its own connection.
fn start_over_http(node: &Node, database: &str) -> [TcpStream; 2] {
    let requests = [
        (
            format!("/v1/{database}/_find/c"),
            json!({"where": EXPENSIVE}).to_string(),
        ),
        (format!("/api/{database}/slow"), "{}".to_owned()),
    ];
    requests.map(|(path, body)| {
        let mut stream = TcpStream::connect(node.address).unwrap();
        let head = format!(
            "Host: {}\r\nContent-Type: application/json\r\nContent-Length: {}",
            node.address,
            body.len()
        );
        write!(stream, "POST {path} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
        stream
    })
}

/// In hundredths of a second.
fn processor_time(nodes: &[&Node]) -> u64 {
    let of = |node: &&Node| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid())).unwrap();
        let fields = stat.rsplit(") ").next().unwrap().split(' ');
        fields
            .skip(11)
            .take(2)
            .map(|ticks| ticks.parse::<u64>().unwrap())
            .sum::<u64>()
    };
    nodes.iter().map(of).sum()
}

fn wait_until_computing(nodes: &[&Node]) {
    let start = processor_time(nodes);
    eventually(|| processor_time(nodes), |time| *time > start + 50);
}

/// Calls `leave` once the nodes compute, and checks that they then stop.
fn assert_cancelled(nodes: &[&Node], case: &str, leave: impl FnOnce()) {
    wait_until_computing(nodes);
    leave();
    let left = processor_time(nodes);
    loop {
        let before = processor_time(nodes);
        std::thread::sleep(Duration::from_millis(500));
        let after = processor_time(nodes);
        assert!(after - left < 300, "{case}: the work continues");
        if after - before < 10 {
            return;
        }
    }
}

/// Abandons reads at the first node, over every protocol.
pub(crate) fn reads_end_with_their_clients(nodes: &[&Node], database: &str) {
    let streams = start_over_http(nodes[0], database);
    assert_cancelled(nodes, "HTTP", || drop(streams));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for url in [nodes[0].quic_url(), nodes[0].websocket_url()] {
        let options = Options {
            finds_nodes: false,
            ..Options::default()
        };
        let client = runtime.block_on(AsyncClient::connect(&url, options)).unwrap();
        let database = runtime.block_on(client.database::<()>(database)).unwrap();
        let start = || {
            let find = json!({"collection": "c", "find": {"where": EXPENSIVE}});
            [("slow", json!({})), ("pliantdb.find", find)]
                .map(|(name, body)| runtime.spawn(database.endpoint_response::<Value>(name, &body)))
        };
        let calls = start();
        assert_cancelled(nodes, &format!("a dropped request at {url}"), || {
            for call in calls {
                assert!(!call.is_finished());
                call.abort();
            }
        });
        let _calls = start();
        assert_cancelled(nodes, &format!("a closed connection at {url}"), || {
            runtime.block_on(client.close());
        });
    }
}

#[test]
fn reads_are_cancelled_when_the_client_leaves() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    prepare(&node, "default");
    reads_end_with_their_clients(&[&node], "default");
}

/// The first node serves a quiet database while more slow reads are pending than any pool holds.
pub(crate) fn quiet_database_is_served(nodes: &[&Node], busy: &str, quiet: &str) {
    let node = nodes[0];
    let schema = "{version: 1, collections: {c: {fields: {}}}, endpoints: {all: {from: c, aggregate: {n: count()}, fallback: {scan: {maxDocuments: 10}}}}}";
    ok(apply(node, quiet, schema));
    wait_for(node, quiet, "Ready");
    // A pending `find` reserves memory for its page, so only a few stay.
    let client = |number| {
        let [find, call] = start_over_http(node, busy);
        [call].into_iter().chain((number < 2).then_some(find))
    };
    let slow = Vec::from_iter((0..80).flat_map(client));
    wait_until_computing(nodes);
    for round in 1..=5 {
        ok(node.put(&format!("/v1/{quiet}/c/{round}"), "{}"));
        assert_eq!(ok(node.get(&format!("/api/{quiet}/all")))["items"][0]["n"], round);
        ok(node.send("POST", &format!("/v1/{quiet}/_find/c"), &[], "{}"));
    }
    for mut stream in slow {
        stream.set_nonblocking(true).unwrap();
        let read = stream.read(&mut [0; 1]).map_err(|error| error.kind());
        assert_eq!(
            read,
            Err(ErrorKind::WouldBlock),
            "the quiet database waited for a slow read"
        );
    }
}

#[test]
fn quiet_database_does_not_wait_for_the_slow_reads_of_another() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    prepare(&node, "default");
    ok(node.put("/v1/quiet", ""));
    quiet_database_is_served(&[&node], "default", "quiet");
}
