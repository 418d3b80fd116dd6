//! Reads the final state from every node after the writers have stopped.

use std::collections::VecDeque;
use std::sync::Arc;

use load::Failure;
use pliantdb_core::sync::Mutex;
use serde::Deserialize;

use super::Shared;
use super::command::{Command, DATABASE, LEDGER};
use super::http::{Connection, Request};
use super::writer::Writer;
use crate::history::Entry;

/// Concurrent readers per node.
const READERS: u32 = 4;
const PAGE_SIZE: usize = 1000;

/// Reads every object from every node. These reads join the history and must be linearizable too.
///
/// # Errors
/// If a reader task panics.
pub async fn objects(shared: &Arc<Shared>) -> Result<(), Failure> {
    let mut running = Vec::new();
    for node in 0..shared.endpoints.len() {
        let pending: Arc<Mutex<VecDeque<String>>> = Arc::new(Mutex::new(shared.recorder.keys().into()));
        for reader in 0..READERS {
            let number = 10_000 + u32::try_from(node)? * READERS + reader;
            let (mut client, pending) = (Writer::pinned(shared, number, node), Arc::clone(&pending));
            running.push(tokio::spawn(async move {
                let next = || pending.lock().pop_front();
                while let Some(key) = next() {
                    let command = match key.split_once('/') {
                        Some(("documents", id)) => Command::Get { id: id.to_owned() },
                        Some(("numbers", key)) => Command::Read { key: key.to_owned() },
                        _ => continue,
                    };
                    client.step(&command).await;
                }
            }));
        }
    }
    for reader in running {
        reader.await?;
    }
    Ok(())
}

/// Reads the ledger from every node.
///
/// # Errors
/// If a node does not return it.
pub async fn ledger(shared: &Arc<Shared>) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Page {
        documents: Vec<Document>,
        next: Option<String>,
    }
    #[derive(Deserialize)]
    struct Document {
        id: String,
        revision: String,
        body: Contents,
    }
    #[derive(Deserialize)]
    struct Contents {
        value: i64,
    }
    for endpoint in &shared.endpoints {
        let mut connection = Connection::open(endpoint.http(), &shared.token).await?;
        let mut after = String::new();
        loop {
            let request = Request::get(format!("/v1/{DATABASE}/{LEDGER}?limit={PAGE_SIZE}{after}"));
            let response = connection.round_trip(&request).await?;
            let page: Page = serde_json::from_slice(&response.body).map_err(|error| {
                format!(
                    "{} responded {} to {}: {error}",
                    endpoint.name, response.status, request.path
                )
            })?;
            for document in page.documents {
                shared.recorder.entry(&Entry {
                    node: endpoint.name.clone(),
                    id: document.id,
                    revision: document.revision,
                    value: document.body.value,
                });
            }
            match page.next {
                Some(next) => after = format!("&after={next}"),
                None => break,
            }
        }
    }
    Ok(())
}
