//! Leases tasks from the broker and runs them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_queue::{TaskKey, WorkerId};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::backend::queue::CompiledFunctions;
use crate::execution::queue_protocol::{MAX_WAIT, Poll, Polled, QueueRequest, QueueResponse};
use crate::protocol::app::App;

/// The delay after a failed poll.
const BACKOFF: Duration = Duration::from_millis(250);
/// How long a worker tries to return its leases. They expire anyway.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// A running worker. Dropping it abandons its tasks.
pub(crate) struct Worker {
    app: Arc<App>,
    id: WorkerId,
    draining: CancellationToken,
    polling: AbortOnDropHandle<()>,
}

impl Worker {
    pub(crate) fn start(app: Arc<App>, concurrency: usize) -> Self {
        let (id, draining) = (rand::random(), CancellationToken::new());
        let state = WorkerState {
            functions: Arc::new(CompiledFunctions::new(app.databases.clone())),
            app: Arc::clone(&app),
            running: HashMap::new(),
            attempts: JoinSet::new(),
            compiling: None,
        };
        let polling = AbortOnDropHandle::new(tokio::spawn(state.run(id, concurrency, draining.clone())));
        Self {
            app,
            id,
            draining,
            polling,
        }
    }

    /// Finishes the running tasks, and returns those that `deadline` interrupts to the queue.
    pub(crate) async fn stop(self, deadline: Instant) {
        self.draining.cancel();
        let _ = timeout_at(deadline - 2 * LEAVE_TIMEOUT, self.polling).await;
        let _ = timeout(
            LEAVE_TIMEOUT,
            self.app.databases.queue(QueueRequest::Leave(self.id)),
        )
        .await;
    }
}

struct WorkerState {
    app: Arc<App>,
    functions: Arc<CompiledFunctions>,
    running: HashMap<TaskKey, AbortHandle>,
    attempts: JoinSet<()>,
    compiling: Option<AbortOnDropHandle<()>>,
}

impl WorkerState {
    async fn run(mut self, worker: WorkerId, concurrency: usize, draining: CancellationToken) {
        for sequence in 0.. {
            if self.count_running() >= concurrency || draining.is_cancelled() {
                let _ = timeout(MAX_WAIT, self.attempts.join_next()).await;
            }
            let (running, is_draining) = (self.count_running(), draining.is_cancelled());
            if is_draining && running == 0 {
                return;
            }
            let poll = Poll {
                worker,
                sequence,
                running: self.running.keys().cloned().collect(),
                capacity: if is_draining {
                    0
                } else {
                    concurrency.saturating_sub(running)
                },
                compiled: self.functions.results(),
            };
            let polling = async {
                let response = self.app.databases.queue(QueueRequest::Poll(poll)).await;
                if let Err(error) = &response {
                    tracing::trace!(%error, "Failed to poll the task queue; retrying");
                    sleep(BACKOFF).await;
                }
                response
            };
            let response = tokio::select! {
                response = polling => response,
                () = draining.cancelled(), if !is_draining => continue,
            };
            if let Ok(QueueResponse::Polled(polled)) = response {
                self.accept(polled);
            }
        }
    }

    fn count_running(&mut self) -> usize {
        while self.attempts.try_join_next().is_some() {}
        self.running.retain(|_, attempt| !attempt.is_finished());
        self.running.len()
    }

    fn accept(
        &mut self,
        Polled {
            leases,
            lost,
            functions,
        }: Polled,
    ) {
        for attempt in lost.iter().filter_map(|key| self.running.remove(key)) {
            attempt.abort();
        }
        for lease in leases {
            let (key, app, functions) = (lease.key(), Arc::clone(&self.app), Arc::clone(&self.functions));
            let attempt = self
                .attempts
                .spawn(async move { app.dispatcher().attempt(app.access(), &functions, lease).await });
            self.running
                .insert(key, attempt)
                .iter()
                .for_each(AbortHandle::abort);
        }
        let missing = self.functions.retain(functions);
        if !missing.is_empty() && self.compiling.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            self.compiling = Some(AbortOnDropHandle::new(tokio::spawn(
                Arc::clone(&self.functions).prepare(missing),
            )));
        }
    }
}
