//! Metadata changes and other requests. Any node accepts them and routes them to the meta leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pliantdb_cluster::meta::{Consent, MetaCommand, MetaOutcome, MetaRejection};
use pliantdb_cluster::node::{NodeRequest, RebalanceProgress, ShardUsage};
use pliantdb_cluster::{META, Meta, NodeId};
use pliantdb_cluster_driver::{Handle, Stopped};
use pliantdb_cluster_transport::{Network, Pool, RequestError};
use pliantdb_core::GroupId;
use pliantdb_core::admin::capacity::CapacityStatus;
use pliantdb_storage::internal::StateStore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::certificates::issuer::{Issuer, is_ca_holder};
use crate::resources::disk_space::DiskSpaceMonitor;
use crate::rpc::{
    MemberRequest, MemberResponse, NodeReport, SecretString, decode, decode_response, encode, encode_response,
};

/// Timeout for finding the meta leader and receiving its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for status reads. It is short because the absence of a leader is itself useful status.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for one attempt of a status read, since the node may be down.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// An error changing the cluster metadata.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The meta group's state machine rejected the change.
    #[error(transparent)]
    Refused(Box<MetaRejection>),
    /// The change is not possible in the current state.
    #[error("{0}")]
    Rejected(String),
    /// No meta leader is reachable. The meta group needs a majority of its voters.
    #[error("the cluster has no available meta leader: {0}")]
    Unavailable(String),
    /// The request was sent, but no response arrived.
    #[error("the outcome of the change is unknown; check the cluster status and retry if it was not applied")]
    Unknown,
}

fn outcome(response: MemberResponse) -> Result<(MetaOutcome, u64), ChangeError> {
    match response {
        MemberResponse::Changed(outcome, index) => Ok((outcome, index)),
        // Older versions do not report the index.
        MemberResponse::Done(outcome) => Ok((outcome, 0)),
        _ => Err(ChangeError::Rejected(
            "the node sent an unexpected response".to_owned(),
        )),
    }
}

/// Sends requests to the meta leader and to other members.
#[derive(Clone)]
pub(crate) struct MetaClient {
    pub(crate) handle: Handle<StateStore>,
    pub(crate) network: Arc<Network>,
}

impl MetaClient {
    pub(crate) async fn change(&self, command: MetaCommand) -> Result<MetaOutcome, ChangeError> {
        self.submit(MemberRequest::Change(command))
            .await
            .map(|(outcome, _)| outcome)
    }

    /// Like `change`, and also returns the meta log index at which the change is visible.
    pub(crate) async fn change_with_index(
        &self,
        command: MetaCommand,
    ) -> Result<(MetaOutcome, u64), ChangeError> {
        self.submit(MemberRequest::Change(command)).await
    }

    pub(crate) async fn change_within(
        &self,
        command: MetaCommand,
        window: Duration,
    ) -> Result<(MetaOutcome, u64), ChangeError> {
        outcome(
            self.request_leader_within(MemberRequest::Change(command), window)
                .await?,
        )
    }

    pub(crate) async fn force_failover(
        &self,
        leader: Option<NodeId>,
        consent: Consent,
    ) -> Result<MetaOutcome, ChangeError> {
        let result = self.submit(MemberRequest::Force { leader, consent }).await;
        result.map(|(outcome, _)| outcome)
    }

    /// Requests unsafe recovery from this node, bypassing the meta leader.
    pub(crate) async fn unsafe_recover(&self, consent: Consent) -> Result<MetaOutcome, ChangeError> {
        let pending = self.handle.request_async(NodeRequest::UnsafeRecover { consent });
        let Ok(result) = timeout(REQUEST_TIMEOUT, pending).await else {
            return Err(ChangeError::Unknown);
        };
        match result.map(MemberResponse::from).map_err(stopped)? {
            MemberResponse::Done(outcome) => Ok(outcome),
            MemberResponse::Refused(rejection) => Err(ChangeError::Refused(Box::new(rejection))),
            MemberResponse::Rejected(reason) => Err(ChangeError::Rejected(reason)),
            MemberResponse::Busy(reason) => Err(ChangeError::Unavailable(reason)),
            _ => Err(ChangeError::Unknown),
        }
    }

