//! Routes each request to a node that can execute it.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::{Freshness, Refusal};
use pliantdb_cluster_transport::RequestError;
use pliantdb_core::protocol::{DatabaseHandle, SchemaOffer};
use pliantdb_core::{
    CollectionName, Consistency, DatabaseName, Document, DocumentId, Error, GroupId, Position, Rejection,
    Request, RequestId, Response, TakeSnapshot,
};
use pliantdb_storage::{AsyncDatabase, Found};
use tokio::time::{sleep, timeout};

use super::groups::Group;
use super::remote_snapshot::RemoteSnapshot;
use super::retry::{GeneratedId, RetryBudget, RetrySafety};
use super::rpc::{
    ForwardedRequest, PeerRequest, PeerResponse, RequestClass, Work, WorkOutput, decode, encode,
    response_too_large,
};
use super::rpc_handler::UNKNOWN_REQUEST;
use super::{AttemptError, Clustered};
use crate::databases::{HeldSnapshot, RequestOptions, outdated_node, read_collections};
use crate::executor::{MAX_PAGE_BYTES, too_large};

const RPC_TIMEOUT: Duration = Duration::from_secs(90);
/// Caps a forwarded long poll, because the number of concurrent long polls between nodes is limited.
const MAX_FORWARDED_WAIT: Duration = Duration::from_secs(1);
/// How long to keep waiting for a response after the target has lost leadership.
const DEPOSED_LEADER_GRACE: Duration = Duration::from_secs(1);
/// How often a pending request checks whether its target is still the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(300);

