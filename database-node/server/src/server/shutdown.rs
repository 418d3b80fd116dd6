//! Graceful shutdown: transfer leadership while still serving, finish requests in flight, close the storage.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Running;

/// How long an HTTP connection may send one more request after the listener has closed.
const LINGER: Duration = Duration::from_secs(1);

/// The end of the shutdown timeout that is kept for responding to the callers of unfinished tasks.
const RESPONSE_TIME: Duration = Duration::from_secs(3);

impl Running {
    /// How long idle HTTP connections stay open during a shutdown.
    pub(super) fn linger(&self) -> Duration {
        if self.transfer_on_shutdown {
            LINGER.min(self.settings.shutdown_timeout / 4)
        } else {
            Duration::ZERO
        }
    }

    /// Shuts down within the shutdown timeout. `http` resolves when all HTTP connections are closed.
    pub(super) async fn shutdown(mut self, http: impl Future<Output = ()>) {
        let deadline = Instant::now() + self.settings.shutdown_timeout;
        self.app
            .dispatcher()
            .end_task_waits(deadline.into_std() - RESPONSE_TIME.min(self.settings.shutdown_timeout));
        self.app.start_draining();
        self.transfer_leadership().await;
        self.app.stop();
        self.stop.cancel();
        let cluster = self.app.cluster.as_ref().filter(|_| self.transfer_on_shutdown);
        let finished = async {
            tokio::join!(http, self.app.websockets.shutdown(), async {
                let _ = (&mut self.quic).await;
            });
            // After the requests, because they may wait for tasks.
            if let Some(worker) = self.worker.take() {
                worker.stop(deadline).await;
            }
            self.app.databases.broker().inspect(|broker| broker.close());
            // Last, because local requests may depend on this node's replies to others.
            if let Some(cluster) = cluster {
                cluster.member().network().drain().await;
            }
        };
        if timeout_at(deadline, finished).await.is_err() {
            tracing::warn!("The shutdown timeout expired; aborting the requests in flight");
            self.quic.abort();
        }
        self.worker = None;
        self.watchers.clear();
        self.app.databases.close().await;
    }

    /// Takes about half of the shutdown timeout at most. The rest is for requests in flight.
    async fn transfer_leadership(&self) {
        let mut budget = self.settings.shutdown_timeout / 2;
        if let Some(cluster) = self.app.cluster.as_ref().filter(|_| self.transfer_on_shutdown) {
            let start = Instant::now();
            cluster.promote_successor(budget).await;
            // Groups with other voters need a few round trips, even if the promotion used up the budget.
            budget = budget.saturating_sub(start.elapsed()).max(budget / 8);
        }
        if let Some(node) = self.app.databases.cluster_node() {
            node.transfer_leadership(budget).await;
        }
    }
}
