//! An in-process server with a custom schema and API.

use std::net::SocketAddr;

use pliantdb_server::config::Settings;
use pliantdb_server::{Api, Collection, DocumentId, Emit, Map, Reduce, Schema, Server, View};
use pliantdb_testkit::{InProcessServer, local_inputs};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::runtime::Runtime;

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
    server: Option<InProcessServer>,
    runtime: Runtime,
    _data: TempDir,
}

impl TestServer {
    /// Starts a server and creates the database `shop` with the [`Shop`] schema.
    pub(crate) fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let settings = Settings::load(local_inputs(data.path()), None).unwrap();
        let builder = Server::builder(settings)
            .schema::<Shop>()
            .api(|_, request: Add| add(&request));
        let runtime = Runtime::new().unwrap();
        let server = InProcessServer::spawn(runtime.block_on(builder.start()).unwrap(), runtime.handle());
        let test_server = Self {
            address: server.addresses.http,
            agent: agent(),
            server: Some(server),
            runtime,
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
        let _ = self
            .server
            .take()
            .map(|server| self.runtime.block_on(server.stop()));
    }
}
