//! Messages between nodes. Every message is versioned and bounded in size, and its contents are validated before use.

pub mod payload;
pub mod raft;
pub mod repair;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::capacity::Disk;
use pliantdb_core::{GroupId, Timestamp};
use pliantdb_planner::capacity::Demand;
use pliantdb_storage::internal::recovery::shared_bytes;
use pliantdb_storage::internal::shard::SegmentStatus;
use serde::{Deserialize, Serialize};

use crate::ids::{EntryId, Incarnation, NodeId, ReplicaId};
use crate::membership::{DesiredMembership, GroupConfig, Role};
use crate::timing::Instant;
use raft::RaftMessage;
use repair::RepairMessage;

/// The version of the wire format.
pub const WIRE_VERSION: u8 = 1;

/// A node attribute and its value. Nodes of 0.1.2 forward writes in batches only to nodes that have it.
pub const MESSAGE_LEVEL: (&str, &str) = ("understands", "8");

/// The sender or receiver of an envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Peer {
    /// A member node.
    Node(NodeId),
    /// A joining node, identified by its join token.
    Joiner(u128),
}

/// An ordered batch of messages from one peer to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's cluster id; 0 if it has not joined yet.
    pub cluster: u128,
    /// The sender.
    pub from: Peer,
    /// The receiver.
    pub to: Peer,
    pub messages: Vec<Message>,
}

/// A message between nodes. Add new variants at the end: their order is the encoding. Send a new one only once the
/// apply version shows that every node has it, because an older node would close the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A Raft message between two replicas.
    Raft(RaftMessage),
    /// Requests a snapshot chunk.
    Fetch(Fetch),
    /// A chunk of a snapshot.
    Chunk(FetchedChunk),
    /// A node's status report to the meta leader.
    Report(Report),
    /// The meta leader's acknowledgement of a report.
    ReportAck(ReportAck),
    /// The meta leader's membership request to a group's leader.
    Reconfigure {
        group: GroupId,
        /// The incarnation that the request applies to.
        incarnation: Incarnation,
        /// The desired members and leader.
        desired: DesiredMembership,
    },
    /// A join request.
    Join(Join),
    /// The response to a join request.
    Joined {
        /// The cluster id.
        cluster: u128,
        /// The assigned node id, or the reason for the rejection.
        node: Result<NodeId, String>,
    },
    /// A leader quiesces its group.
    Quiesce(Quiesce),
    /// A heartbeat for all quiescent groups that the sender leads.
    NodeHeartbeat(NodeHeartbeat),
    /// An awake replica asks its leader to wake.
    Wake {
        group: GroupId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The sender.
        from: ReplicaId,
        /// The receiver, which may be the leader.
        to: ReplicaId,
    },
    /// The sender is shutting down, and must not be made a leader.
    ShuttingDown,
    /// The sender leads all databases, is shutting down, and waits for another node to be promoted.
    AwaitsPromotion {
        /// How much longer it will wait.
        remaining: Duration,
    },
    /// A [`Message::Fetch`] whose sender chooses the chunk size.
    FetchUpTo {
        /// The chunk.
        fetch: Fetch,
        /// Its approximate size. Zero requests nothing, and only keeps the snapshot available.
        bytes: u32,
    },
    /// A node's measurements, for the meta leader.
    Usage(UsageReport),
    /// Reports the progress of splits and merges to the meta leader.
    Slots(Vec<SlotReport>),
    /// The sender has stopped leading a group, and will promise nothing more in that term.
    Promised(GroupId, Promised),
    /// Acknowledges the chunks before `fetch.number`, and requests compressed chunks of about `bytes` each. The sender skips
    /// those that it has sent, unless only one is requested.
    FetchAhead { fetch: Fetch, bytes: u32, chunks: u32 },
    /// The bytes per second at which the sender expects to move its shards, for the meta leader.
    MoveRate(u64),
    /// The segments of groups that the sender leads, for the meta leader.
    Segments(Vec<SegmentReport>),
    /// A voter's progress in a repack, for the group's leader.
    RepackAck(RepackAck),
    /// A step in the repair of damaged replicas.
    Repair(RepairMessage),
    /// The requests that the sender has received lately, for the meta leader.
    Load(LoadReport),
    /// The sender's disk and processor time, for the meta leader.
    Resources(ResourceReport),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentReport {
    pub group: GroupId,
    pub incarnation: Incarnation,
    /// The log index at which the group has these segments.
    pub applied: u64,
    pub segments: Arc<SegmentStatus>,
    /// Why the last repack failed, until the leader would try again.
    pub failure: Option<String>,
    /// The mean size of the group's records, once it is measured.
    pub record_bytes: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepackAck {
    pub group: GroupId,
    /// The sender's applied index.
    pub applied: u64,
    /// Whether the sender's disk still accepts all writes.
    pub has_space: bool,
    pub is_near_write_stall: bool,
}

/// The latest timestamp that a leader or its predecessors may have promised to readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promised {
    pub incarnation: Incarnation,
    pub term: u64,
    pub timestamp: Timestamp,
}

