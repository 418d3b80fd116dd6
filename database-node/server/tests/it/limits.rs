//! QUIC and WebSocket limits: snapshot lifetime, read size and long polls.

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
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinSet;

use crate::node::{Node, agent, http_request};
use crate::queue::{ADMIN, Processes, TOKEN, eventually};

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

/// More than the 5,120 requests that fit in one account of the smallest memory budget.
const LONG_POLLS: usize = 5200;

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
