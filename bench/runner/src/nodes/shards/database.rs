//! Creates the databases under test.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use load::Failure;
use load::http::Connection;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Duration = Duration::from_millis(200);

/// Retries, because a new cluster refuses shards until all nodes have reported their version.
pub async fn create_over_http(address: SocketAddr, name: &str, shards: usize) -> Result<(), Failure> {
    let (path, body) = (format!("/v1/{name}"), json!({ "shards": shards }).to_string());
    let start = Instant::now();
    loop {
        match Connection::open(address).await?.send("PUT", &path, &body).await {
            Ok(_) => return Ok(()),
            Err(error) if start.elapsed() > TIMEOUT => return Err(error),
            Err(_) => tokio::time::sleep(BACKOFF).await,
        }
    }
}