/// Whether a replica has the slots of a transfer that its group takes part in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    pub transfer: u64,
    pub group: GroupId,
    pub replica: ReplicaId,
    pub incarnation: Incarnation,
    pub has_slots: bool,
    /// Whether that would still be so after a crash.
    pub is_durable: bool,
}

/// Tells a follower that the group is idle, and that the leader stops sending Raft heartbeats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quiesce {
    pub group: GroupId,
    /// The group's incarnation.
    pub incarnation: Incarnation,
    /// The leader.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: u64,
    /// The leader's last log entry, which is committed.
    pub last: EntryId,
    /// When it was sent, by the leader's clock.
    pub sent_at: Instant,
    /// The leader's node heartbeat. A quiescent group sends no Raft heartbeats, so followers rely on node heartbeats.
    pub heartbeat: NodeHeartbeat,
}

/// Says that a node is alive and still leads all its quiescent groups. A follower wakes its replicas of them if the
/// heartbeat changes, or is missing for an election timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHeartbeat {
    /// The random id of the sending process.
    pub process: u64,
    /// How many times that process has lost the leadership of a group that it had quiesced.
    pub lost_leaderships: u64,
}

/// A join request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The node's name.
    pub name: String,
    /// A random token that the node generates once, which makes the request idempotent.
    pub token: u128,
    pub attributes: BTreeMap<String, String>,
    /// The highest command version that it can apply.
    pub apply_version: u16,
}

/// A request for a snapshot chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    pub group: GroupId,
    /// The requesting replica.
    pub to: ReplicaId,
    pub snapshot: u128,
    /// The number of the chunk, from 0.
    pub number: u32,
    /// The cursor of the previous chunk; empty for the first.
    #[serde(with = "serde_bytes")]
    pub after: Vec<u8>,
}

/// A chunk of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedChunk {
    pub group: GroupId,
    pub snapshot: u128,
    pub number: u32,
    /// The chunk; `None` when the sender no longer has the snapshot.
    pub chunk: Option<ChunkData>,
}

/// The contents of a snapshot chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkData {
    /// The data, which includes its own checksum.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// The cursor for the next chunk; `None` if this is the last.
    pub next: Option<Vec<u8>>,
}

/// A node's status report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// When it was sent, by the sender's clock.
    pub sent_at: Instant,
    /// The random id of the sending process.
    pub process: u64,
    /// The sender's applied index in the meta group.
    pub meta_applied: u64,
    /// The highest command version that the sender can apply.
    pub apply_version: u16,
    /// The replicas that changed since the last acknowledged report.
    pub replicas: Vec<ReplicaReport>,
}

