//! Runs the testkit's shop while faults are injected. Requests are not retried, so each attempt is a separate call.

use std::sync::Arc;
use std::time::Duration;

use load::Failure;
use pliantdb_testkit::Balancer;
use pliantdb_testkit::shop::history::Call;
use pliantdb_testkit::shop::workload::{Clients, Config, Recorder, Workload, apply_schema};
use tokio::sync::oneshot;

use crate::clients::Shared;
use crate::clients::command::DATABASE;

/// Clients use all nodes in turn, so a longer timeout would let one paused node stall the shop.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The running shop. Its methods must run on a runtime thread, whose network namespace the clients inherit.
pub struct Shop {
    workload: Workload,
    clients: Clients,
}

impl Shop {
    /// Applies the schema and starts the clients. With `shard_by`, the orders have `shardBy: customer`.
    ///
    /// # Errors
    /// If the schema cannot be applied.
    pub async fn start(shared: Arc<Shared>, seed: u64, shard_by: bool) -> Result<Self, Failure> {
        let mut balancer = Balancer::new(shared.endpoints.iter().map(|endpoint| endpoint.http()));
        balancer.token = Some(shared.token.clone());
        balancer.timeout = TIMEOUT;
        let config = Config {
            database: DATABASE,
            shard_by,
            seed,
            clients: 8,
            max_delay_ms: 100,
        };
        on_thread(move || {
            apply_schema(&balancer, config)?;
            let workload = Workload::set_up(balancer, config, shared)?;
            let clients = workload.start();
            Ok(Self { workload, clients })
        })
        .await
    }

    /// Stops the clients. Then reads everything from every node, and probes for leaked locks.
    ///
    /// # Errors
    /// If a client has failed, or a request gets no definite response.
    pub async fn finish(self) -> Result<(), Failure> {
        let Self { workload, clients } = self;
        on_thread(move || {
            clients.stop()?;
            workload.run_final_calls()
        })
        .await
    }
}

impl Recorder for Shared {
    fn now(&self) -> u64 {
        self.recorder.now()
    }

    fn record(&self, call: &Call) {
        self.recorder.shop_call(call);
    }
}

/// Unlike `spawn_blocking`, this does not delay the exit of an interrupted run.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || drop(sender.send(work())));
    receiver.await?
}
