//! OTLP trace export.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use flate2::read::GzDecoder;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use pliantdb_client::blocking::Client;
use pliantdb_client::{Error, Options, StorageConnection};
use pliantdb_conformance::ports::reserved_address;
use prost::Message;
use tempfile::TempDir;

use crate::node::{Node, command, serve};

/// A mock OTLP collector that forwards every request to /v1/traces to the test.
struct Collector {
    address: SocketAddr,
    spans: Receiver<Batch>,
}

/// One export request.
struct Batch {
    spans: Vec<Span>,
    service: Option<Value>,
    is_gzip: bool,
}

impl Collector {
    fn start() -> Self {
        Self::serve(TcpListener::bind("127.0.0.1:0").unwrap())
    }

    fn serve(listener: TcpListener) -> Self {
        let address = listener.local_addr().unwrap();
        let (sender, spans) = channel();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let sender = sender.clone();
                std::thread::spawn(move || {
                    let mut stream = BufReader::new(stream.unwrap());
                    while let Some(spans) = read_export(&mut stream) {
                        let _ = sender.send(spans);
                    }
                });
            }
        });
        Self { address, spans }
    }

    /// Waits for a matching span.
    fn wait(&self, predicate: impl Fn(&Span) -> bool) -> Span {
        let start = Instant::now();
        let mut seen = Vec::new();
        while start.elapsed() < Duration::from_secs(20) {
            match self.spans.recv_timeout(Duration::from_millis(100)) {
                Ok(batch) => seen.extend(batch.spans),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            if let Some(found) = seen.iter().position(&predicate) {
                return seen.swap_remove(found);
            }
        }
        panic!("no such span in {seen:#?}");
    }
}

/// Reads and acknowledges one export request. Returns `None` when the connection closes.
fn read_export(stream: &mut BufReader<TcpStream>) -> Option<Batch> {
    let (mut length, mut is_gzip) = (0, false);
    let mut first = String::new();
    stream.read_line(&mut first).ok().filter(|read| *read > 0)?;
    assert!(first.starts_with("POST /v1/traces "), "{first}");
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).ok()?;
        match line.trim().to_lowercase().split_once(": ") {
            Some(("content-length", value)) => length = value.parse().unwrap(),
            Some(("content-type", value)) => assert_eq!(value, "application/x-protobuf"),
            Some(("content-encoding", value)) => is_gzip = value == "gzip",
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).ok()?;
    let response = b"HTTP/1.1 200 OK\r\ncontent-type: application/x-protobuf\r\ncontent-length: 0\r\n\r\n";
    stream.get_mut().write_all(response).ok()?;
    if is_gzip {
        let compressed = std::mem::take(&mut body);
        GzDecoder::new(compressed.as_slice())
            .read_to_end(&mut body)
            .unwrap();
    }
    let mut request = ExportTraceServiceRequest::decode(body.as_slice()).unwrap();
    let exported = request.resource_spans.remove(0);
    let mut attributes = exported.resource.unwrap().attributes.into_iter();
    let service = attributes.find(|attribute| attribute.key == "service.name");
    Some(Batch {
        spans: exported
            .scope_spans
            .into_iter()
            .flat_map(|scope| scope.spans)
            .collect(),
        service: service.and_then(|service| service.value?.value),
        is_gzip,
    })
}

/// A span attribute as a string.
fn field(span: &Span, name: &str) -> String {
    let found = span.attributes.iter().find(|field| field.key == name);
    let value = found.and_then(|field| field.value.clone()?.value);
    match value {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        other => panic!("{name} is {other:?} in {span:#?}"),
    }
}

/// Starts a node that exports to `endpoint` every `interval` milliseconds.
fn start(folder: &TempDir, endpoint: &str, interval: &str) -> Node {
    let mut command = command();
    command
        .args(["serve", "--log-format", "json", "--otlp-endpoint", endpoint])
        .args(["--listen", "127.0.0.1:0", "--quic-listen", "127.0.0.1:0"])
        .args(["--admin-listen", "127.0.0.1:0", "--data"])
        .arg(folder.path().join("data"))
        .env("OTEL_BSP_SCHEDULE_DELAY", interval);
    Node::spawn(command)
}

/// Sends a few requests over every protocol.
fn send_requests(node: &Node) {
    let headers = [
        (
            "traceparent",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        ),
        ("x-request-id", "mine"),
    ];
    assert!(node.send("PUT", "/v1/default/c/a", &headers, "1").status < 300);
    assert_eq!(node.get("/v1/default/c/nothing").status, 404);
    for url in [node.quic_url(), node.websocket_url()] {
        let client = Client::connect(&url, Options::default()).unwrap();
        client.databases().unwrap();
        assert!(matches!(
            client.database::<()>("none"),
            Err(Error::UnknownDatabase(_))
        ));
    }
}

