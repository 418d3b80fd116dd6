//! Opens each local replica as a database. Code that holds such a database, like a custom API handler or a view build,
//! writes through the router, because leadership may change while it runs.

use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster_member::Services;
use pliantdb_core::{Error, GroupId, Message, Operation, Subslot};
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::store::StoreError;
use pliantdb_storage::internal::{Done, Proposer, StateStore};
use pliantdb_storage::{Apis, Database, StorageError};

use super::{ClusterNode, maintenance};
use crate::cluster::router::{Group, Groups, rpc};
use crate::execution::schemas::Schemas;
use crate::limits::memory::MemoryBudget;

/// The running node. It is set late, because replicas open before the node has started.
#[derive(Clone, Default)]
struct NodeLink(Arc<OnceLock<Weak<ClusterNode>>>);

impl NodeLink {
    fn get(&self) -> Option<Arc<ClusterNode>> {
        self.0.get()?.upgrade()
    }
}

/// State that must exist before the member starts, because the member reports its replicas while it opens.
#[derive(Clone)]
pub(crate) struct ReplicaContext {
    pub(super) groups: Arc<Groups>,
    pub(crate) schemas: Arc<Schemas>,
    apis: Arc<Apis>,
    link: NodeLink,
}

impl ReplicaContext {
    pub(crate) fn new(apis: Apis, schemas: Arc<Schemas>) -> Self {
        Self {
            groups: Arc::default(),
            schemas,
            apis: Arc::new(apis),
            link: NodeLink::default(),
        }
    }

    pub(super) fn connect(&self, node: &Arc<ClusterNode>) {
        self.link.0.get_or_init(|| Arc::downgrade(node));
    }

    /// The handler for requests from other nodes.
    pub(crate) fn services(&self, budget: MemoryBudget) -> Services {
        let link = self.link.clone();
        Services::new(move |from, request: Bytes| {
            let (node, budget) = (link.get(), budget.clone());
            async move {
                match node {
                    Some(node) => node.serve_rpc(&budget, from, &request).await,
                    None => {
                        rpc::encode_failure(&Failure::retryable("the node is starting".to_owned())).into()
                    }
                }
            }
        })
    }

    fn open(&self, state: &GroupState<StateStore>) -> Result<(), Error> {
        let (group, link) = (state.group(), self.link.clone());
        let database =
            state.shard_database(Arc::new(RoutedProposer { group, link }), Arc::clone(&self.apis))?;
        self.schemas.register_with(&database)?;
        self.groups.set_database(group, Some(database.clone().into()));
        if let Some(node) = self.link.get() {
            node.start_recovery(self.groups.get(group), &database);
        }
        Ok(())
    }
}

impl ClusterNode {
    /// Starts the recovery of a shard's transactions. A second task for the same replica is harmless.
    pub(super) fn start_recovery(&self, group: Arc<Group>, database: &Database) {
        if let Some(shard) = database.shard() {
            let recovery =
                Arc::clone(&self.router).resolve_abandoned_transactions(group, Arc::clone(shard.monitor()));
            self.runtime
                .spawn(self.stop.clone().run_until_cancelled_owned(recovery));
        }
    }
}

impl StateObserver<StateStore> for ReplicaContext {
    fn opened(&mut self, state: &GroupState<StateStore>) {
        if let Err(error) = self.open(state) {
            tracing::error!(group = %state.group(), %error, "Failed to open the local replica as a database");
        }
    }

    fn closing(&mut self, group: GroupId) {
        self.groups.set_database(group, None);
    }
}

struct RoutedProposer {
    group: GroupId,
    link: NodeLink,
}

impl Proposer for RoutedProposer {
    fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError> {
        self.submit(operation, done).map(Ok)
    }

    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        let node = self.link.get().ok_or(StorageError::Busy)?;
        let (group, time_limit) = (
            node.router.groups.get(self.group),
            maintenance::proposal_timeout(),
        );
        node.runtime.clone().spawn(async move {
            let proposed =
                maintenance::wait_bounded(time_limit, &node.stop, node.router.propose(&group, operation))
                    .await;
            let proposed = proposed
                .unwrap_or_else(|| Err(Failure::Ambiguous("stopped waiting for the proposal".to_owned())));
            done(proposed.map_err(storage_error).and_then(|outcome| Ok(outcome?)));
        });
        Ok(())
    }

    fn check_room(&self, bytes: usize) -> Result<(), StorageError> {
        self.link
            .get()
            .map_or(Ok(()), |node| node.member().check_disk_space(bytes))
    }

    fn apply_version(&self) -> u16 {
        let catalog = self.link.get().and_then(|node| node.catalog().ok());
        catalog.map_or(1, |catalog| catalog.meta.apply_version())
    }

    fn shard_starts(&self) -> Option<Vec<Subslot>> {
        let catalog = self.link.get()?.catalog().ok()?;
        let map = catalog.map_of(self.group)?;
        Some(map.ranges().into_iter().map(|(slots, _)| slots.start).collect())
    }

    /// The local database has already delivered the message to its own subscribers.
    fn publish_elsewhere(&self, message: &Message) -> u64 {
        let Some(node) = self.link.get() else { return 0 };
        let (group, message, (done, published)) = (self.group, message.clone(), sync_channel(1));
        let local = node.deliver_to_clients(group, &message);
        node.runtime
            .clone()
            .spawn(async move { done.send(node.publish_to_others(group, message).await) });
        local + published.recv().unwrap_or(0)
    }
}

fn storage_error(failure: Failure) -> StorageError {
    let reason = StoreError::Engine(failure.to_string());
    match failure {
        Failure::NotLeader(_) | Failure::Retryable(_) | Failure::Rejected(Error::Unavailable(_)) => {
            StorageError::Busy
        }
        // An operation with an oversized response was applied, but its result is unknown here.
        Failure::Ambiguous(_) | Failure::Rejected(Error::AnswerTooLarge { .. }) => {
            StorageError::Commit(reason)
        }
        Failure::Rejected(Error::DiskFull(reason)) => StorageError::Store(StoreError::NoSpace(reason)),
        Failure::Rejected(_) | Failure::SessionEnded => StorageError::Store(reason),
    }
}