impl Clustered {
    /// Executes a request locally or on another node.
    pub(crate) async fn request(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        request: Request,
        options: RequestOptions,
    ) -> Result<(Response, Option<Position>), Error> {
        let group = self.group(database).await?;
        if let Request::Publish(message) = request {
            return Ok((Response::Count(self.publish(&group, message).await), None));
        }
        match self
            .route(database, &group, Work::Request(request), options)
            .await?
        {
            (WorkOutput::Response(response), position) => Ok((response, position)),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Opens a database, and sets its schema if one is given.
    pub(crate) async fn open(
        self: &Arc<Self>,
        name: DatabaseName,
        schema: Option<SchemaOffer>,
    ) -> Result<DatabaseHandle, Error> {
        let mut handle = DatabaseHandle::from(name);
        let group = self.group(&handle).await?;
        if let Some(schema) = schema {
            self.route(&handle, &group, Work::Define(schema), RequestOptions::default())
                .await?;
        }
        let (_, number) = self.find(&handle)?;
        handle.number = Some(number);
        Ok(handle)
    }

    pub(crate) async fn schema(self: &Arc<Self>, name: &DatabaseName) -> Result<Option<SchemaOffer>, Error> {
        let database = DatabaseHandle::from(name.clone());
        let group = self.group(&database).await?;
        match self
            .route(&database, &group, Work::Schema, RequestOptions::default())
            .await?
        {
            (WorkOutput::Schema(schema), _) => Ok(schema),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// The collections that hold documents.
    pub(crate) async fn collections(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<(Vec<CollectionName>, Option<Position>), Error> {
        let group = self.group(database).await?;
        let options = RequestOptions {
            id: None,
            consistency,
        };
        match self.route(database, &group, Work::Collections, options).await? {
            (WorkOutput::Collections(names), position) => Ok((names, position)),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Reads one document unless its body exceeds `max_bytes`.
    pub(crate) async fn look_up(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        (collection, id): (CollectionName, DocumentId),
        max_bytes: usize,
        consistency: Consistency,
    ) -> Result<(Found, Option<Position>), Error> {
        let group = self.group(database).await?;
        if let Some(local) = self.local_for_read(&group, consistency).await? {
            let found = local.get_within(&collection, &id, max_bytes).await?;
            return Ok((found, self.position(&group)));
        }
        let ids = vec![id];
        let read = self.get(database, &group, collection, ids, consistency);
        let (documents, position) = read.await?;
        let found = documents.into_iter().next();
        let found = found.map_or(Found::Nothing, |document| match document.body.as_str().len() {
            size if size > max_bytes => Found::Larger(size),
            _ => Found::Document(document),
        });
        Ok((found, position))
    }

    /// Reads documents from one snapshot. Returns `None` if they exceed [`MAX_PAGE_BYTES`] in total.
    pub(crate) async fn read_many(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        collection: CollectionName,
        ids: Vec<DocumentId>,
        consistency: Consistency,
    ) -> Result<(Option<Vec<Document>>, Option<Position>), Error> {
        let group = self.group(database).await?;
        if let Some(local) = self.local_for_read(&group, consistency).await? {
            let found = local.get_multiple_within(collection, ids, MAX_PAGE_BYTES).await?;
            return Ok((found, self.position(&group)));
        }
        let read = self.get(database, &group, collection, ids, consistency);
        match read.await {
            Ok((documents, position)) => Ok((Some(documents), position)),
            Err(error) if error == too_large() => Ok((None, None)),
            Err(error) => Err(error),
        }
    }

    async fn get(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        group: &Arc<Group>,
        collection: CollectionName,
        ids: Vec<DocumentId>,
        consistency: Consistency,
    ) -> Result<(Vec<Document>, Option<Position>), Error> {
        let options = RequestOptions {
            id: None,
            consistency,
        };
        let work = Work::Request(Request::Get { collection, ids });
        match self.route(database, group, work, options).await? {
            (WorkOutput::Response(Response::Documents(documents)), position) => Ok((documents, position)),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Takes a snapshot of the local replica, or else has another node hold one.
    pub(crate) async fn snapshot(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<HeldSnapshot, Error> {
        let group = self.group(database).await?;
        if let Some(local) = self.local_for_read(&group, consistency).await? {
            return local.snapshot().await.map(HeldSnapshot::Local);
        }
        let options = RequestOptions {
            id: None,
            consistency,
        };
        match self.route(database, &group, Work::Snapshot, options).await? {
            // The local replica became usable in the meantime.
            (WorkOutput::Snapshot(node, number), _) if node == self.node => self
                .remote_snapshots
                .remove(number)
                .map(HeldSnapshot::Local)
                .ok_or(Error::Closed),
            (WorkOutput::Snapshot(node, number), _) => {
                let remote = RemoteSnapshot::new(Arc::clone(self), node, number).await?;
                Ok(HeldSnapshot::Remote(Arc::new(remote)))
            }
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Resolves a handle to its group. An unknown database may be new, so the node catches up with the meta group and
    /// tries again.
    pub(super) async fn group(&self, database: &DatabaseHandle) -> Result<Arc<Group>, Error> {
        let found = match self.find(database) {
            Err(Error::UnknownDatabase(_)) => {
                self.catch_up_meta().await;
                self.find(database)
            }
            found => found,
        };
        Ok(self.groups.get(found?.0))
    }

    /// The local database, once it satisfies `consistency`. `None` if there is no local replica or it lags too far.
    async fn local_for_read(
        self: &Arc<Self>,
        group: &Arc<Group>,
        consistency: Consistency,
    ) -> Result<Option<AsyncDatabase>, Error> {
        let mut retry = RetryBudget::new();
        while group.database().is_some() {
            match self.read_barrier(group, consistency).await {
                Ok(()) => return Ok(group.database()),
                Err(AttemptError::NotLeader(Some(_))) => return Ok(None),
                Err(failure) => retry.wait(failure, RetrySafety::ReadOnly).await?,
            }
        }
        Ok(None)
    }

    /// Executes work locally if possible and otherwise forwards it, with retries.
    pub(super) async fn route(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        group: &Arc<Group>,
        work: Work,
        options: RequestOptions,
    ) -> Result<(WorkOutput, Option<Position>), Error> {
        let RequestOptions { id, consistency } = options;
        let mut generated = GeneratedId::default();
        let mut retry = RetryBudget::new();
        // The node that serves a read while the local replica lags.
        let mut read_fallback = None;
        let mut has_caught_up = false;
        let mut guesses = 0;
        loop {
            let leader = group.hints.leader();
            let local = group.database();
            let other = match (&local, work.requires_leader()) {
                (Some(_), false) => read_fallback.take(),
                (Some(_), true) => leader.filter(|leader| *leader != self.node),
                (None, _) => leader.filter(|leader| *leader != self.node).or_else(|| {
                    guesses += 1;
                    self.guess_leader(group.id, guesses - 1)
                }),
            };
            if other.is_some() && id.is_none() && work.is_single_write() {
                generated.generate(local.as_ref());
            }
            let id = id.or(generated.id);
            let safety = RetrySafety::of(&work, id);
            let done = match (other, local) {
                (Some(node), _) => {
                    self.execute_remote(node, group, work.clone(), id, consistency)
                        .await
                }
                (None, Some(local)) => {
                    self.execute_local(group, &local, work.clone(), id, consistency)
                        .await
                }
                (None, None) => Err(AttemptError::Retryable(
                    "this node's replica of the database is not ready yet".to_owned(),
                )),
            };
            match done {
                Ok(done) => return Ok(done),
                Err(AttemptError::Fatal(Error::Rejected(Rejection::RequestExpired { .. })))
                    if !retry.may_have_written() && generated.withdraw() => {}
                // The response is too large to forward, so catch up and read locally.
                Err(AttemptError::Fatal(Error::AnswerTooLarge { .. }))
                    if other.is_some() && !work.requires_leader() && group.database().is_some() =>
                {
                    self.catch_up_with_leader(group).await?;
                    if mem::replace(&mut has_caught_up, true) {
                        let behind = "the local replica is lagging".to_owned();
                        retry.wait(AttemptError::Retryable(behind), safety).await?;
                    } else {
                        // Catching up may have used up the retry budget.
                        retry = RetryBudget::new();
                    }
                }
                Err(AttemptError::NotLeader(Some(node))) if Some(node) != other && node != self.node => {
                    read_fallback = Some(node);
                    group.hints.set_leader(Some(node));
                    retry.redirect(other.is_some()).await?;
                }
                Err(failure) => {
                    if let AttemptError::NotLeader(_) = failure {
                        group.hints.set_leader(None);
                    }
                    retry.wait(failure, safety).await?;
                    self.check_exists(database, group.id)?;
                }
            }
        }
    }

    /// The node to try when this one has no replica and knows no leader. The assigned leader comes first. It may be down or
    /// still fetching its replica, so later attempts rotate through the other replicas, which redirect to the real leader.
    fn guess_leader(&self, group: GroupId, attempt: usize) -> Option<NodeId> {
        let catalog = self.catalog().ok()?;
        let record = catalog.meta.group(group)?;
        let mut nodes: Vec<_> = record
            .replicas
            .keys()
            .copied()
            .filter(|node| *node != self.node)
            .collect();
        nodes.sort_by_key(|node| *node != record.leader);
        nodes.get(attempt.checked_rem(nodes.len())?).copied()
    }

    /// The position of the read or write that has just completed locally.
    fn position(&self, group: &Group) -> Option<Position> {
        group.position(self.handle.committed(group.id))
    }

    /// Checks that the database still exists in this group.
    fn check_exists(&self, database: &DatabaseHandle, group: GroupId) -> Result<(), Error> {
        match self.find(database)? {
            (found, _) if found == group => Ok(()),
            _ => Err(Error::UnknownDatabase(database.name.clone())),
        }
    }

    /// Executes work on the local replica.
    pub(super) async fn execute_local(
        self: &Arc<Self>,
        group: &Arc<Group>,
        database: &AsyncDatabase,
        work: Work,
        id: Option<RequestId>,
        consistency: Consistency,
    ) -> Result<(WorkOutput, Option<Position>), AttemptError> {
        let (requires_leader, is_single_write) = (work.requires_leader(), work.is_single_write());
        let is_single_proposal = is_single_write || matches!(work, Work::Define(_));
        match (requires_leader, is_single_write) {
            (true, true) => {}
            (true, false) => {
                let freshness = match consistency {
                    Consistency::Quorum => Freshness::Quorum,
                    _ => Freshness::Linearizable,
                };
                match self.wait_for(group, freshness).await? {
                    Ok(_) => group.hints.set_leader(Some(self.node)),
                    Err(Refusal::NotLeader { leader }) => return Err(AttemptError::NotLeader(leader)),
                    Err(refusal) => return Err(AttemptError::Retryable(refusal.to_string())),
                }
            }
            (false, _) => self.read_barrier(group, consistency).await?,
        }
        let output = match work {
            Work::Request(request) => {
                let response = self.executor.execute(database, request, id).await;
                response.map(WorkOutput::Response)
            }
            Work::Define(schema) => {
                let schemas = Arc::clone(&self.schemas);
                let result = database
                    .run(move |database| schemas.apply(database, schema))
                    .await;
                result.map(|()| WorkOutput::Defined)
            }
            Work::Schema => database
                .run(pliantdb_storage::Database::schema)
                .await
                .map(WorkOutput::Schema),
            Work::Collections => read_collections(database).await.map(WorkOutput::Collections),
            Work::Patch(patch) => self
                .executor
                .patch(database, patch, id)
                .await
                .map(WorkOutput::Response),
            Work::Snapshot => {
                let snapshot_result = database.snapshot().await;
                let inserted = snapshot_result.and_then(|snapshot| self.remote_snapshots.insert(snapshot));
                inserted.map(|number| WorkOutput::Snapshot(self.node, number))
            }
        };
        match output {
            Ok(output) => {
                if is_single_write {
                    group.hints.set_leader(Some(self.node));
                }
                Ok((output, self.position(group)))
            }
            Err(Error::Busy) if is_single_proposal => Err(match group.hints.leader() {
                Some(node) if node != self.node => AttemptError::NotLeader(Some(node)),
                Some(_) => AttemptError::Retryable(Error::Busy.to_string()),
                None => AttemptError::NotLeader(None),
            }),
            // The work may have been partly applied.
            Err(Error::Closed) if requires_leader && !is_single_proposal => Err(
                AttemptError::UnknownOutcome("the local replica was replaced".to_owned()),
            ),
            Err(Error::Closed) if !self.executor.is_stopping() => Err(AttemptError::Retryable(
                "the local replica was replaced".to_owned(),
            )),
            Err(Error::UnknownOutcome(reason)) => Err(AttemptError::UnknownOutcome(reason)),
            Err(error) => Err(AttemptError::Fatal(error)),
        }
    }

    /// Executes work on another node.
    async fn execute_remote(
        &self,
        node: NodeId,
        group: &Group,
        work: Work,
        id: Option<RequestId>,
        consistency: Consistency,
    ) -> Result<(WorkOutput, Option<Position>), AttemptError> {
        let has_fallback = matches!(work, Work::Collections | Work::Patch(_));
        let request = PeerRequest::Forward(ForwardedRequest {
            group: group.id,
            work: work.with_max_wait(MAX_FORWARDED_WAIT),
            id,
            consistency,
        });
        match self.call_in_group(node, group, &request).await {
            Ok(PeerResponse::Done(Ok(output), position)) => {
                group.hints.set_leader(Some(node));
                Ok((output, position))
            }
            Ok(_) => Err(AttemptError::Fatal(Error::unexpected_response())),
            Err(AttemptError::Retryable(reason)) if has_fallback && reason.starts_with(UNKNOWN_REQUEST) => {
                Err(AttemptError::Fatal(outdated_node()))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Sends a request about a group to another node, and converts failure responses to errors.
    pub(super) async fn call_in_group(
        &self,
        node: NodeId,
        group: &Group,
        request: &PeerRequest,
    ) -> Result<PeerResponse, AttemptError> {
        match self.call(node, request, Some(group)).await {
            Ok(PeerResponse::NotLeader(other)) => {
                Err(AttemptError::NotLeader(other.filter(|other| *other != node)))
            }
            Ok(PeerResponse::Retryable(reason)) => Err(AttemptError::Retryable(reason)),
            Ok(PeerResponse::UnknownOutcome(reason)) => Err(AttemptError::UnknownOutcome(reason)),
            Ok(PeerResponse::Done(Err(error), _)) => Err(AttemptError::Fatal(error)),
            Ok(response) => Ok(response),
            Err(error) => {
                group.hints.set_leader(None);
                Err(match error {
                    RequestError::Unknown { .. } => AttemptError::UnknownOutcome(error.to_string()),
                    RequestError::TooLarge { .. } => AttemptError::Fatal(Error::invalid(error)),
                    RequestError::ResponseTooLarge { length, .. } => {
                        AttemptError::Fatal(response_too_large(length))
                    }
                    error => AttemptError::Retryable(error.to_string()),
                })
            }
        }
    }

    /// Sends a request to another node. An idempotent request is abandoned if the group's leader changes. Any other
    /// waits while the connection lasts, up to [`RPC_TIMEOUT`], because the node continues executing it and only that
    /// node knows the outcome.
    pub(super) async fn call(
        &self,
        node: NodeId,
        request: &PeerRequest,
        group: Option<&Group>,
    ) -> Result<PeerResponse, RequestError> {
        let unknown = |reason: String| RequestError::Unknown { node, reason };
        let bytes = encode(request).map_err(|error| unknown(error.to_string()))?;
        let call = async {
            match request.class() {
                RequestClass::Control => self.member().request_fast(node, &bytes, RPC_TIMEOUT).await,
                RequestClass::Bulk => self.member().request(node, &bytes, RPC_TIMEOUT).await,
                RequestClass::LongPoll => self.member().long_poll(node, &bytes, RPC_TIMEOUT).await,
            }
        };
        let response = match group.filter(|_| request.is_idempotent()) {
            None => call.await?,
            Some(group) => {
                let mut call = pin!(call);
                tokio::select! {
                    response = &mut call => response?,
                    leader = self.leader_changed(group.id, node, group.hints.term()) => {
                        // If the old leader is still up, it can report the outcome of what it has started.
                        match timeout(DEPOSED_LEADER_GRACE, call).await {
                            Ok(response) => response?,
                            Err(_) => {
                                return Err(unknown(format!("leadership of the database moved to node {leader}")));
                            }
                        }
                    }
                }
            }
        };
        decode(&response).map_err(unknown)
    }

    /// Waits until a node other than `node` leads the group in a term after `since`, and returns it.
    async fn leader_changed(&self, group: GroupId, node: NodeId, since: u64) -> NodeId {
        loop {
            sleep(LEADER_POLL_INTERVAL).await;
            let handle = self.handle.clone();
            let known =
                tokio::task::spawn_blocking(move || handle.inspect(move |core| core.leader_in_term(group)));
            let known = known.await.ok().and_then(Result::ok).flatten();
            if let Some(leader) = known.and_then(|known| successor(node, since, known)) {
                return leader;
            }
        }
    }
}

/// The leader that replaced `target`, according to the local replica. That replica may lag, so only a term after
/// `since`, the latest term seen in a response, counts as a change.
fn successor(target: NodeId, since: u64, (leader, term): (NodeId, u64)) -> Option<NodeId> {
    (term > since && leader != target).then_some(leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_replica_does_not_report_a_leader_change() {
        let [a, b, c] = [1, 2, 3].map(NodeId::new);
        // `b` leads in term 6, which the local replica has not seen yet.
        assert_eq!(successor(b, 6, (a, 5)), None);
        assert_eq!(successor(b, 6, (b, 6)), None);
        assert_eq!(successor(b, 6, (c, 7)), Some(c));
        // `b` is only known from a redirect and has not responded yet.
        assert_eq!(successor(b, 5, (a, 5)), None);
    }
}
