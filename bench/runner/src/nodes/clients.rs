//! Closed-loop PliantDB clients.
//!
//! A write sets one of [`KEYS`] keys in the key-value store to a 256-byte string. A read fetches one with the default,
//! linearizable consistency. Each HTTP client has its own connection, without TLS. QUIC clients share the client
//! library's connections, which use TLS.

use std::net::SocketAddr;
use std::time::Duration;

use load::clients::{Run, tasks};
use load::http::Connection as Http;
use load::{Failure, next_random, text};
use pliantdb_client::{AsyncClient, AsyncRemoteDatabase, Connection, Options, StorageConnection};

use crate::http_clients::run_requests;

pub const KEYS: u64 = 20_000;
/// The size of a value as JSON, including its quotes.
pub const VALUE_BYTES: usize = 256;

#[derive(Clone, Copy)]
pub enum Operation {
    Put,
    Get,
}

/// The string that a client writes. As JSON it has [`VALUE_BYTES`] bytes.
fn value(client: usize) -> String {
    text(client as u64, VALUE_BYTES - 2)
}

fn key(number: u64) -> String {
    format!("k{number:010}")
}

pub fn key_path(database: &str, number: u64) -> String {
    format!("/v1/{database}/_kv/bench/{}", key(number))
}

/// Sets every key once.
pub async fn fill(address: SocketAddr, database: &'static str) -> Result<(), Failure> {
    let clients = 64;
    let mut loaders = Vec::new();
    for client in 0..clients {
        loaders.push(tokio::spawn(async move {
            let mut connection = Http::open(address).await?;
            let body = format!("\"{}\"", value(client as usize));
            for number in (client..KEYS).step_by(clients as usize) {
                connection.send("PUT", &key_path(database, number), &body).await?;
            }
            Ok::<_, Failure>(())
        }));
    }
    for client in loaders {
        client.await??;
    }
    Ok(())
}

/// Runs HTTP clients, spread evenly over `addresses`.
pub async fn run_http(
    addresses: &[SocketAddr],
    clients: usize,
    milliseconds: u64,
    operation: Operation,
) -> Result<Run, Failure> {
    run_requests(addresses, clients, milliseconds, move |client, random| {
        let path = key_path("default", random % KEYS);
        match operation {
            Operation::Put => ("PUT", path, format!("\"{}\"", value(client as usize))),
            Operation::Get => ("GET", path, String::new()),
        }
    })
    .await
}

/// Connects the client library over QUIC. It knows all nodes and sends writes to the database's leader.
pub async fn connect_library(addresses: &str) -> Result<AsyncRemoteDatabase, Failure> {
    let client = AsyncClient::connect(addresses, Options::default()).await?;
    Ok(client.database::<()>("default").await?)
}

/// Runs clients that share one library handle.
pub async fn run_library(
    database: &AsyncRemoteDatabase,
    clients: usize,
    milliseconds: u64,
    operation: Operation,
) -> Result<Run, Failure> {
    tasks(clients, Duration::from_millis(milliseconds), |client| {
        let (database, value) = (database.clone(), value(client));
        let mut state = client as u64;
        move || {
            let database = database.clone();
            let key = key(next_random(&mut state) % KEYS);
            let keys = database.key_value("bench");
            let (put, get) = match operation {
                Operation::Put => (Some(keys.set(&key, &value)), None),
                Operation::Get => (None, Some(keys.get::<String>(&key))),
            };
            async move {
                if let Some(put) = put {
                    put.await?;
                }
                if let Some(get) = get {
                    get.await?.ok_or("a loaded key is missing")?;
                }
                Ok(())
            }
        }
    })
    .await
}
