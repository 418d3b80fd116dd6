//! The memory budget, beside clients that stop reading or sending. They use the database `default`.

use std::net::SocketAddr;

use futures::future::join_all;
use pliantdb_client::{Client, Collection, Connection, Error, Options, StorageConnection, TakeSnapshot};
use pliantdb_core::protocol::encode;
use pliantdb_core::{Listing, Request};
use pliantdb_server::Server;
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_testkit::{InProcessServer, local_inputs};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::gzip::gzip;
use crate::node::{HttpResponse, agent, http_request, metric_value};
use crate::protocols::{RawSocket, default_database_request, request_message};
use crate::queue::eventually;
use crate::raw_quic::RawQuic;

const MIB: usize = 1 << 20;
/// The budget has 40 MiB, of which large bodies may take 35.
const MEMORY_LIMIT: u64 = 160 << 20;
const ACCOUNT_SHARE: usize = 35 * MIB / 2;
/// More than the buffers of a connection take.
const TEXT: usize = 3 * MIB;
/// Five of them fit in an account.
const READERS: usize = 8;

const SCHEMA: &str = "
version: 1
collections:
  notes: {fields: {text: {type: string}}}
endpoints:
  page: {from: notes}
  cached: {from: notes, cache: 1h}
";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "uploads")]
struct Upload {
    text: String,
}

