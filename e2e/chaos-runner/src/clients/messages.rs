//! Publishes messages, and subscribes to them on every node over every protocol.

use std::sync::Arc;
use std::time::Duration;

use load::Failure;
use pliantdb_client::{AsyncRemoteDatabase, Body, Connection as _, Error, Message, Request, Subscriber};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Shared;
use super::command::DATABASE;
use super::http::{self, Connection};
use super::remote;
use crate::history::{MessageEvent, PROTOCOLS, Protocol};

const TOPIC: &str = "chaos.messages";
/// The delay between messages, and between reconnects.
const INTERVAL: Duration = Duration::from_millis(50);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a subscriber waits for a message before it checks its connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Payload {
    number: u64,
    /// Nanoseconds since the start.
    at: u64,
}

/// Starts a subscriber for each node and protocol. They exit when the run is over.
pub fn subscribe(shared: &Arc<Shared>) -> Vec<JoinHandle<()>> {
    let mut running = Vec::new();
    for node in 0..shared.endpoints.len() {
        for protocol in PROTOCOLS {
            let Some(endpoint) = shared.endpoint(node) else {
                continue;
            };
            let subscriber = format!("{protocol:?} at {}", endpoint.name);
            shared.last_contact.register(&subscriber);
            shared.recorder.message_event(&MessageEvent::Subscribed {
                subscriber: subscriber.clone(),
            });
            let shared = Arc::clone(shared);
            running.push(tokio::spawn(async move {
                tokio::select! {
                    () = listen(&shared, protocol, node, &subscriber) => {}
                    () = shared.over() => {}
                }
            }));
        }
    }
    running
}

/// Subscribes forever, reconnecting after errors.
async fn listen(shared: &Shared, protocol: Protocol, node: usize, subscriber: &str) {
    loop {
        // Ignore the error: the checks detect any missed messages.
        let _ = match protocol {
            Protocol::Http => listen_http(shared, node, subscriber).await,
            _ => listen_remote(shared, protocol, node, subscriber).await,
        };
        tokio::time::sleep(INTERVAL).await;
    }
}

fn received(shared: &Shared, subscriber: &str, payload: &Payload) {
    shared.recorder.message_event(&MessageEvent::Received {
        subscriber: subscriber.to_owned(),
        number: payload.number,
    });
    shared.last_contact.record(subscriber, payload.at);
}

async fn listen_http(shared: &Shared, node: usize, subscriber: &str) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Event {
        payload: Payload,
    }
    let endpoint = shared.endpoint(node).ok_or("no such node")?;
    let connection = Connection::open(endpoint.http(), &shared.token).await?;
    let path = format!("/v1/{DATABASE}/_subscribe?topic={TOPIC}");
    let mut lines = BufReader::new(connection.listen(&http::Request::get(path)).await?).lines();
    // Messages are published continuously, so reconnect after a long silence.
    while let Some(line) = timeout(IDLE_TIMEOUT, lines.next_line()).await?? {
        if let Some(data) = line.strip_prefix("data: ")
            && let Ok(event) = serde_json::from_str::<Event>(data)
        {
            received(shared, subscriber, &event.payload);
        }
    }
    Ok(())
}

/// The Rust client reconnects by itself. It only has to be recreated when the node's certificate changes.
async fn listen_remote(
    shared: &Shared,
    protocol: Protocol,
    node: usize,
    subscriber: &str,
) -> Result<(), Failure> {
    let endpoint = shared.endpoint(node).ok_or("no such node")?;
    let address = endpoint.quic();
    let database = remote::connect(shared, protocol, node).await?;
    let subscription = database.subscribe(&[TOPIC]).await?;
    loop {
        match timeout(IDLE_TIMEOUT, subscription.receive()).await {
            Ok(Ok(message)) => received(shared, subscriber, &message.payload.read()?),
            Ok(Err(Error::Lagged(_))) => {}
            Ok(Err(error)) => return Err(error.into()),
            Err(_) if endpoint.quic() != address => return Ok(()),
            Err(_) => {}
        }
    }
}

/// Publishes until the workload ends, rotating through nodes and protocols.
pub async fn publish(shared: Arc<Shared>) {
    let mut databases: Vec<Option<AsyncRemoteDatabase>> = Vec::new();
    databases.resize_with(shared.endpoints.len() * PROTOCOLS.len(), || None);
    let mut number = 0;
    while !shared.is_ending() {
        for (index, database) in databases.iter_mut().enumerate() {
            let (node, protocol) = (
                index / PROTOCOLS.len(),
                PROTOCOLS.get(index % PROTOCOLS.len()).copied(),
            );
            let call = shared.recorder.now();
            let payload = Payload { number, at: call };
            let sent = async {
                match protocol {
                    None | Some(Protocol::Http) => publish_http(&shared, node, &payload).await,
                    Some(protocol) => publish_remote(&shared, protocol, node, &payload, database).await,
                }
            };
            match timeout(PUBLISH_TIMEOUT, sent).await {
                Ok(Ok(())) => shared.recorder.message_event(&MessageEvent::Published {
                    number,
                    call,
                    end: shared.recorder.now(),
                }),
                // The message may have been delivered, so it must not be resent.
                Ok(Err(_)) | Err(_) => *database = None,
            }
            number += 1;
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

async fn publish_http(shared: &Shared, node: usize, payload: &Payload) -> Result<(), Failure> {
    let endpoint = shared.endpoint(node).ok_or("no such node")?;
    let mut connection = Connection::open(endpoint.http(), &shared.token).await?;
    let path = format!("/v1/{DATABASE}/_topics/{TOPIC}");
    let request = http::Request::post(path, serde_json::to_string(payload)?);
    match connection.round_trip(&request).await?.status {
        200..300 => Ok(()),
        status => Err(format!("{status}").into()),
    }
}

async fn publish_remote(
    shared: &Shared,
    protocol: Protocol,
    node: usize,
    payload: &Payload,
    database: &mut Option<AsyncRemoteDatabase>,
) -> Result<(), Failure> {
    let database = match database {
        Some(database) => database,
        None => database.insert(remote::connect(shared, protocol, node).await?),
    };
    let message = Message {
        topic: TOPIC.parse()?,
        payload: Body::of(payload)?,
    };
    database.execute(Request::Publish(message)).await?;
    Ok(())
}