/// A node's measurements, for the planner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// The disk space that the node can still use. It is zero while the node rejects writes.
    pub free_bytes: Option<u64>,
    /// The logical sizes of the groups that it leads; empty in most reports.
    pub sizes: Vec<(GroupId, u64)>,
    /// The bytes received of each snapshot that it is fetching or installing.
    pub transfers: Vec<(GroupId, u64)>,
    /// The rate at which it receives snapshots.
    pub bytes_per_second: u64,
}

/// A node's load over its last [`crate::node::LOAD_INTERVAL`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The processor time that the node may use.
    pub millicores: u64,
    pub used_millicores: u64,
    /// Of the databases that had any.
    pub demand: Vec<(DatabaseName, Demand)>,
}

/// A node's resources at the end of its last [`crate::node::LOAD_INTERVAL`]. It is sent in both modes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceReport {
    pub disk: Disk,
    /// The processor time that the node may use.
    pub millicores: u64,
    pub used_millicores: u64,
    /// Of the databases that had writes.
    pub repeats: Vec<Repeats>,
}

/// How many of a database's writes were compared with an earlier one, and how many went to the same document. The ratio is at most the
/// share of the hottest document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeats {
    pub database: DatabaseName,
    pub compared: u64,
    pub repeated: u64,
}

/// The status of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub incarnation: Incarnation,
    pub term: u64,
    /// Its Raft role.
    pub role: Role,
    /// Its last log entry.
    pub last: EntryId,
    /// Its applied index.
    pub applied: u64,
    /// Its current configuration.
    pub config: GroupConfig,
    /// Whether it is installing a snapshot, or has stalled and needs one.
    pub is_installing: bool,
    /// Its last log entry when it was forced, if it ever was.
    pub fork: Option<EntryId>,
    /// Whether a forced failover has superseded it. Its log is then final.
    pub is_superseded: bool,
    /// The failure that halted it, if any.
    pub halted: Option<String>,
}

/// Acknowledges a report. A quorum of the meta group confirmed the sender as leader after the report arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportAck {
    pub sent_at: Instant,
    /// The meta leader's term.
    pub term: u64,
    /// The meta group's commit index, which covers all decisions made before the report arrived.
    pub meta_committed: u64,
    /// Whether the receiver gets a lease as the leader of one-leader mode: it will not be replaced before the failover
    /// delay has passed.
    pub grants_lease: bool,
    /// Whether the receiver must report all its replicas again.
    pub needs_full_report: bool,
}

/// An envelope that cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The wire version is unsupported.
    #[error(
        "a message from another node has wire version {found}, but this release supports version {WIRE_VERSION}"
    )]
    Version {
        /// The message's version.
        found: u8,
    },
    /// The encoding is invalid.
    #[error("cannot decode a message from another node: {0}")]
    Malformed(String),
}

/// Allocates once. A buffer that grows would copy a large entry, and take twice its size in new pages.
pub(crate) fn encode_exact(value: &impl Serialize) -> postcard::Result<Vec<u8>> {
    postcard::to_extend(
        value,
        Vec::with_capacity(postcard::experimental::serialized_size(value)?),
    )
}

impl Envelope {
    /// Encodes the envelope.
    ///
    /// # Errors
    /// [`WireError::WireError`], which no current message type can cause.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        encode_exact(&(WIRE_VERSION, self)).map_err(|error| WireError::Malformed(error.to_string()))
    }

    /// Like [`Self::decode`], but a large log entry shares the buffer.
    pub fn decode_shared(bytes: &Bytes) -> Result<Self, WireError> {
        shared_bytes::decode(bytes, Self::decode)
    }

    /// Decodes an envelope. The caller must limit the size of `bytes`.
    ///
    /// # Errors
    /// [`WireError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match bytes.split_first() {
            Some((&WIRE_VERSION, rest)) => {
                postcard::from_bytes(rest).map_err(|error| WireError::Malformed(error.to_string()))
            }
            Some((&found, _)) => Err(WireError::Version { found }),
            None => Err(WireError::Malformed("the message is empty".to_owned())),
        }
    }
}
