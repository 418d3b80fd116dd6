//! Serves requests from other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pliantdb_cluster::node::{Freshness, Refusal};
use pliantdb_core::{Error, GroupId};
use tokio::time::timeout;

use super::rpc::{ForwardedRequest, PeerRequest, PeerResponse, WorkOutput, decode, encode};
use super::{AttemptError, Clustered};

/// How long an `Apply` request waits for this node to apply the meta log.
const APPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// Starts the response to a request that cannot be decoded. Newer nodes recognize older ones by it, so it must not change.
pub(super) const UNKNOWN_REQUEST: &str = "this version of pliant-node does not know what another asks";

/// The response of a node that is still starting.
pub(super) fn starting_response() -> Bytes {
    encode_response(&PeerResponse::Retryable("the node is starting".to_owned()))
}

fn encode_response(response: &PeerResponse) -> Bytes {
    let too_large = |error: Error| PeerResponse::Done(Err(error), None);
    let encoded = encode(response).or_else(|error| encode(&too_large(error)));
    encoded.unwrap_or_default()
}

impl Clustered {
    /// Decodes and executes a request from another node, and encodes the response.
    pub(super) async fn handle_rpc(self: &Arc<Self>, request: &[u8]) -> Bytes {
        let response = match decode(request) {
            Ok(request) => self.execute_peer_request(request).await,
            // The sender runs a newer version. It can retry after this node's upgrade, or on another node.
            Err(reason) => PeerResponse::Retryable(format!("{UNKNOWN_REQUEST}: {reason}")),
        };
        encode_response(&response)
    }

    /// Returns the read index of a group that this node leads.
    async fn read_index(&self, group: GroupId, freshness: Freshness) -> PeerResponse {
        let group = self.groups.get(group);
        match self.wait_for(&group, freshness).await {
            Ok(Ok(read_index)) => PeerResponse::ReadIndex(read_index),
            Ok(Err(Refusal::NotLeader { leader })) => PeerResponse::NotLeader(leader),
            Ok(Err(refusal)) => PeerResponse::Retryable(refusal.to_string()),
            Err(error) => error_response(error),
        }
    }

    pub(super) async fn execute_peer_request(self: &Arc<Self>, request: PeerRequest) -> PeerResponse {
        match request {
            PeerRequest::Forward(forwarded) => self.execute_forwarded(forwarded).await,
            PeerRequest::ReadIndex { group } => {
                if let Some(read_index) = self.handle.read_index(group) {
                    return PeerResponse::ReadIndex(read_index);
                }
                self.read_index(group, Freshness::Linearizable).await
            }
            PeerRequest::QuorumReadIndex { group } => self.read_index(group, Freshness::Quorum).await,
            PeerRequest::Propose { group, operation } => {
                let group = self.groups.get(group);
                match self.propose_local(group.id, &group.hints, operation).await {
                    Ok(outcome) => PeerResponse::Proposed(Ok(outcome)),
                    Err(AttemptError::Fatal(Error::Rejected(rejection))) => {
                        PeerResponse::Proposed(Err(rejection))
                    }
                    Err(error) => error_response(error),
                }
            }
            PeerRequest::Publish { group, message } => PeerResponse::Count(self.deliver(group, &message)),
            PeerRequest::MessagesLost { group, messages } => {
                PeerResponse::Count(self.notify_lost(group, messages))
            }
            PeerRequest::Session { hash } if self.sessions.was_ended(hash) => PeerResponse::SessionEnded,
            PeerRequest::Session { hash } => PeerResponse::Session(self.sessions.share(hash)),
            PeerRequest::StoreSession { hash, session } => {
                self.sessions.adopt(hash, session);
                PeerResponse::Count(1)
            }
            PeerRequest::EndSession { hash } => {
                self.sessions.end_by_hash(hash);
                PeerResponse::Count(1)
            }
            PeerRequest::ReadSnapshot { number, request } => {
                let read = self.remote_snapshots.read(number, request).await;
                PeerResponse::Done(read.map(WorkOutput::Response), None)
            }
            PeerRequest::HoldSnapshot { number } => {
                PeerResponse::Count(u64::from(self.remote_snapshots.confirm(number)))
            }
            PeerRequest::ReleaseSnapshot { number } => {
                PeerResponse::Count(self.remote_snapshots.remove(number).map_or(0, |_| 1))
            }
            PeerRequest::OpenBackupSnapshot { group } => {
                let opened = self.open_backup_snapshot(group).await;
                opened.map_or_else(
                    |error| PeerResponse::Done(Err(error), None),
                    PeerResponse::BackupSnapshot,
                )
            }
            PeerRequest::ReadBackupChunk { number, after } => {
                let chunk = self.backup_snapshots.read(number, after).await;
                chunk.map_or_else(
                    |error| PeerResponse::Done(Err(error), None),
                    PeerResponse::BackupChunk,
                )
            }
            PeerRequest::CloseBackupSnapshot { number } => {
                PeerResponse::Count(self.backup_snapshots.remove(number).into())
            }
            PeerRequest::LastMetaIndex => PeerResponse::Applied(self.last_meta_index().await),
            PeerRequest::Apply { index } => {
                // The sender is about to time out anyway.
                let _ = timeout(APPLY_TIMEOUT, self.wait_until_applied(index)).await;
                PeerResponse::Applied(self.applied())
            }
        }
    }

    async fn execute_forwarded(self: &Arc<Self>, forwarded: ForwardedRequest) -> PeerResponse {
        let ForwardedRequest {
            group,
            work,
            id,
            consistency,
        } = forwarded;
        let group = self.groups.get(group);
        let Some(database) = group.database() else {
            return PeerResponse::NotLeader(self.leader_by_meta(group.id));
        };
        match self.execute_local(&group, &database, work, id, consistency).await {
            Ok((output, position)) => PeerResponse::Done(Ok(output), position),
            Err(error) => error_response(error),
        }
    }
}

fn error_response(error: AttemptError) -> PeerResponse {
    match error {
        AttemptError::NotLeader(leader) => PeerResponse::NotLeader(leader),
        AttemptError::Retryable(reason) => PeerResponse::Retryable(reason),
        AttemptError::UnknownOutcome(reason) => PeerResponse::UnknownOutcome(reason),
        AttemptError::Fatal(error) => PeerResponse::Done(Err(error), None),
    }
}
