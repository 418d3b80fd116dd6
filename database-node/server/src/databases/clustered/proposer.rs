//! Proposes a database's operations to its group's log.

use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock, Weak};

use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::{NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster_driver::{Handle, Stopped};
use pliantdb_cluster_member::DiskSpaceMonitor;
use pliantdb_core::{Error, GroupId, Message, Operation, Outcome};
use pliantdb_storage::store::StoreError;
use pliantdb_storage::{Done, Proposer, StateStore, StorageError};

use super::groups::{Group, GroupHints};
use super::retry::{RetryBudget, RetrySafety};
use super::rpc::{PeerRequest, PeerResponse};
use super::{AttemptError, Clustered, maintenance};

/// The parts of the node that a proposer needs. They are set late, because replicas open before the node has started.
pub(super) struct NodeLink {
    pub(super) handle: Handle<StateStore>,
    pub(super) disk: DiskSpaceMonitor,
    pub(super) cluster: Weak<Clustered>,
}

/// Submits a database's operations to its group.
pub(super) struct GroupProposer {
    pub(super) group: GroupId,
    pub(super) hints: Arc<GroupHints>,
    pub(super) link: Arc<OnceLock<NodeLink>>,
}

impl GroupProposer {
    fn request(&self, operation: Operation) -> NodeRequest {
        let group = self.group;
        NodeRequest::Write { group, operation }
    }

    fn callback(&self, done: Done) -> impl FnOnce(Result<NodeResponse, Stopped>) + Send + 'static {
        let hints = Arc::clone(&self.hints);
        move |response| done(outcome(response, &hints))
    }
}

impl Proposer for GroupProposer {
    fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError> {
        let Some(link) = self.link.get() else {
            return Err(StorageError::Busy);
        };
        let submitted = link
            .handle
            .try_request(self.request(operation), self.callback(done));
        if let Err((_, done)) = submitted {
            done(Ok(NodeResponse::Refused(Refusal::Busy(
                "too many writes are waiting",
            ))));
        }
        Ok(Ok(()))
    }

    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        let Some(link) = self.link.get() else {
            return Err(StorageError::Busy);
        };
        let submitted = link
            .handle
            .try_request(self.request(operation), self.callback(done));
        if let Err((request, done)) = submitted {
            // This thread may block.
            done(link.handle.request(request));
        }
        Ok(())
    }

    fn execute(&self, operation: Operation) -> Result<Outcome, StorageError> {
        let cluster = self.link.get().and_then(|link| link.cluster.upgrade());
        let cluster = cluster.ok_or(StorageError::Busy)?;
        let (done, outcome) = sync_channel(1);
        let (group, node, time_limit) = (self.group, Arc::clone(&cluster), maintenance::proposal_timeout());
        cluster.runtime.spawn(async move {
            let proposed = node.propose(group, operation);
            let proposed = maintenance::wait_bounded(time_limit, &node.stop, proposed).await;
            // The operation may already have been proposed.
            let unknown =
                || StorageError::Commit(StoreError::Engine("stopped waiting for the proposal".to_owned()));
            // Fails only if the caller is gone.
            let _ = done.send(proposed.unwrap_or_else(|| Err(unknown())));
        });
        outcome.recv().map_err(|_| StorageError::Closed)?
    }

    fn check_room(&self, bytes: usize) -> Result<(), StorageError> {
        self.link
            .get()
            .map_or(Ok(()), |link| link.disk.check(bytes, false))
    }

    fn publish_elsewhere(&self, message: &Message) -> u64 {
        let cluster = self.link.get().and_then(|link| link.cluster.upgrade());
        cluster.map_or(0, |cluster| cluster.publish_and_wait(self.group, message))
    }
}

