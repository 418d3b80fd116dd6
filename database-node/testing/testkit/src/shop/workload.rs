//! Starts and stops the shop's clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use load::rng::Rng;
use pliantdb_core::sync::Mutex;

use super::client::interpret;
use super::generator::Generation;
use super::history::{Action, Call};
use crate::{Balancer, Failure, Outcome, poll};

const RNG_STREAM: u64 = 4000;
/// How long a required request is retried. Longer than any round of faults.
const RETRY_BUDGET: Duration = Duration::from_secs(90);
const BACKOFF: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub struct Config {
    pub database: &'static str,
    /// Whether orders and reviews have `shardBy: customer`.
    pub shard_by: bool,
    pub seed: u64,
    pub clients: usize,
    /// The maximum delay between a client's steps. A step is a write and a read.
    pub max_delay_ms: u64,
}

/// Keeps the history.
pub trait Recorder: Send + Sync {
    /// Nanoseconds since the start of the run.
    fn now(&self) -> u64;
    fn record(&self, call: &Call);
}

/// The shop on one database. Its clients can be stopped and started again.
#[derive(Clone)]
pub struct Workload {
    pub(super) balancer: Balancer,
    pub(super) config: Config,
    pub(super) recorder: Arc<dyn Recorder>,
    steps: Arc<AtomicU64>,
    /// The number of generations that are set up. Locked during a setup.
    generations: Arc<Mutex<u64>>,
}

/// The running clients. Dropping this stops them too.
pub struct Clients {
    running: Vec<Sender<()>>,
    threads: Vec<JoinHandle<Result<(), Failure>>>,
}

impl Clients {
    /// Waits until the clients have stopped.
    pub fn stop(self) -> Result<(), Failure> {
        drop(self.running);
        for thread in self.threads {
            thread.join().map_err(|_| "shop: a client panicked")??;
        }
        Ok(())
    }
}

/// The declared schema, as YAML.
pub fn schema(shard_by: bool) -> String {
    const PLAIN: &str = include_str!("schema.yaml");
    const FIELDS: &str = "    fields:\n      customer: {";
    if shard_by {
        PLAIN.replace(
            FIELDS,
            &format!("    shardBy: customer\n{FIELDS}required: true, "),
        )
    } else {
        PLAIN.to_owned()
    }
}

/// Applies the schema to an existing database, and waits until it is ready.
pub fn apply_schema(balancer: &Balancer, config: Config) -> Result<(), Failure> {
    let path = format!("/v1/{}/_schema", config.database);
    let (yaml, schema) = ([("Content-Type", "application/yaml")], schema(config.shard_by));
    let apply = || interpret(balancer.try_send("POST", &format!("{path}/apply"), &yaml, &schema));
    if let Err(last) = poll(RETRY_BUDGET, BACKOFF, apply, Result::is_ok) {
        return Err(format!("shop: cannot apply the schema: {last:?}").into());
    }
    let status = || interpret(balancer.try_send("GET", &format!("{path}/status"), &[], ""));
    let ready = poll(RETRY_BUDGET, BACKOFF, status, |status| {
        status.as_ref().is_ok_and(|status| status["state"] == "Ready")
    });
    ready
        .map(drop)
        .map_err(|last| format!("shop: the schema is not ready: {last:?}").into())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    SameNode,
    NextNode,
}

impl Workload {
    /// Creates the first products and customers. The database must have the [`schema`].
    pub fn set_up(balancer: Balancer, config: Config, recorder: Arc<dyn Recorder>) -> Result<Self, Failure> {
        let workload = Self {
            balancer,
            config,
            recorder,
            steps: Arc::default(),
            generations: Arc::default(),
        };
        workload.set_up_generation(0, Generation(0))?;
        Ok(workload)
    }

    #[must_use]
    pub fn start(&self) -> Clients {
        let spawn = |number| {
            let (workload, (running, stopped)) = (self.clone(), mpsc::channel());
            (
                running,
                thread::spawn(move || workload.run_client(number, &stopped)),
            )
        };
        let (running, threads) = (0..self.config.clients).map(spawn).unzip();
        Clients { running, threads }
    }

    /// The number of steps that have begun.
    pub fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Reads everything from every node, and probes for leaked locks. No client may be running.
    pub fn run_final_calls(&self) -> Result<(), Failure> {
        let generations = *self.generations.lock();
        for generation in (0..generations).map(Generation) {
            for node in 0..self.balancer.backend_count() {
                self.complete(node, generation, &generation.final_reads(), Retry::SameNode)?;
            }
            self.complete(0, generation, &generation.final_writes(), Retry::NextNode)?;
        }
        Ok(())
    }

    fn run_client(&self, number: usize, stopped: &Receiver<()>) -> Result<(), Failure> {
        let mut rng = Rng::new(self.config.seed, RNG_STREAM + number as u64);
        let mut node = number;
        while stopped.recv_timeout(rng.millis(0, self.config.max_delay_ms)) == Err(RecvTimeoutError::Timeout)
        {
            let step = self.steps.fetch_add(1, Ordering::Relaxed);
            let generation = Generation::of(step);
            self.set_up_generation(node, generation)?;
            let [write, read] = generation.step(step, self.config.shard_by, &mut rng);
            self.call(node, generation, &write);
            // Another node is more likely to miss the write.
            node += 1;
            self.call(node, generation, &read);
        }
        Ok(())
    }

    fn set_up_generation(&self, node: usize, generation: Generation) -> Result<(), Failure> {
        let mut generations = self.generations.lock();
        if *generations == generation.0 {
            // Counted first, so that the other clients do not each repeat a failed setup.
            *generations += 1;
            self.complete(node, generation, &generation.setup(), Retry::NextNode)?;
        }
        Ok(())
    }

    /// Retries each action until it succeeds or conflicts.
    fn complete(
        &self,
        mut node: usize,
        generation: Generation,
        actions: &[Action],
        retry: Retry,
    ) -> Result<(), Failure> {
        let is_definite = |call: &Call| matches!(call.outcome, Outcome::Ok | Outcome::Conflict);
        for action in actions {
            let attempt = || {
                let call = self.call(node, generation, action);
                node += usize::from(retry == Retry::NextNode && !is_definite(&call));
                call
            };
            if let Err(Call { node, reason, .. }) = poll(RETRY_BUDGET, BACKOFF, attempt, is_definite) {
                return Err(format!("shop: {action:?} keeps failing on backend {node}: {reason}").into());
            }
        }
        Ok(())
    }
}
