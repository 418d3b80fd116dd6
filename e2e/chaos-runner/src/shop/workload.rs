//! Starts and stops the shop's clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use load::Failure;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::client::Client;
use super::generator::Generation;
use super::history::Action;
use crate::clients::Shared;
use crate::clients::command::DATABASE;
use crate::clients::http::Request;
use crate::history::Outcome;
use crate::rng::Rng;

const CLIENTS: usize = 8;
const RNG_STREAM: u64 = 4000;
/// The maximum delay between a client's steps.
const MAX_DELAY_MS: u64 = 100;
/// How long a required request is retried. Longer than any round of faults.
const RETRY_BUDGET: Duration = Duration::from_secs(90);
const BACKOFF: Duration = Duration::from_millis(100);

/// The running clients.
pub struct Shop {
    client: Client,
    progress: Arc<Progress>,
    tasks: Vec<JoinHandle<Result<(), Failure>>>,
}

#[derive(Default)]
struct Progress {
    steps: AtomicU64,
    /// The number of generations that are set up. Locked during a setup.
    generations: Mutex<u64>,
}

impl Shop {
    /// Applies the schema and starts the clients. With `shard_by`, the orders have `shardBy: customer`.
    ///
    /// # Errors
    /// If the schema cannot be applied.
    pub async fn start(shared: Arc<Shared>, seed: u64, shard_by: bool) -> Result<Self, Failure> {
        let client = |node| Client {
            shared: Arc::clone(&shared),
            node,
        };
        apply_schema(&client(0), shard_by).await?;
        let progress = Arc::new(Progress::default());
        progress.set_up(&mut client(0), Generation(0)).await?;
        let spawn = |number| {
            let rng = Rng::new(seed, RNG_STREAM + number as u64);
            tokio::spawn(run(client(number), Arc::clone(&progress), shard_by, rng))
        };
        Ok(Self {
            client: client(0),
            tasks: (0..CLIENTS).map(spawn).collect(),
            progress,
        })
    }

    /// Waits until the clients have stopped. Then reads everything from every node, and probes for leaked locks.
    ///
    /// # Errors
    /// If a client has failed, or a request gets no definite response.
    pub async fn finish(mut self) -> Result<(), Failure> {
        for task in self.tasks {
            task.await??;
        }
        let generations = *self.progress.generations.lock().await;
        for generation in (0..generations).map(Generation) {
            for node in 0..self.client.shared.endpoints.len() {
                self.client.node = node;
                complete(
                    &mut self.client,
                    generation,
                    &generation.final_reads(),
                    Retry::SameNode,
                )
                .await?;
            }
            complete(
                &mut self.client,
                generation,
                &generation.final_writes(),
                Retry::NextNode,
            )
            .await?;
        }
        Ok(())
    }
}

impl Progress {
    async fn set_up(&self, client: &mut Client, generation: Generation) -> Result<(), Failure> {
        let mut generations = self.generations.lock().await;
        if *generations == generation.0 {
            // Counted first, so that the other clients do not each repeat a failed setup.
            *generations += 1;
            complete(client, generation, &generation.setup(), Retry::NextNode).await?;
        }
        Ok(())
    }
}

pub(super) fn schema(shard_by: bool) -> String {
    const PLAIN: &str = include_str!("schema.yaml");
    const ORDERS: &str = "    fields:\n      customer: {";
    if shard_by {
        PLAIN.replace(
            ORDERS,
            &format!("    shardBy: customer\n{ORDERS}required: true, "),
        )
    } else {
        PLAIN.to_owned()
    }
}

async fn apply_schema(client: &Client, shard_by: bool) -> Result<(), Failure> {
    let request = Request {
        content_type: Some("application/yaml"),
        ..Request::post(format!("/v1/{DATABASE}/_schema/apply"), schema(shard_by))
    };
    let start = Instant::now();
    while let Err((_, reason)) = client.send(&request).await {
        if start.elapsed() > RETRY_BUDGET {
            return Err(format!("shop: cannot apply the schema: {reason}").into());
        }
        sleep(BACKOFF).await;
    }
    Ok(())
}

async fn run(
    mut client: Client,
    progress: Arc<Progress>,
    shard_by: bool,
    mut rng: Rng,
) -> Result<(), Failure> {
    while !client.shared.is_ending() {
        let step = progress.steps.fetch_add(1, Ordering::Relaxed);
        let generation = Generation::of(step);
        progress.set_up(&mut client, generation).await?;
        let [write, read] = generation.step(step, shard_by, &mut rng);
        client.call(generation, &write).await;
        // Another node is more likely to miss the write.
        client.node += 1;
        client.call(generation, &read).await;
        sleep(rng.millis(0, MAX_DELAY_MS)).await;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    SameNode,
    NextNode,
}

/// Retries each action until it succeeds or conflicts.
async fn complete(
    client: &mut Client,
    generation: Generation,
    actions: &[Action],
    retry: Retry,
) -> Result<(), Failure> {
    for action in actions {
        let start = Instant::now();
        loop {
            let call = client.call(generation, action).await;
            if matches!(call.outcome, Outcome::Ok | Outcome::Conflict) {
                break;
            }
            if start.elapsed() > RETRY_BUDGET {
                return Err(
                    format!("shop: {action:?} keeps failing on {}: {}", call.node, call.reason).into(),
                );
            }
            client.node += usize::from(retry == Retry::NextNode);
            sleep(BACKOFF).await;
        }
    }
    Ok(())
}