fn document(length: usize) -> String {
    format!(r#"{{"text":"{}"}}"#, "x".repeat(length))
}

struct SmallNode {
    server: InProcessServer,
    runtime: Runtime,
    data: TempDir,
}

impl SmallNode {
    fn start(request_timeout: &str) -> Self {
        let (data, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
        let inputs = Inputs {
            max_body_size: Some("5Mi".parse().unwrap()),
            request_timeout: Some(request_timeout.to_owned()),
            ..local_inputs(data.path())
        };
        let builder = Server::builder(Settings::load(inputs, None).unwrap());
        let server = runtime.block_on(builder.memory_limit(MEMORY_LIMIT).start());
        let server = InProcessServer::spawn(server.unwrap(), runtime.handle());
        Self {
            server,
            runtime,
            data,
        }
    }

    /// It has a large note, and a database `quiet` with one that is not small either.
    fn with_documents() -> Self {
        let node = Self::start("10m");
        node.ok("PUT", "/v1/quiet", "{}");
        for (database, length) in [("default", TEXT), ("quiet", 100_000)] {
            node.ok("POST", &format!("/v1/{database}/_schema/apply"), SCHEMA);
            node.ok("PUT", &format!("/v1/{database}/notes/a"), &document(length));
            node.ok("PUT", &format!("/v1/{database}/_kv/notes/a"), &document(length));
        }
        node
    }

    fn http(&self) -> SocketAddr {
        self.server.addresses.http
    }

    fn send(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        let media_type = if body == SCHEMA {
            "application/yaml"
        } else {
            "application/json"
        };
        http_request(
            &agent(),
            self.http(),
            method,
            path,
            &[("Content-Type", media_type)],
            body,
        )
        .unwrap()
    }

    #[track_caller]
    fn ok(&self, method: &str, path: &str, body: &str) -> String {
        let response = self.send(method, path, body);
        assert!(response.status < 300, "{path}: {}", response.body);
        response.body
    }

    fn metric(&self, name: &str) -> usize {
        let metrics = http_request(&agent(), self.server.addresses.admin, "GET", "/metrics", &[], "");
        metric_value(&metrics.unwrap().body, &format!("pliantdb_memory_{name}")) as usize
    }

    fn wait_for(&self, name: &str, holds: impl Fn(usize) -> bool) -> usize {
        eventually(|| self.metric(name), |value| holds(*value))
    }

    /// Sends the start of a request that announces a body of `length` bytes.
    fn begin(&self, line: &str, length: usize, body: &str) -> TcpStream {
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
        );
        self.connect((head + body).as_bytes())
    }

    fn connect(&self, bytes: &[u8]) -> TcpStream {
        self.runtime.block_on(async {
            let mut stream = TcpStream::connect(self.http()).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            stream
        })
    }

    fn response(&self, mut stream: TcpStream) -> String {
        let mut response = String::new();
        self.runtime
            .block_on(stream.read_to_string(&mut response))
            .unwrap();
        response
    }

    async fn quic(&self) -> RawQuic {
        RawQuic::connect(self.server.addresses.quic, self.data.path()).await
    }

    /// Checks that an account that waits for memory keeps to its share, and that another database is served meanwhile.
    fn assert_isolated(&self) {
        self.wait_for("waiting", |waiting| waiting > 0);
        assert!(self.metric("reserved_bytes") < ACCOUNT_SHARE + MIB);
        for (line, body) in reads("quiet") {
            let (method, path) = line.split_once(' ').unwrap();
            assert!(self.ok(method, path, body).len() > 100_000);
        }
        self.ok("PUT", "/v1/quiet/notes/a", &document(100_000));
        assert_eq!(self.metric("refusals_total") + self.metric("evictions_total"), 0);
    }

    fn stop(self) {
        self.wait_for("reserved_bytes", |bytes| bytes == 0);
        self.runtime.block_on(self.server.stop()).unwrap();
    }
}

/// The request line and the body of each way to read the note.
fn reads(database: &str) -> [(String, &'static str); 7] {
    [
        (format!("GET /v1/{database}/notes/a"), ""),
        (format!("GET /v1/{database}/notes"), ""),
        (format!("POST /v1/{database}/notes/_get"), r#"["a", "b"]"#),
        (format!("POST /v1/{database}/_find/notes"), "{}"),
        (format!("GET /api/{database}/page"), ""),
        (format!("GET /v1/{database}/_kv/notes/a"), ""),
        (format!("GET /v1/{database}/_kv/notes"), ""),
    ]
}

#[test]
fn slow_http_readers_keep_to_their_share_and_are_served_in_turn() {
    let node = SmallNode::with_documents();
    for (line, body) in reads("default") {
        let readers: Vec<_> = (0..READERS)
            .map(|_| node.begin(&line, body.len(), body))
            .collect();
        node.assert_isolated();
        node.runtime.block_on(async {
            let read = |mut stream: TcpStream| async move {
                let mut response = Vec::new();
                stream.read_to_end(&mut response).await.unwrap();
                response
            };
            for response in JoinSet::from_iter(readers.into_iter().map(read)).join_all().await {
                assert!(
                    response.starts_with(b"HTTP/1.1 200 ") && response.len() > TEXT,
                    "{line}"
                );
            }
        });
    }
    node.stop();
}

#[test]
fn slow_quic_and_websocket_readers_keep_to_their_share() {
    let node = SmallNode::with_documents();
    let collection = || "notes".parse().unwrap();
    let requests = [
        Request::Get {
            collection: collection(),
            ids: vec!["a".parse().unwrap()],
        },
        Request::List {
            collection: collection(),
            listing: Listing::default(),
        },
        Request::Call {
            api: "page".parse().unwrap(),
            body: pliantdb_core::Body::parse(b"{}".to_vec()).unwrap(),
        },
    ];
    for request in requests {
        let message = |number| {
            encode(&request_message(
                number,
                default_database_request(request.clone()),
            ))
        };
        let messages = || (0..READERS as u64).map(|number| message(number).unwrap());
        let mut socket = node.runtime.block_on(RawSocket::handshake(node.http()));
        messages().for_each(|message| node.runtime.block_on(socket.send(message)));
        node.assert_isolated();
        drop(socket);
        node.wait_for("reserved_bytes", |bytes| bytes == 0);

        let mut connection = node.runtime.block_on(node.quic());
        messages().for_each(|message| node.runtime.block_on(connection.send(&message)));
        node.assert_isolated();
        drop(connection);
        node.wait_for("reserved_bytes", |bytes| bytes == 0);
    }
    node.stop();
}

#[test]
fn readers_of_one_cached_response_share_its_memory() {
    let node = SmallNode::with_documents();
    let hits = || {
        node.send("GET", "/api/default/cached", "")
            .header("cache-status")
            .to_owned()
    };
    eventually(hits, |status| status.ends_with("hit"));
    let mut readers: Vec<_> = (0..30)
        .map(|_| node.begin("GET /api/default/cached", 0, ""))
        .collect();
    for reader in &mut readers {
        let mut status = [0; 12];
        node.runtime.block_on(reader.read_exact(&mut status)).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
    node.wait_for("reserved_bytes", |bytes| (TEXT..ACCOUNT_SHARE).contains(&bytes));
    drop(readers);
    node.stop();
}

#[test]
fn slow_readers_are_disconnected_when_another_database_needs_their_memory() {
    let node = SmallNode::with_documents();
    let readers: Vec<_> = (0..READERS)
        .map(|_| node.begin("GET /v1/default/notes/a", 0, ""))
        .collect();
    node.wait_for("waiting", |waiting| waiting == READERS - 5);
    // The four copies of this body and five notes exceed 35 MiB.
    node.ok("PUT", "/v1/quiet/notes/a", &document(5 * MIB - 11));
    assert!((1..READERS).contains(&node.metric("evictions_total")));
    drop(readers);
    node.stop();
}

/// Sends the first bytes of a masked binary frame of 5 MiB.
async fn send_part(socket: &mut RawSocket, length: usize) {
    let header = [&[0x82, 0xff], (5_u64 << 20).to_be_bytes().as_slice(), &[0; 4]].concat();
    socket
        .0
        .get_mut()
        .write_all(&[header, vec![0; length]].concat())
        .await
        .unwrap();
}

#[test]
fn slow_senders_hold_memory_only_for_what_they_have_sent() {
    const SENT: usize = 200_000;
    let (node, part) = (SmallNode::start("10m"), "1".repeat(SENT));
    let announced = node.begin("PUT /v1/default/notes/a", 5 * MIB, &part);
    let head = "PUT /v1/default/notes/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunked = node.connect(format!("{head}{SENT:x}\r\n{part}\r\n").as_bytes());
    let sockets = node.runtime.block_on(async {
        let (connection, mut socket) = (node.quic().await, RawSocket::handshake(node.http()).await);
        let mut stream = connection.begin_large(5 << 20).await;
        stream.write_all(part.as_bytes()).await.unwrap();
        send_part(&mut socket, SENT).await;
        (stream, connection, socket)
    });
    let reserved = node.wait_for("reserved_bytes", |bytes| bytes >= 4 * SENT);
    assert!(reserved <= 8 * SENT, "{reserved}");
    node.ok("PUT", "/v1/default/notes/a", &document(TEXT));
    let compressed = gzip(document(MIB).as_bytes());
    let request = crate::gzip::request("PUT /v1/default/notes/b", "gzip", &compressed);
    assert!(node.response(node.connect(&request)).starts_with("HTTP/1.1 201"));
    drop((announced, chunked, sockets));
    node.stop();
}

#[test]
fn concurrent_uploads_beyond_the_budget_all_succeed() {
    let node = SmallNode::start("10m");
    let urls = [node.server.quic_url(), node.server.websocket_url()];
    std::thread::scope(|scope| {
        for url in &urls {
            let client = Client::connect(url, Options::default()).unwrap();
            let database = client.database::<Upload>("default").unwrap();
            for database in vec![database; 5] {
                let text = "x".repeat(TEXT);
                scope.spawn(move || database.collection::<Upload>().insert(Upload { text }).unwrap());
                scope.spawn(|| node.ok("POST", "/v1/default/uploads", &document(TEXT)));
            }
        }
    });
    assert_eq!(
        node.ok("GET", "/v1/default/uploads/_count", ""),
        r#"{"count":20}"#
    );
    node.stop();
}

#[test]
fn a_message_without_memory_fails_as_busy_and_keeps_its_connection() {
    let node = SmallNode::start("2s");
    let client = Client::connect(&node.server.websocket_url(), Options::default()).unwrap();
    let database = client.database::<Upload>("default").unwrap();
    let snapshot = database.snapshot().unwrap();
    let stall = async |_| {
        let mut socket = RawSocket::handshake(node.http()).await;
        // The next message counts against the database of this one.
        let count = default_database_request(Request::Count {
            collection: "notes".parse().unwrap(),
            listing: Listing::default(),
        });
        socket.send(encode(&request_message(1, count)).unwrap()).await;
        send_part(&mut socket, 5 * MIB - 1).await;
        socket
    };
    // They leave their account too little for the three copies of another message.
    let senders = node.runtime.block_on(join_all((0..2).map(stall)));
    node.wait_for("reserved_bytes", |bytes| bytes >= 10 * MIB);
    let text = "x".repeat(TEXT);
    assert_eq!(
        database.collection::<Upload>().insert(Upload { text }).err(),
        Some(Error::Busy)
    );
    // A snapshot ends with its connection.
    assert_eq!(snapshot.collection::<Upload>().list().count(), Ok(0));
    drop((senders, snapshot, database, client));
    node.stop();
}