    pub(crate) async fn overview(&self) -> Result<Vec<NodeReport>, ChangeError> {
        match self.request_leader(MemberRequest::Overview).await? {
            MemberResponse::Overview(reports) => Ok(reports),
            _ => Err(ChangeError::Rejected(
                "the node sent an unexpected response".to_owned(),
            )),
        }
    }

    pub(crate) async fn rebalance_progress(&self) -> Result<RebalanceProgress, ChangeError> {
        match self.request_leader(MemberRequest::RebalanceProgress).await? {
            MemberResponse::RebalanceProgress(progress) => Ok(*progress),
            other => Err(ChangeError::Rejected(other.error_message())),
        }
    }

    pub(crate) async fn shard_usage(&self) -> Result<BTreeMap<GroupId, ShardUsage>, ChangeError> {
        match self.request_leader(MemberRequest::ShardUsage).await? {
            MemberResponse::ShardUsage(usage) => Ok(usage),
            other => Err(ChangeError::Rejected(other.error_message())),
        }
    }

    pub(crate) async fn capacity(&self, removals: Vec<String>) -> Result<CapacityStatus, ChangeError> {
        match self.request_leader(MemberRequest::Capacity { removals }).await? {
            MemberResponse::Capacity(status) => Ok(*status),
            other => Err(ChangeError::Rejected(other.error_message())),
        }
    }

    /// Whether another node reports that its disk is too full for writes.
    pub(crate) async fn is_disk_full(&self, node: NodeId) -> bool {
        let deadline = Instant::now() + READ_TIMEOUT;
        self.request_node(node, &MemberRequest::DiskFull, deadline).await
            == Ok(MemberResponse::DiskFull(true))
    }

    async fn submit(&self, request: MemberRequest) -> Result<(MetaOutcome, u64), ChangeError> {
        outcome(self.request_leader(request).await?)
    }

    async fn request_leader(&self, request: MemberRequest) -> Result<MemberResponse, ChangeError> {
        self.request_leader_within(request, REQUEST_TIMEOUT).await
    }

