//! Replaces the database under test with one that has several shards.

use std::time::{Duration, Instant};

use load::Failure;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::command::DATABASE;
use super::http::{Connection, Request};

const TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Duration = Duration::from_millis(200);

/// Deletes the database and creates it with `shards` shards. Retries, because a new cluster refuses shards until all
/// nodes have reported their version.
///
/// # Errors
/// If no attempt succeeds in time.
pub async fn recreate(shared: &Shared, shards: u16) -> Result<(), Failure> {
    let start = Instant::now();
    loop {
        match timeout(TIMEOUT, try_recreate(shared, shards)).await? {
            Err(_) if start.elapsed() < TIMEOUT => sleep(BACKOFF).await,
            result => return result,
        }
    }
}

async fn try_recreate(shared: &Shared, shards: u16) -> Result<(), Failure> {
    let endpoint = shared.endpoint(0).ok_or("the cluster has no nodes")?;
    let mut connection = Connection::open(endpoint.http(), &shared.token).await?;
    let request = |method, body| Request {
        method,
        path: format!("/v1/{DATABASE}"),
        body,
        ..Request::default()
    };
    // An earlier attempt may have deleted it. If it still exists, the creation fails.
    connection.round_trip(&request("DELETE", String::new())).await?;
    let created = connection
        .round_trip(&request("PUT", json!({ "shards": shards }).to_string()))
        .await?;
    if created.status != 201 {
        let (status, body) = (created.status, created.json());
        return Err(
            format!("creating {DATABASE} with {shards} shards failed with status {status}: {body}").into(),
        );
    }
    Ok(())
}
