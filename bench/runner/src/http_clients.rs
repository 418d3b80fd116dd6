//! Closed-loop HTTP clients, each with its own keep-alive connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use load::clients::{Run, tasks};
use load::http::Connection;
use load::{Failure, next_random};
use tokio::sync::Mutex;

/// The method, the path and the body.
pub type Request = (&'static str, String, String);

/// Spreads the clients evenly over `addresses`. `request` gets the client's number and a random number.
pub async fn run_requests(
    addresses: &[SocketAddr],
    clients: usize,
    milliseconds: u64,
    request: impl Fn(u64, u64) -> Request + Copy + Send + 'static,
) -> Result<Run, Failure> {
    let mut connections = Vec::with_capacity(clients);
    for address in addresses.iter().cycle().take(clients) {
        connections.push(Arc::new(Mutex::new(Connection::open(*address).await?)));
    }
    tasks(clients, Duration::from_millis(milliseconds), |client| {
        let connection = connections.get(client).cloned();
        let mut state = client as u64;
        move || {
            let (method, path, body) = request(client as u64, next_random(&mut state));
            let connection = connection.clone();
            async move {
                let connection = connection.ok_or("there is no connection")?;
                connection.lock().await.send(method, &path, &body).await.map(drop)
            }
        }
    })
    .await
}
