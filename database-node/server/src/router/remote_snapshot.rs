//! Remote snapshots. A node with a replica holds a snapshot and serves reads from it for a node without one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Error, Request, Response};
use pliantdb_storage::AsyncDatabaseSnapshot;

use super::{Router, rpc};
use crate::executor::read_snapshot;

/// Limited because each snapshot pins disk space.
const MAX_SNAPSHOTS: usize = 1024;

/// How long a snapshot is held until the requester confirms that it received the number.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The snapshots that this node holds for other nodes.
pub(crate) struct HostedSnapshots {
    snapshots: Mutex<State>,
    /// The maximum age of a snapshot, in case its requester has failed.
    lifetime: Duration,
}

#[derive(Default)]
struct State {
    by_number: HashMap<u64, Entry>,
    last: u64,
    is_closed: bool,
}

struct Entry {
    snapshot: AsyncDatabaseSnapshot,
    created: Instant,
    /// Whether the requester has confirmed that it received the number.
    is_confirmed: bool,
}

impl HostedSnapshots {
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self {
            snapshots: Mutex::new(State {
                // Random, so that a number from before a restart does not match another snapshot.
                last: uuid::Uuid::now_v7().as_u64_pair().1 >> 1,
                ..State::default()
            }),
            lifetime,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.snapshots.lock()
    }

    /// Holds a snapshot for another node and returns its number.
    pub(crate) fn insert(&self, snapshot: AsyncDatabaseSnapshot) -> Result<u64, Error> {
        self.remove_expired();
        let mut state = self.state();
        if state.is_closed {
            return Err(Error::Closed);
        }
        if state.by_number.len() >= MAX_SNAPSHOTS {
            return Err(Error::Unavailable(format!(
                "the node has reached its limit of {MAX_SNAPSHOTS} snapshots held for other nodes: release some, or \
                 connect to a node that has a replica"
            )));
        }
        state.last += 1;
        let number = state.last;
        let entry = Entry {
            snapshot,
            created: Instant::now(),
            is_confirmed: false,
        };
        state.by_number.insert(number, entry);
        Ok(number)
    }

    /// Records the requester's confirmation. Returns whether the snapshot still exists.
    pub(crate) fn confirm(&self, number: u64) -> bool {
        let mut state = self.state();
        let entry = state.by_number.get_mut(&number);
        entry.map(|entry| entry.is_confirmed = true).is_some()
    }

    pub(crate) async fn read(&self, number: u64, request: Request) -> Result<Response, Error> {
        let snapshot = self
            .state()
            .by_number
            .get(&number)
            .map(|entry| entry.snapshot.clone());
        match snapshot {
            Some(snapshot) => read_snapshot(&snapshot, request).await,
            None => Err(unavailable("it expired, or the node restarted")),
        }
    }

    pub(crate) fn remove(&self, number: u64) -> Option<AsyncDatabaseSnapshot> {
        self.state().by_number.remove(&number).map(|entry| entry.snapshot)
    }

    pub(crate) fn remove_expired(&self) {
        let is_wanted = |entry: &Entry| {
            let max_age = if entry.is_confirmed {
                self.lifetime
            } else {
                CONFIRM_TIMEOUT.min(self.lifetime)
            };
            entry.created.elapsed() < max_age
        };
        self.state().by_number.retain(|_, entry| is_wanted(entry));
    }

    /// Releases all snapshots and refuses new ones.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.is_closed = true;
        state.by_number.clear();
    }
}

/// A snapshot on another node. Dropping the handle releases it.
pub(crate) struct RemoteSnapshot {
    router: Arc<Router>,
    node: NodeId,
    number: u64,
    runtime: tokio::runtime::Handle,
}

impl RemoteSnapshot {
    /// Confirms a new snapshot to the node that holds it. Fails if that node is unreachable.
    pub(crate) async fn new(router: Arc<Router>, node: NodeId, number: u64) -> Result<Self, Error> {
        let remote = Self {
            router,
            node,
            number,
            runtime: tokio::runtime::Handle::current(),
        };
        let exists = remote.call(rpc::HoldSnapshot { number }).await?;
        exists
            .then_some(remote)
            .ok_or_else(|| unavailable("it has been released"))
    }

    /// Fails with [`Error::Unavailable`] if the node that holds the snapshot is unreachable.
    pub(crate) async fn read(&self, request: Request) -> Result<Response, Error> {
        let number = self.number;
        self.call(rpc::ReadSnapshot { number, request })
            .await?
            .0
            .into_response()
    }

    async fn call<R: rpc::Rpc>(&self, request: R) -> Result<R::Response, Error> {
        let response = self.router.peers.call(self.node, &request).await;
        response.map_err(|failure| match failure {
            Failure::Rejected(error) => error,
            failure => unavailable(&failure.to_string()),
        })
    }
}

impl Drop for RemoteSnapshot {
    fn drop(&mut self) {
        let (router, node, number) = (Arc::clone(&self.router), self.node, self.number);
        // If this fails, the snapshot expires.
        self.runtime
            .spawn(async move { router.peers.call(node, &rpc::ReleaseSnapshot { number }).await });
    }
}

fn unavailable(reason: &str) -> Error {
    Error::Unavailable(format!(
        "the node that holds the snapshot cannot read it: {reason}; take a new one"
    ))
}
