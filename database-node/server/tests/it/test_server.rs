//! An in-process server with a custom schema and API.

use std::net::SocketAddr;
use std::thread::JoinHandle;

use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{Api, Collection, DocumentId, Emit, Map, Reduce, Schema, Server, View};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::node::{HttpResponse, agent, http_request};

#[derive(Schema)]
#[schema(name = "shop", collections = [User])]
pub(crate) struct Shop;

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "users", views = [ByPlace, ByEmail])]
pub(crate) struct User {
    email: String,
    country: String,
    age: u32,
}

/// Counts users by country and age.
#[derive(View)]
#[view(collection = User, name = "by-place", key = (String, u32), value = u64, reduce)]
pub(crate) struct ByPlace;

impl Map for ByPlace {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        emit.entry((user.country.clone(), user.age), 1);
    }
}

impl Reduce for ByPlace {
    fn reduce(counts: &[u64]) -> u64 {
        counts.iter().sum()
    }
}

#[derive(View)]
#[view(collection = User, name = "by-email", key = String, policy = unique)]
pub(crate) struct ByEmail;

impl Map for ByEmail {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        emit.entry(user.email.clone(), ());
    }
}

/// Adds two numbers, and fails if the result exceeds 100.
#[derive(Serialize, Deserialize, Api)]
#[api(name = "add", response = i64, error = Refusal)]
struct Add {
    a: i64,
    b: i64,
    #[serde(default)]
    note: String,
    #[serde(default)]
    twice: bool,
}

#[derive(Serialize, Deserialize, Debug)]
enum Refusal {
    TooLarge { most: i64 },
}

fn add(request: &Add) -> Result<i64, Refusal> {
    if request.note == "panic" {
        panic!("the request asked for a panic");
    }
    let sum = (request.a + request.b) * if request.twice { 2 } else { 1 };
    match sum {
        ..=100 => Ok(sum),
        _ => Err(Refusal::TooLarge { most: 100 }),
    }
}

/// Stops the server when dropped.
pub(crate) struct TestServer {
    pub(crate) address: SocketAddr,
    agent: ureq::Agent,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
    _data: TempDir,
}

impl TestServer {
    /// Starts a server and creates the database `shop` with the [`Shop`] schema.
    pub(crate) fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let any_port = || Some("127.0.0.1:0".parse().unwrap());
        let inputs = Inputs {
            data: Some(data.path().to_owned()),
            listen: any_port(),
            quic_listen: any_port(),
            admin_listen: any_port(),
            ..Inputs::default()
        };
        let settings = Settings::load(inputs, None).unwrap();
        let (started, address) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.block_on(async {
                let server = Server::builder(settings)
                    .schema::<Shop>()
                    .api(|_, request: Add| add(&request));
                let server = server.start().await.unwrap();
                started.send(server.addresses().http).unwrap();
                let stop = async {
                    let _ = stopped.await;
                };
                server.run(stop).await.unwrap();
            });
        });
        let test_server = Self {
            address: address.recv().unwrap(),
            agent: agent(),
            stop: Some(stop),
            thread: Some(thread),
            _data: data,
        };
        let created = test_server.send("PUT", "/v1/shop", "{\"schema\": \"shop\"}");
        assert_eq!(created.status, 201, "{}", created.body);
        test_server
    }

    pub(crate) fn send(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        http_request(&self.agent, self.address, method, path, &[], body).unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> HttpResponse {
        self.send("GET", path, "")
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        let _ = self.stop.take().map(|stop| stop.send(()));
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
