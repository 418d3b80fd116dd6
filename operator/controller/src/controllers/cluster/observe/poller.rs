//! Polls the nodes of idle clusters, because no Kubernetes watch reports changes inside a database, such as a new
//! leader. The poller never calls the API server. It triggers a reconciliation only when the nodes disagree with the
//! last status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::channel::mpsc;
use futures::{Stream, StreamExt, stream};
use kube::runtime::reflector::ObjectRef;
use pliant_crds::{Mode, PliantCluster};
use pliantdb_core::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until};

use crate::controllers::cluster::rebalance::Digest;
use crate::controllers::cluster::status::integrity::IntegrityDigest;
use crate::controllers::cluster::status::members::MembershipStatus;
use crate::nodes::{Address, NodeClient, NodeReport};
use crate::runtime::intervals;

const CONCURRENCY: usize = 16;

/// A cluster's namespace and name.
type Key = (String, String);

/// The clusters to poll, and the channel that triggers reconciliations.
pub struct StatusPoller {
    clusters: Mutex<BTreeMap<Key, Arc<PollTarget>>>,
    trigger: mpsc::UnboundedSender<ObjectRef<PliantCluster>>,
}

/// A cluster to poll, with its last reported state.
pub struct PollTarget {
    pub client: NodeClient,
    pub nodes: Vec<Address>,
    /// The mode in the spec.
    pub desired: Mode,
    pub reported: MembershipStatus,
    pub integrity: IntegrityDigest,
    /// The state of rebalancing that was reported; `None` if it needs another attempt.
    pub rebalance: Option<Digest>,
    /// Counts the polls, from any start.
    pub polls: AtomicUsize,
}

impl StatusPoller {
    /// Returns the poller and the stream of clusters to reconcile.
    pub fn new() -> (Self, mpsc::UnboundedReceiver<ObjectRef<PliantCluster>>) {
        let (trigger, triggers) = mpsc::unbounded();
        let clusters = Mutex::default();
        (Self { clusters, trigger }, triggers)
    }

    /// Adds or updates a cluster.
    pub fn register(&self, namespace: &str, name: &str, target: PollTarget) {
        self.lock()
            .insert((namespace.into(), name.into()), Arc::new(target));
    }

    pub fn forget(&self, namespace: &str, name: &str) {
        self.lock().remove(&(namespace.into(), name.into()));
    }

    /// Polls forever.
    pub async fn run(&self) {
        schedule(|| self.lock().keys().cloned().collect())
            .for_each_concurrent(CONCURRENCY, |key| self.poll(key))
            .await;
    }

    async fn poll(&self, key: Key) {
        // A reconciliation may have replaced or removed the target since the round began.
        let target = self.lock().get(&key).cloned();
        if let Some(target) = target
            && !target.is_unchanged().await
        {
            let (namespace, name) = key;
            // The receiver is dropped only at shutdown.
            let _ = self
                .trigger
                .unbounded_send(ObjectRef::new(&name).within(&namespace));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<PollTarget>>> {
        // Poisoning is harmless: every update leaves the map consistent.
        self.clusters.lock()
    }
}

/// Yields every key once per polling interval, in spaced batches. Each poll makes a TLS handshake on the
/// operator's only thread, so polling hundreds of clusters at once would stall the reconciliations.
fn schedule<K: Clone>(keys: impl FnMut() -> Vec<K>) -> impl Stream<Item = K> {
    let rounds = stream::repeat_with(keys).flat_map(|keys| {
        let due = |index: usize| intervals::POLL_NODES.mul_f64(index as f64 / keys.len() as f64);
        let batches = (0..).step_by(CONCURRENCY).zip(keys.chunks(CONCURRENCY));
        let mut batches: Vec<_> = batches
            .map(|(index, batch)| (due(index), batch.to_vec()))
            .collect();
        // The empty batch makes the round last a whole interval.
        batches.push((intervals::POLL_NODES, Vec::new()));
        let began = Instant::now();
        stream::iter(batches).then(move |(due, batch)| async move {
            sleep_until(began + due).await;
            batch
        })
    });
    rounds.flat_map(stream::iter)
}

impl PollTarget {
    /// Whether a node that has the meta leader's view agrees with the reported state. Each poll starts with the next node,
    /// because a node reports only its own disk.
    async fn is_unchanged(&self) -> bool {
        let first = self.polls.fetch_add(1, Ordering::Relaxed) % self.nodes.len().max(1);
        for node in self.nodes.iter().cycle().skip(first).take(self.nodes.len()) {
            match self.client.report(node).await {
                NodeReport::Member(status) if status.supervised => {
                    if self.rebalance.is_none()
                        || status.disk_full
                        || IntegrityDigest::of(&status) != self.integrity
                        || !status.unhealthy().is_empty()
                        || MembershipStatus::of(&status, self.desired, &self.reported) != self.reported
                    {
                        return false;
                    }
                    return Digest::poll(&self.client, node, &status).await.ok() == self.rebalance;
                }
                _ => {}
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The first `count` keys of the schedule, each with the time at which it is due.
    async fn due(keys: impl FnMut() -> Vec<usize>, count: usize) -> Vec<(usize, Duration)> {
        let began = Instant::now();
        let due = schedule(keys).map(|key| (key, began.elapsed()));
        due.take(count).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn every_cluster_is_polled_once_per_interval_in_spaced_batches() {
        for clusters in [1, CONCURRENCY, CONCURRENCY + 1, 500] {
            let due = due(|| (0..clusters).collect(), 2 * clusters).await;
            let (first, second) = due.split_at(clusters);
            assert!(first.iter().map(|(key, _)| *key).eq(0..clusters));
            for (first, second) in first.iter().zip(second) {
                assert_eq!(*second, (first.0, first.1 + intervals::POLL_NODES));
            }
            for window in first.windows(CONCURRENCY + 1) {
                assert!(window[CONCURRENCY].1 >= window[0].1 + intervals::POLL_NODES / 32);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_cluster_is_polled_after_one_interval() {
        let mut rounds = [vec![], vec![7]].into_iter();
        let due = due(|| rounds.next().unwrap(), 1).await;
        assert_eq!(due, [(7, intervals::POLL_NODES)]);
    }
}
