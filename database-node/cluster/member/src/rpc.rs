//! Requests between members outside consensus, and their encoding.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::{Consent, MetaCommand, MetaOutcome, MetaRejection};
use pliantdb_cluster::node::{NodeRequest, NodeResponse, RebalanceProgress, Refusal, ShardUsage};
use pliantdb_cluster::wire::ReplicaReport;
use pliantdb_core::GroupId;
use pliantdb_core::admin::capacity::CapacityStatus;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

/// The version byte of requests and responses.
const VERSION: u8 = 1;

/// A request to another node: to the meta leader, unless noted otherwise. Add new variants at the end, because postcard
/// encodes them by position.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum MemberRequest {
    /// Change the cluster metadata.
    Change(MetaCommand),
    /// Force a failover of a lost leader, or of groups that cannot elect one.
    Force {
        leader: Option<NodeId>,
        /// Why the failover is permitted.
        consent: Consent,
    },
    /// Report the state of all nodes.
    Overview,
    /// To a CA holder: issue a certificate to the sender.
    IssueCertificate {
        /// The certificate signing request.
        request: Vec<u8>,
    },
    /// To a CA holder: create a join token.
    CreateToken { lifetime: Duration },
    /// To a CA holder: send the CA certificate and key to the sender, which must be designated to hold them.
    Authority,
    /// To any node: report whether its disk is too full for writes.
    DiskFull,
    /// Report the progress of rebalancing.
    RebalanceProgress,
    /// Report the leader, size and load of every shard. An older node responds with [`MemberResponse::Busy`].
    ShardUsage,
    /// Report the disk use and the load, with projections for which these nodes leave. From apply version 14.
    Capacity { removals: Vec<String> },
}

/// A string that is redacted in `Debug` output and zeroized on drop.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SecretString(String);

impl SecretString {
    pub(crate) fn new(text: String) -> Self {
        Self(text)
    }

    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for SecretString {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretString")
    }
}

impl Drop for SecretString {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

/// The meta leader's observations about one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) node: NodeId,
    pub(crate) since_last_contact: Duration,
    pub(crate) replicas: Vec<ReplicaReport>,
}

/// The response to a [`MemberRequest`]. Add new variants at the end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum MemberResponse {
    Done(MetaOutcome),
    Overview(Vec<NodeReport>),
    /// The node is not the meta leader. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// A temporary failure; retry later.
    Busy(String),
    /// The request may have been executed.
    Unknown,
    /// A permanent failure.
    Rejected(String),
    /// Both in PEM.
    Certificate {
        certificate: String,
        authority: String,
    },
    Token(SecretString),
    /// Both in PEM.
    Authority {
        certificate: String,
        key: SecretString,
    },
    /// The node cannot serve this request, but another may.
    NotHere(String),
    /// The meta group's state machine rejected the change.
    Refused(MetaRejection),
    /// The change was applied at or before this meta log index. Encoded as [`MemberResponse::Done`] followed by the
    /// index, which older versions ignore.
    Changed(MetaOutcome, u64),
    DiskFull(bool),
    RebalanceProgress(Box<RebalanceProgress>),
    ShardUsage(BTreeMap<GroupId, ShardUsage>),
    Capacity(Box<CapacityStatus>),
}

impl MemberResponse {
    /// Describes a response that is not the expected one.
    pub(crate) fn error_message(&self) -> String {
        match self {
            Self::Rejected(reason) | Self::Busy(reason) | Self::NotHere(reason) => reason.clone(),
            _ => "the node sent an unexpected response".to_owned(),
        }
    }
}

impl MemberRequest {
    /// The equivalent request to the consensus core; `None` if the member handles it.
    pub(crate) fn into_core_request(self) -> Option<NodeRequest> {
        match self {
            Self::Change(command) => Some(NodeRequest::Change(command)),
            Self::Force { leader, consent } => Some(NodeRequest::ForceFailover { leader, consent }),
            Self::Overview
            | Self::IssueCertificate { .. }
            | Self::CreateToken { .. }
            | Self::Authority
            | Self::DiskFull
            | Self::RebalanceProgress
            | Self::ShardUsage
            | Self::Capacity { .. } => None,
        }
    }
}

impl From<NodeResponse> for MemberResponse {
    fn from(response: NodeResponse) -> Self {
        match response {
            NodeResponse::Changed(Ok(outcome)) => Self::Done(outcome),
            NodeResponse::Changed(Err(rejection)) => Self::Refused(rejection),
            NodeResponse::Refused(Refusal::NotLeader { leader }) => Self::NotLeader(leader),
            NodeResponse::Refused(Refusal::OutcomeUnknown) => Self::Unknown,
            NodeResponse::Refused(refusal @ (Refusal::Busy(_) | Refusal::DiskFull)) => {
                Self::Busy(refusal.to_string())
            }
            NodeResponse::Refused(refusal) => Self::Rejected(refusal.to_string()),
            NodeResponse::Written { .. }
            | NodeResponse::ShardWritten { .. }
            | NodeResponse::Read { .. }
            | NodeResponse::Ready { .. }
            | NodeResponse::LeadershipTransferred { .. } => {
                Self::Rejected("the node sent an unexpected response".to_owned())
            }
        }
    }
}

/// Encodes a value, prefixed with the version byte.
pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    // Encoding plain types to memory cannot fail, and the receiver would reject an empty message.
    postcard::to_extend(value, vec![VERSION])
        .unwrap_or_default()
        .into()
}