#[test]
fn spans_are_sent_to_the_collector() {
    let collector = Collector::start();
    let folder = tempfile::tempdir().unwrap();
    // With this interval, spans are exported only by the flush at shutdown.
    let mut node = start(&folder, &format!("http://{}", collector.address), "60000");
    send_requests(&node);
    let start = Instant::now();
    node.terminate();
    assert!(node.wait().success());
    assert!(start.elapsed() < Duration::from_secs(10));

    let mut seen = Vec::new();
    while let Ok(batch) = collector.spans.recv_timeout(Duration::from_millis(500)) {
        seen.extend(batch.spans);
    }
    let find = |name: &str, predicate: &dyn Fn(&Span) -> bool| {
        let found = seen.iter().find(|span| span.name == name && predicate(span));
        found.unwrap_or_else(|| panic!("no {name} in {seen:#?}"))
    };
    let put = find("PUT /v1/{db}/{collection}/{id}", &|_| true);
    assert_eq!(field(put, "id"), "mine");
    assert_eq!(field(put, "http.request.method"), "PUT");
    assert_eq!(field(put, "http.response.status_code"), "201");
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(hex(&put.trace_id), "0af7651916cd43dd8448eb211c80319c");
    assert_eq!(hex(&put.parent_span_id), "b7ad6b7169203331");
    let get = find("GET /v1/{db}/{collection}/{id}", &|_| true);
    assert_eq!(field(get, "http.response.status_code"), "404");
    assert!(get.parent_span_id.is_empty());
    for protocol in ["quic", "websocket"] {
        let listed = find("databases", &|span| field(span, "door") == protocol);
        assert_eq!(field(listed, "result"), "ok");
        assert!(!field(listed, "user.name").is_empty() && field(listed, "id").len() == 36);
        let opened = find("open_database", &|span| field(span, "door") == protocol);
        assert_eq!(field(opened, "db.namespace"), "none");
        assert_eq!(field(opened, "result"), "unknown_database");
    }
    assert!(!node.log().contains("Span export"), "{}", node.log());
}

#[test]
fn unreachable_collector_does_not_block_requests_or_shutdown() {
    // Accepts connections and never responds.
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let unbound = reserved_address();
    for address in [unresponsive.local_addr().unwrap(), unbound] {
        let folder = tempfile::tempdir().unwrap();
        let mut node = start(&folder, &format!("http://{address}"), "20");
        let start = Instant::now();
        for _ in 0..10 {
            send_requests(&node);
            std::thread::sleep(Duration::from_millis(30));
        }
        assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
        let start = Instant::now();
        node.terminate();
        assert!(node.wait().success());
        assert!(start.elapsed() < Duration::from_secs(8), "{:?}", start.elapsed());
        let warnings = node.log().matches("Span export failed").count();
        assert!(warnings <= 1, "{}", node.log());
    }
}

#[test]
fn export_resumes_when_collector_recovers() {
    let address = reserved_address();
    let folder = tempfile::tempdir().unwrap();
    let node = start(&folder, &format!("http://{address}"), "100");
    node.get("/v1/default/c/a");
    node.wait_for_log("Span export failed");
    let collector = Collector::serve(TcpListener::bind(address).unwrap());
    node.get("/v1/default/c/b");
    let span = collector.wait(|span| span.name == "GET /v1/{db}/{collection}/{id}");
    assert_eq!(field(&span, "http.response.status_code"), "404");
    node.wait_for_log("Span export has recovered");
}

#[test]
fn honors_the_standard_service_name_and_compression_variables() {
    let attributes = ("OTEL_RESOURCE_ATTRIBUTES", "service.name=attribute");
    let named = [
        attributes,
        ("OTEL_SERVICE_NAME", "orders"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
    ];
    for (env, service, is_gzip) in [
        (&named[..], "orders", true),
        (&[attributes], "attribute", false),
        (&[], "pliantdb", false),
    ] {
        let (collector, data) = (Collector::start(), tempfile::tempdir().unwrap());
        let mut command = serve(
            data.path(),
            &["--otlp-endpoint", &format!("http://{}", collector.address)],
        );
        command
            .env("OTEL_BSP_SCHEDULE_DELAY", "20")
            .envs(env.iter().copied());
        let node = Node::spawn(command);
        node.get("/v1/default/c/a");
        let batch = collector.spans.recv_timeout(Duration::from_secs(20)).unwrap();
        assert_eq!(
            (batch.service, batch.is_gzip),
            (Some(Value::StringValue(service.to_owned())), is_gzip)
        );
    }
}
