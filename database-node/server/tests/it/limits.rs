//! QUIC and WebSocket limits: snapshot lifetime, read size and message memory.

use std::net::SocketAddr;
use std::time::Duration;

use pliantdb_client::{
    AsyncClient, AsyncRemoteDatabase, Collection, Connection, Credentials, DocumentId, Error, Options,
    Secret, StorageConnection, TakeSnapshot,
};
use pliantdb_core::protocol::ServerRequest;
use pliantdb_core::{DatabaseName, FeedStart, Request};
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{Role, Server};
use pliantdb_testkit::{InProcessServer, local_inputs};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinSet;

use crate::node::{Node, agent, http_request};
use crate::queue::{ADMIN, Processes, TOKEN, eventually};
use crate::raw_quic::RawQuic;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "notes")]
struct Note {
    text: String,
}

fn runtime() -> Runtime {
    Runtime::new().unwrap()
}

async fn open(url: &str) -> AsyncRemoteDatabase {
    let client = AsyncClient::connect(url, Options::default()).await.unwrap();
    client.database::<Note>("default").await.unwrap()
}

#[test]
fn snapshot_expires_after_its_lifetime() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--snapshot-lifetime", "1s"]);
    for url in [node.quic_url(), node.websocket_url()] {
        runtime().block_on(async {
            let database = open(&url).await;
            let old = database.snapshot().await.unwrap();
            assert_eq!(old.collection::<Note>().list().count().await, Ok(0));
            tokio::time::sleep(Duration::from_millis(1500)).await;
            let error = old.collection::<Note>().list().count().await.unwrap_err();
            assert_eq!(error, Error::SnapshotExpired { seconds: 1 });
            assert!(error.to_string().contains("take a new one"), "{error}");
            node.wait_for_metric("pliantdb_snapshots 0.0");
            let new = database.snapshot().await.unwrap();
            assert_eq!(new.collection::<Note>().list().count().await, Ok(0));
        });
    }
}

#[test]
fn multi_get_has_a_size_limit() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--max-body-size", "32Mi"]);
    runtime().block_on(async {
        let database = open(&node.quic_url()).await;
        let ids: Vec<DocumentId> = (0..5)
            .map(|number| format!("note-{number}").parse().unwrap())
            .collect();
        let note = |mebibytes: usize| Note {
            text: "x".repeat(mebibytes << 20),
        };
        let notes = database.collection::<Note>();
        for id in &ids {
            notes.overwrite(id, note(4)).await.unwrap();
        }
        let snapshot = database.snapshot().await.unwrap();
        let snapshot_notes = snapshot.collection::<Note>();
        for found in [
            notes.get_multiple(&ids).await,
            snapshot_notes.get_multiple(&ids).await,
        ] {
            let error = found.unwrap_err().to_string();
            assert!(error.contains("request fewer at a time"), "{error}");
        }
        for found in [
            notes.get_multiple(&ids[..3]).await,
            snapshot_notes.get_multiple(&ids[..3]).await,
        ] {
            assert_eq!(found.unwrap().len(), 3);
        }
        // The limit does not apply to pages or single documents.
        assert_eq!(notes.list().all().await.unwrap().len(), 5);
        notes.overwrite(&ids[0], note(20)).await.unwrap();
        assert!(notes.get(&ids[0]).await.unwrap().is_some());
    });
}

/// An in-process server with an 8 MiB pool for large messages, which equals its maximum message size.
struct SmallServer {
    http: SocketAddr,
    quic_url: String,
    websocket_url: String,
    data: TempDir,
    server: InProcessServer,
}

impl SmallServer {
    async fn start(request_timeout: &str) -> Self {
        let data = tempfile::tempdir().unwrap();
        let inputs = Inputs {
            max_body_size: Some("8Mi".parse().unwrap()),
            request_timeout: Some(request_timeout.to_owned()),
            ..local_inputs(data.path())
        };
        let builder = Server::builder(Settings::load(inputs, None).unwrap());
        let server = builder.memory_limit(64 << 20).start().await.unwrap();
        let server = InProcessServer::spawn(server, &Handle::current());
        Self {
            http: server.addresses.http,
            quic_url: server.quic_url(),
            websocket_url: server.websocket_url(),
            data,
            server,
        }
    }

    async fn raw(&self) -> RawQuic {
        RawQuic::connect(self.server.addresses.quic, self.data.path()).await
    }

    async fn shutdown(self) {
        self.server.stop().await.unwrap();
    }
}

fn mebibyte() -> Note {
    Note {
        text: "x".repeat(1 << 20),
    }
}

#[test]
fn large_message_reserves_only_its_declared_size() {
    runtime().block_on(async {
        let server = SmallServer::start("30s").await;
        let slow = server.raw().await;
        let mut stalled = Vec::new();
        for _ in 0..4 {
            stalled.push(slow.begin_large(100 << 10).await);
        }
        let database = open(&server.quic_url).await;
        let writing = database.collection::<Note>().insert(mebibyte());
        let written = tokio::time::timeout(Duration::from_secs(10), writing).await;
        assert!(written.expect("the write does not wait for slow senders").is_ok());
        drop((stalled, slow, database));
        server.shutdown().await;
    });
}