pub(crate) fn encode_response(response: MemberResponse) -> Bytes {
    match response {
        MemberResponse::Changed(outcome, index) => {
            let done = encode(&MemberResponse::Done(outcome)).to_vec();
            postcard::to_extend(&index, done).unwrap_or_default().into()
        }
        MemberResponse::RebalanceProgress(ref progress) => {
            postcard::to_extend(&(&progress.rates, progress.slowdown), encode(&response).to_vec())
                .unwrap_or_default()
                .into()
        }
        MemberResponse::ShardUsage(ref usage) => {
            let segments: Vec<_> = usage
                .values()
                .map(|usage| (usage.segments, usage.repacked_bytes))
                .collect();
            postcard::to_extend(&segments, encode(&response).to_vec())
                .unwrap_or_default()
                .into()
        }
        response => encode(&response),
    }
}

pub(crate) fn decode_response(bytes: &[u8]) -> Result<MemberResponse, String> {
    let (response, rest) = decode_prefix(bytes)?;
    Ok(match (response, postcard::from_bytes(rest)) {
        (MemberResponse::Done(outcome), Ok(index)) => MemberResponse::Changed(outcome, index),
        (MemberResponse::RebalanceProgress(mut progress), _) => {
            let (rates, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
            (progress.rates, progress.slowdown) = (rates, postcard::from_bytes(rest).unwrap_or_default());
            MemberResponse::RebalanceProgress(progress)
        }
        (MemberResponse::ShardUsage(mut usage), _) => {
            let segments: Vec<(Option<u16>, Option<u64>)> = postcard::from_bytes(rest).unwrap_or_default();
            for (usage, segments) in usage.values_mut().zip(segments) {
                (usage.segments, usage.repacked_bytes) = segments;
            }
            MemberResponse::ShardUsage(usage)
        }
        (response, _) => response,
    })
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    decode_prefix(bytes).map(|(value, _)| value)
}

/// Decodes a value and returns it with the trailing bytes.
fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), String> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => postcard::take_from_bytes(rest).map_err(|error| error.to_string()),
        Some((version, _)) => Err(format!(
            "unsupported message version {version}; this node supports {VERSION}"
        )),
        None => Err("the message is empty".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;
    use pliantdb_fuzzing::lines;

    use super::*;

    /// Two versions run in one cluster during a rolling upgrade.
    #[test]
    fn encoding_is_stable() {
        let requests = [
            MemberRequest::Change(MetaCommand::SetReplicationFactor(5)),
            MemberRequest::Force {
                leader: Some(NodeId::new(2)),
                consent: Consent::ProcessGone,
            },
            MemberRequest::Overview,
            MemberRequest::IssueCertificate {
                request: b"request".to_vec(),
            },
            MemberRequest::CreateToken {
                lifetime: Duration::from_millis(90_500),
            },
            MemberRequest::Authority,
            MemberRequest::DiskFull,
        ];
        expect_file!["recorded/requests.txt"]
            .assert_eq(&lines(requests.iter().map(|request| encode(request).into())));
        let report = NodeReport {
            node: NodeId::new(2),
            since_last_contact: Duration::from_millis(1500),
            replicas: Vec::new(),
        };
        let (certificate, key) = ("certificate".to_owned(), SecretString::new("key".to_owned()));
        let responses = [
            MemberResponse::Done(MetaOutcome::Node(NodeId::new(4))),
            MemberResponse::Overview(vec![report]),
            MemberResponse::NotLeader(Some(NodeId::new(3))),
            MemberResponse::Busy("busy".to_owned()),
            MemberResponse::Unknown,
            MemberResponse::Rejected("rejected".to_owned()),
            MemberResponse::Certificate {
                certificate: certificate.clone(),
                authority: "authority".to_owned(),
            },
            MemberResponse::Token(SecretString::new("token".to_owned())),
            MemberResponse::Authority { certificate, key },
            MemberResponse::NotHere("not here".to_owned()),
            MemberResponse::Refused(MetaRejection::UnknownNode(NodeId::new(9))),
            MemberResponse::Changed(MetaOutcome::Done, 300),
            MemberResponse::DiskFull(true),
        ];
        expect_file!["recorded/responses.txt"]
            .assert_eq(&lines(responses.map(|response| encode_response(response).into())));
    }

    #[test]
    fn older_versions_ignore_the_segments_of_shards() {
        let usage = |segments, repacked_bytes| {
            MemberResponse::ShardUsage(
                [(
                    GroupId::new(1),
                    ShardUsage {
                        bytes: Some(9),
                        segments,
                        repacked_bytes,
                        ..ShardUsage::default()
                    },
                )]
                .into(),
            )
        };
        let (old, new) = (usage(None, None), usage(Some(16), Some(5)));
        let bytes = encode_response(new.clone());
        assert_eq!(decode_response(&bytes), Ok(new));
        assert_eq!(decode(&bytes), Ok(old.clone()));
        assert_eq!(decode_response(&encode(&old)), Ok(old));
    }

    #[test]
    fn older_versions_ignore_the_trailing_index() {
        let done = || MemberResponse::Done(MetaOutcome::Done);
        let bytes = encode_response(MemberResponse::Changed(MetaOutcome::Done, 300));
        assert_eq!(
            decode::<MemberResponse>(&bytes),
            Ok(done()),
            "an older version decodes a new response"
        );
        assert_eq!(
            decode_response(&bytes),
            Ok(MemberResponse::Changed(MetaOutcome::Done, 300))
        );
        assert_eq!(
            decode_response(&encode(&done())),
            Ok(done()),
            "this version decodes an older response"
        );
        for other in [
            MemberResponse::Unknown,
            MemberResponse::NotLeader(None),
            MemberResponse::Busy("b".to_owned()),
        ] {
            assert_eq!(decode_response(&encode_response(other.clone())), Ok(other));
        }
    }
}
