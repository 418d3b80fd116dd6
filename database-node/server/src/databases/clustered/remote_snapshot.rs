//! Remote snapshots. A node with a replica holds a snapshot and serves reads from it for a node without one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_cluster::NodeId;
use pliantdb_cluster_transport::RequestError;
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Error, Request, Response};
use pliantdb_storage::AsyncDatabaseSnapshot;

use super::Clustered;
use super::rpc::{PeerRequest, PeerResponse, WorkOutput, response_too_large};
use crate::databases::read_snapshot;

/// Limited because each snapshot pins disk space.
const MAX_SNAPSHOTS: usize = 1024;

/// How long a snapshot is held until the requester confirms that it received the number.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The snapshots that this node holds for other nodes.
pub(super) struct HostedSnapshots {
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
    pub(super) fn new(lifetime: Duration) -> Self {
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
    pub(super) fn insert(&self, snapshot: AsyncDatabaseSnapshot) -> Result<u64, Error> {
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
    pub(super) fn confirm(&self, number: u64) -> bool {
        let mut state = self.state();
        let entry = state.by_number.get_mut(&number);
        entry.map(|entry| entry.is_confirmed = true).is_some()
    }

    pub(super) async fn read(&self, number: u64, request: Request) -> Result<Response, Error> {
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

    pub(super) fn remove(&self, number: u64) -> Option<AsyncDatabaseSnapshot> {
        self.state().by_number.remove(&number).map(|entry| entry.snapshot)
    }

    pub(super) fn remove_expired(&self) {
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
    pub(super) fn close(&self) {
        let mut state = self.state();
        state.is_closed = true;
        state.by_number.clear();
    }
}

/// A snapshot on another node. Dropping the handle releases it.
pub(crate) struct RemoteSnapshot {
    cluster: Arc<Clustered>,
    node: NodeId,
    number: u64,
}

impl RemoteSnapshot {
    /// Confirms a new snapshot to the node that holds it. Fails if that node is unreachable.
    pub(super) async fn new(cluster: Arc<Clustered>, node: NodeId, number: u64) -> Result<Self, Error> {
        let remote = Self {
            cluster,
            node,
            number,
        };
        let rpc = PeerRequest::HoldSnapshot { number };
        match remote.cluster.call(node, &rpc, None).await {
            Ok(PeerResponse::Count(1)) => Ok(remote),
            Ok(_) => Err(unavailable("it has been released")),
            Err(error) => Err(unavailable(&error.to_string())),
        }
    }

    /// Fails with [`Error::Unavailable`] if the node that holds the snapshot is unreachable.
    pub(crate) async fn read(&self, request: Request) -> Result<Response, Error> {
        let number = self.number;
        let rpc = PeerRequest::ReadSnapshot { number, request };
        match self.cluster.call(self.node, &rpc, None).await {
            Ok(PeerResponse::Done(Ok(WorkOutput::Response(response)), _)) => Ok(response),
            Ok(PeerResponse::Done(Err(error), _)) => Err(error),
            Ok(PeerResponse::Retryable(reason)) => Err(unavailable(&reason)),
            Ok(_) => Err(Error::unexpected_response()),
            Err(error @ RequestError::TooLarge { .. }) => Err(Error::invalid(error)),
            Err(RequestError::ResponseTooLarge { length, .. }) => Err(response_too_large(length)),
            Err(error) => Err(unavailable(&error.to_string())),
        }
    }
}

impl Drop for RemoteSnapshot {
    fn drop(&mut self) {
        let (cluster, node) = (Arc::clone(&self.cluster), self.node);
        let rpc = PeerRequest::ReleaseSnapshot { number: self.number };
        let release = async move {
            // If this fails, the snapshot expires.
            let _ = cluster.call(node, &rpc, None).await;
        };
        self.cluster.runtime.spawn(release);
    }
}

fn unavailable(reason: &str) -> Error {
    Error::Unavailable(format!(
        "the node that holds the snapshot cannot read it: {reason}; take a new one"
    ))
}