#[test]
fn exhausted_memory_returns_busy_and_keeps_connection() {
    runtime().block_on(async {
        let server = SmallServer::start("2s").await;
        let database = open(&server.websocket_url).await;
        let snapshot = database.snapshot().await.unwrap();
        // Two stalled senders each hold the whole pool in turn, until they time out.
        let (slow, slow_too) = (server.raw().await, server.raw().await);
        let stalled = (
            slow.begin_large(8 << 20).await,
            slow_too.begin_large(8 << 20).await,
        );
        tokio::time::sleep(Duration::from_millis(500)).await;
        let written = database.collection::<Note>().insert(mebibyte()).await;
        assert!(matches!(written, Err(Error::Busy)), "{written:?}");
        // The snapshot is still usable, so the connection stayed open.
        assert_eq!(snapshot.collection::<Note>().list().count().await, Ok(0));
        drop((stalled, slow, slow_too, snapshot, database));
        server.shutdown().await;
    });
}

/// The response to `_get` reserves this server's whole pool, of which a compressed or chunked body holds a part.
#[test]
fn a_request_does_not_wait_for_its_own_memory() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use crate::gzip::{gzip, request};

    runtime().block_on(async {
        let server = SmallServer::start("2s").await;
        let line = "POST /v1/default/notes/_get";
        let ids = serde_json::to_vec(&(0..100).map(|id| id.to_string()).collect::<Vec<_>>()).unwrap();
        let chunked = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n\
             2\r\n[]\r\n0\r\n\r\n"
        );
        for request in [request(line, "gzip", &gzip(&ids)), chunked.into_bytes()] {
            let mut stream = tokio::net::TcpStream::connect(server.http).await.unwrap();
            stream.write_all(&request).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        }
        server.shutdown().await;
    });
}

/// More than the 4,096 reservations that the pool for small messages has with a memory limit of 64 MiB.
const LONG_POLLS: usize = 4200;

/// The requests that a server is executing, of all protocols.
fn operations_in_flight(admin: SocketAddr) -> usize {
    let response = http_request(
        &agent(),
        admin,
        "GET",
        "/metrics",
        &[("Authorization", ADMIN)],
        "",
    )
    .unwrap();
    let gauges = response
        .body
        .lines()
        .filter(|line| line.starts_with("pliantdb_operations_in_flight{"));
    gauges
        .map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap())
        .sum()
}

/// Sends long polls to `url`, and another request once they all wait on the storage node whose admin listener is `admin`.
async fn read_during_long_polls(url: &str, admin: SocketAddr) {
    let options = Options {
        credentials: Some(Credentials::Token(Secret::new(TOKEN))),
        ..Options::default()
    };
    let client = AsyncClient::connect(url, options).await.unwrap();
    let database = client.database::<Note>("default").await.unwrap();
    let mut polls = JoinSet::new();
    for _ in 0..LONG_POLLS {
        let client = client.clone();
        let poll = ServerRequest::Request {
            database: DatabaseName::default_database().into(),
            request: Request::Changes {
                from: FeedStart::Now,
                limit: 1,
                wait: Duration::from_secs(600),
            },
        };
        polls.spawn(async move { client.request(poll).await });
    }
    eventually(|| operations_in_flight(admin), |count| *count >= LONG_POLLS);
    assert_eq!(database.collection::<Note>().list().count().await, Ok(0));
    assert!(polls.try_join_next().is_none(), "a long poll has ended");
    polls.shutdown().await;
}

#[test]
fn idle_long_polls_hold_no_request_memory() {
    let (processes, max_in_flight) = (Processes::new(), LONG_POLLS + 10);
    for route in ["quic", "websocket", "stateless"] {
        runtime().block_on(async {
            let inputs = Inputs {
                token_file: Some(processes.path("token")),
                max_in_flight: Some(max_in_flight),
                ..local_inputs(&processes.path(route))
            };
            let builder = Server::builder(Settings::load(inputs, None).unwrap()).role(Role::Storage);
            let storage = builder.memory_limit(64 << 20).start().await.unwrap();
            let storage = InProcessServer::spawn(storage, &Handle::current());
            let admin = storage.addresses.admin;
            match route {
                "quic" => read_during_long_polls(&storage.quic_url(), admin).await,
                "websocket" => read_during_long_polls(&storage.websocket_url(), admin).await,
                _ => {
                    let (address, limit) = (format!("http://{admin}"), max_in_flight.to_string());
                    let arguments = [
                        "--role",
                        "server",
                        "--storage",
                        &address,
                        "--max-in-flight",
                        &limit,
                    ];
                    let server = processes.start("server", &arguments);
                    server.wait_until_ready();
                    read_during_long_polls(&server.websocket_url(), admin).await;
                }
            }
            storage.stop().await.unwrap();
        });
    }
}
