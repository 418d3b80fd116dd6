//! Looks at clusters at rest from time to time: the nodes change leaders by themselves, and no watch of Kubernetes tells of
//! it. It asks the nodes, never the API server, and wakes the controller only when something is not as it was reported.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::mpsc;
use futures::{StreamExt, stream};
use kube::runtime::reflector::ObjectRef;
use pliant_crds::{Mode, PliantCluster};

use super::members::Reported;
use super::rebalance::Digest;
use crate::nodes::{Address, NodeClient, Standing};

/// How often each cluster is looked at.
const INTERVAL: Duration = Duration::from_secs(10);
/// How many clusters are looked at at the same time.
const AT_ONCE: usize = 16;

/// What is looked at.
pub struct Lookout {
    clusters: Mutex<HashMap<(String, String), Arc<Watched>>>,
    wake: mpsc::UnboundedSender<ObjectRef<PliantCluster>>,
}

/// A cluster, and what was last reported of it.
pub struct Watched {
    /// How its nodes are asked.
    pub client: NodeClient,
    /// Where they are.
    pub nodes: Vec<Address>,
    /// The mode that its spec asks for.
    pub desired: Mode,
    /// What was reported.
    pub reported: Reported,
    /// The state of rebalancing that was reported; `None` if it needs another attempt.
    pub rebalance: Option<Digest>,
}

impl Lookout {
    /// One that wakes the controller by the receiver.
    pub fn new() -> (Self, mpsc::UnboundedReceiver<ObjectRef<PliantCluster>>) {
        let (wake, woken) = mpsc::unbounded();
        let clusters = Mutex::default();
        (Self { clusters, wake }, woken)
    }

    /// Notes what was reported of a cluster.
    pub fn note(&self, namespace: &str, name: &str, watched: Watched) {
        self.lock()
            .insert((namespace.into(), name.into()), Arc::new(watched));
    }

    /// Forgets a cluster that is gone.
    pub fn forget(&self, namespace: &str, name: &str) {
        self.lock().remove(&(namespace.into(), name.into()));
    }

    /// Looks, for ever.
    pub async fn run(&self) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let clusters: Vec<_> = self
                .lock()
                .iter()
                .map(|(key, watched)| (key.clone(), Arc::clone(watched)))
                .collect();
            let looking = stream::iter(clusters)
                .map(|(key, watched)| async move { (!watched.is_as_reported().await).then_some(key) });
            let changed = looking.buffer_unordered(AT_ONCE).filter_map(std::future::ready);
            changed
                .for_each(|(namespace, name)| {
                    // The controller ends only with the process.
                    let _ = self.wake.unbounded_send(ObjectRef::new(&name).within(&namespace));
                    std::future::ready(())
                })
                .await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, String), Arc<Watched>>> {
        // The map is whole between any two statements, also where a thread ended in a panic.
        self.clusters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watched {
    /// Whether the first node that knows how the others are says what was reported.
    async fn is_as_reported(&self) -> bool {
        for node in &self.nodes {
            match self.client.standing(node).await {
                Standing::Member(status) if status.supervised => {
                    if self.rebalance.is_none()
                        || Reported::of(&status, self.desired, &self.reported) != self.reported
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