    /// Sends a request to the meta leader, following redirects and retrying until the timeout. No attempt starts after `window`.
    async fn request_leader_within(
        &self,
        request: MemberRequest,
        window: Duration,
    ) -> Result<MemberResponse, ChangeError> {
        let is_read = matches!(
            request,
            MemberRequest::Overview
                | MemberRequest::RebalanceProgress
                | MemberRequest::ShardUsage
                | MemberRequest::Capacity { .. }
        );
        let deadline = Instant::now() + if is_read { READ_TIMEOUT } else { REQUEST_TIMEOUT };
        let (mut hint, mut reason) = (None, "no meta leader is known".to_owned());
        let mut attempts = 0;
        let last_attempt = deadline.min(Instant::now() + window);
        while Instant::now() < last_attempt {
            let (own, known, others) = self.leader().await.map_err(stopped)?;
            // A node that its peers cannot reach never learns the leader, so try the other nodes in turn.
            attempts += 1;
            let fallback = others.get(attempts % others.len().max(1)).copied();
            let leader: Option<NodeId> = Option::take(&mut hint).or(known).or(fallback);
            let attempt = if is_read {
                deadline.min(Instant::now() + ATTEMPT_TIMEOUT)
            } else {
                deadline
            };
            let response = match leader {
                Some(leader) if Some(leader) == own => {
                    let pending = handle_request(&self.handle, request.clone());
                    match timeout_at(deadline, pending).await {
                        Ok(response) => response.map_err(stopped)?,
                        Err(_) => return Err(ChangeError::Unknown),
                    }
                }
                Some(leader) => match self.request_node(leader, &request, attempt).await {
                    Ok(response) => response,
                    Err(RequestError::Unknown { .. }) if !is_read => return Err(ChangeError::Unknown),
                    Err(error) => {
                        reason = format!("node {leader}: {error}");
                        sleep(RETRY_INTERVAL).await;
                        continue;
                    }
                },
                None => {
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            match response {
                MemberResponse::Done(_)
                | MemberResponse::Changed(..)
                | MemberResponse::Overview(_)
                | MemberResponse::Certificate { .. }
                | MemberResponse::Token(_)
                | MemberResponse::DiskFull(_)
                | MemberResponse::RebalanceProgress(_)
                | MemberResponse::ShardUsage(_)
                | MemberResponse::Capacity(_)
                | MemberResponse::Authority { .. } => return Ok(response),
                MemberResponse::Refused(rejection) => return Err(ChangeError::Refused(Box::new(rejection))),
                MemberResponse::Rejected(reason) | MemberResponse::NotHere(reason) => {
                    return Err(ChangeError::Rejected(reason));
                }
                MemberResponse::Unknown => return Err(ChangeError::Unknown),
                MemberResponse::NotLeader(other) => hint = other.filter(|other| Some(*other) != leader),
                MemberResponse::Busy(busy_reason) => reason = busy_reason,
            }
            sleep(RETRY_INTERVAL).await;
        }
        Err(ChangeError::Unavailable(reason))
    }

    /// Returns this node's ID, the meta leader it knows of, and all other nodes.
    async fn leader(&self) -> Result<(Option<NodeId>, Option<NodeId>, Vec<NodeId>), Stopped> {
        inspect(&self.handle, |node| {
            let own = node.id();
            let nodes = node
                .meta()
                .into_iter()
                .flat_map(|meta| meta.nodes().keys().copied());
            (
                own,
                node.leader(META),
                nodes.filter(|other| Some(*other) != own).collect(),
            )
        })
        .await
    }

    async fn request_node(
        &self,
        node: NodeId,
        request: &MemberRequest,
        deadline: Instant,
    ) -> Result<MemberResponse, RequestError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let bytes = match request {
            MemberRequest::Overview
            | MemberRequest::DiskFull
            | MemberRequest::RebalanceProgress
            | MemberRequest::ShardUsage
            | MemberRequest::Capacity { .. } => {
                self.network
                    .request_in(Pool::Control, node, encode(request), timeout)
                    .await?
            }
            // These wait for a majority.
            _ => self.network.request(node, encode(request), timeout).await?,
        };
        // The node may run another version, and may have executed the request.
        decode_response(&bytes).map_err(|reason| RequestError::Unknown { node, reason })
    }
}

/// Handles an encoded request from another node.
pub(crate) async fn handle_encoded(
    handle: Handle<StateStore>,
    issuer: Option<Arc<Issuer>>,
    disk_space: DiskSpaceMonitor,
    from: NodeId,
    bytes: Bytes,
) -> Bytes {
    let response = match decode::<MemberRequest>(&bytes) {
        Ok(
            request @ (MemberRequest::IssueCertificate { .. }
            | MemberRequest::CreateToken { .. }
            | MemberRequest::Authority),
        ) => {
            let meta = handle.meta_view().borrow().meta.clone();
            handle_ca_request(issuer, meta, from, request).await
        }
        Ok(MemberRequest::DiskFull) => MemberResponse::DiskFull(disk_space.is_full()),
        Ok(request) => {
            let is_change = matches!(request, MemberRequest::Change(_) | MemberRequest::Force { .. });
            match handle_request(&handle, request).await {
                Ok(response) => response,
                // It may have been proposed.
                Err(_) if is_change => MemberResponse::Unknown,
                Err(stopped) => MemberResponse::Busy(stopped.to_string()),
            }
        }
        // The sender runs a newer version. A retry succeeds once this node is upgraded or another one leads.
        Err(reason) => MemberResponse::Busy(format!(
            "node {from} sent a request that this version of pliant-node does not support: {reason}"
        )),
    };
    encode_response(response)
}

/// Handles the requests that need the cluster CA.
async fn handle_ca_request(
    issuer: Option<Arc<Issuer>>,
    meta: Option<Arc<Meta>>,
    from: NodeId,
    request: MemberRequest,
) -> MemberResponse {
    let no_ca = || MemberResponse::NotHere("the node does not hold the cluster CA".to_owned());
    let (Some(issuer), Some(meta)) = (issuer, meta) else {
        return no_ca();
    };
    // A removed node still has a valid certificate.
    if !meta.nodes().contains_key(&from) {
        return MemberResponse::Rejected(format!("node {from} is not a member of the cluster"));
    }
    let result = tokio::task::spawn_blocking(move || match request {
        MemberRequest::IssueCertificate { request: csr } => {
            let authority = issuer.authority()?.certificate_pem().to_owned();
            Some(match issuer.issue(&csr)? {
                Ok(certificate) => MemberResponse::Certificate {
                    certificate,
                    authority,
                },
                Err(error) => MemberResponse::Rejected(error.to_string()),
            })
        }
        MemberRequest::CreateToken { lifetime } => Some(match issuer.create_token(lifetime)? {
            Ok(token) => MemberResponse::Token(SecretString::new(token.reveal())),
            Err(error) => MemberResponse::Rejected(error.to_string()),
        }),
        MemberRequest::Authority if !is_ca_holder(&meta, from) => Some(MemberResponse::Rejected(format!(
            "node {from} is not designated to hold the cluster CA"
        ))),
        MemberRequest::Authority => issuer.authority().map(|authority| MemberResponse::Authority {
            certificate: authority.certificate_pem().to_owned(),
            key: SecretString::new(authority.key_pem().to_owned()),
        }),
        _ => None,
    });
    result.await.ok().flatten().unwrap_or_else(no_ca)
}

async fn handle_request(
    handle: &Handle<StateStore>,
    request: MemberRequest,
) -> Result<MemberResponse, Stopped> {
    if request == MemberRequest::RebalanceProgress {
        let handle = handle.clone();
        let progress = tokio::task::spawn_blocking(move || handle.rebalance_progress()).await;
        let progress = progress.unwrap_or(Err(Stopped::ByOwner))?;
        return Ok(progress.map_or(MemberResponse::NotLeader(None), |progress| {
            MemberResponse::RebalanceProgress(Box::new(progress))
        }));
    }
    if request == MemberRequest::ShardUsage {
        let handle = handle.clone();
        let usage = tokio::task::spawn_blocking(move || handle.shard_usage()).await;
        let usage = usage.unwrap_or(Err(Stopped::ByOwner))?;
        return Ok(usage.map_or(MemberResponse::NotLeader(None), MemberResponse::ShardUsage));
    }
    if let MemberRequest::Capacity { removals } = request {
        let handle = handle.clone();
        let compute = move || {
            Ok(handle
                .capacity_draft()?
                .map(|draft| Box::new(draft.finish(&removals))))
        };
        let status = tokio::task::spawn_blocking(compute).await;
        let status = status.unwrap_or(Err(Stopped::ByOwner))?;
        return Ok(status.map_or(MemberResponse::NotLeader(None), MemberResponse::Capacity));
    }
    match request.into_core_request() {
        Some(core_request) => {
            handle
                .request_async(core_request)
                .await
                .map(|response| match MemberResponse::from(response) {
                    // The index lets the caller wait until it can read its own change.
                    MemberResponse::Done(outcome) => {
                        MemberResponse::Changed(outcome, handle.meta_view().borrow().applied)
                    }
                    response => response,
                })
        }
        None => {
            let overview = inspect(handle, |node| (node.overview(), node.leader(META))).await?;
            Ok(match overview {
                (Some(overview), _) => {
                    let reports = overview
                        .into_iter()
                        .map(|(node, (since_last_contact, replicas))| NodeReport {
                            node,
                            since_last_contact,
                            replicas,
                        });
                    MemberResponse::Overview(reports.collect())
                }
                (None, leader) => MemberResponse::NotLeader(leader),
            })
        }
    }
}

/// Runs [`Handle::inspect`] without blocking a runtime thread.
pub(crate) async fn inspect<T: Send + 'static>(
    handle: &Handle<StateStore>,
    read: impl FnOnce(&pliantdb_cluster::Node<StateStore>) -> T + Send + 'static,
) -> Result<T, Stopped> {
    let handle_clone = handle.clone();
    let result = tokio::task::spawn_blocking(move || handle_clone.inspect(read)).await;
    result.unwrap_or(Err(Stopped::ByOwner))
}

fn stopped(stopped: Stopped) -> ChangeError {
    ChangeError::Unavailable(stopped.to_string())
}