impl Clustered {
    /// Proposes an operation on whichever node leads the group, because leadership may change during a long request.
    async fn propose(&self, group: GroupId, operation: Operation) -> Result<Outcome, StorageError> {
        let group = self.groups.get(group);
        let mut retry = RetryBudget::new();
        loop {
            let other = group.hints.leader().filter(|leader| *leader != self.node);
            let proposed = match other {
                None => {
                    self.propose_local(group.id, &group.hints, operation.clone())
                        .await
                }
                Some(node) => self.propose_remote(node, &group, operation.clone()).await,
            };
            let failure = match proposed {
                Err(AttemptError::Fatal(Error::Rejected(rejection))) => {
                    // The caller will read the state that caused the rejection. The rejection stands even if catching
                    // up fails.
                    let _ = self.wait_for_local_apply(&group, other).await;
                    return Err(rejection.into());
                }
                Ok(outcome) => return self.wait_for_local_apply(&group, other).await.map(|()| outcome),
                Err(failure) => failure,
            };
            if let AttemptError::NotLeader(leader) = &failure {
                group.hints.set_leader(*leader);
            }
            retry
                .wait(failure, RetrySafety::NonIdempotent)
                .await
                .map_err(|error| {
                    let reason = StoreError::Engine(error.to_string());
                    match error {
                        // The operation may have been applied, but its result is unknown here.
                        Error::UnknownOutcome(_) | Error::AnswerTooLarge { .. } => {
                            StorageError::Commit(reason)
                        }
                        Error::Unavailable(_) => StorageError::Busy,
                        Error::DiskFull(reason) => StorageError::Store(StoreError::NoSpace(reason)),
                        _ => StorageError::Store(reason),
                    }
                })?;
        }
    }

    /// Waits until the local replica has applied a proposal made through another node, because the proposer then reads
    /// locally. Does nothing if the replica has been removed.
    async fn wait_for_local_apply(&self, group: &Group, by: Option<NodeId>) -> Result<(), StorageError> {
        if by.is_none() || group.database().is_none() {
            return Ok(());
        }
        match self.catch_up_with_leader(group).await {
            Err(error) if group.database().is_some() => {
                let reason =
                    format!("the operation was committed, but the local replica has not applied it: {error}");
                Err(StorageError::Commit(StoreError::Engine(reason)))
            }
            _ => Ok(()),
        }
    }

    /// Proposes an operation locally. Fails unless this node leads the group.
    pub(super) async fn propose_local(
        &self,
        group: GroupId,
        hints: &GroupHints,
        operation: Operation,
    ) -> Result<Outcome, AttemptError> {
        let response = self
            .handle
            .request_async(NodeRequest::Write { group, operation })
            .await;
        outcome(response, hints).map_err(|error| match error {
            StorageError::Busy => match hints.leader() {
                Some(leader) if leader != self.node => AttemptError::NotLeader(Some(leader)),
                Some(_) => AttemptError::Retryable(error.to_string()),
                None => AttemptError::NotLeader(None),
            },
            StorageError::Commit(reason) => AttemptError::UnknownOutcome(reason.to_string()),
            error => AttemptError::Fatal(error.into()),
        })
    }

    async fn propose_remote(
        &self,
        node: NodeId,
        group: &Group,
        operation: Operation,
    ) -> Result<Outcome, AttemptError> {
        let request = PeerRequest::Propose {
            group: group.id,
            operation,
        };
        match self.call_in_group(node, group, &request).await? {
            PeerResponse::Proposed(result) => {
                result.map_err(|rejection| AttemptError::Fatal(rejection.into()))
            }
            _ => Err(AttemptError::Fatal(Error::unexpected_response())),
        }
    }
}

/// Converts the response to a proposal. [`StorageError::Busy`] means that it was not applied, and can be retried later
/// or on another node.
fn outcome(response: Result<NodeResponse, Stopped>, hints: &GroupHints) -> Result<Outcome, StorageError> {
    let failed = |reason: String| StorageError::Store(StoreError::Engine(reason));
    let unknown = |reason: String| StorageError::Commit(StoreError::Engine(reason));
    match response {
        Ok(NodeResponse::Written { at, result }) => {
            hints.record_position(at);
            Ok(result?)
        }
        Ok(NodeResponse::Refused(refusal)) => {
            hints.record_refusal(&refusal);
            Err(match refusal {
                Refusal::NotLeader { .. } | Refusal::Busy(_) | Refusal::UnknownGroup(_) => StorageError::Busy,
                Refusal::OutcomeUnknown => unknown(refusal.to_string()),
                Refusal::DiskFull => StorageError::Store(StoreError::NoSpace(refusal.to_string())),
                refusal => failed(refusal.to_string()),
            })
        }
        Ok(_) => Err(failed("unexpected response to a proposal".to_owned())),
        Err(stopped) => Err(unknown(stopped.to_string())),
    }
}
