//! The settings, inputs and outputs of a node.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::{Error, GroupId, Operation, Outcome, Rejection, Request, Response, Timestamp};
use pliantdb_storage::internal::shard::{ShardOperation, ShardOutcome};
use pliantdb_storage::internal::store::Batch;

use crate::applier::{Task, TaskResult};
use crate::group::Halt;
use crate::ids::{EntryId, Epoch, Incarnation, NodeId, ReplicaId};
use crate::meta::{Consent, MetaCommand, MetaOutcome, MetaRejection};
use crate::timing::Timing;
use crate::wire::{Envelope, Peer};

/// A node's startup settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name under which it bootstraps or joins a cluster.
    pub name: String,
    pub attributes: BTreeMap<String, String>,
    /// The highest command version that it can apply.
    pub apply_version: u16,
    /// A random value, new for each start. It seeds election timeouts and snapshot ids, and identifies the process.
    pub seed: u64,
    /// Timeouts and intervals.
    pub timing: Timing,
    /// Size limits.
    pub limits: Limits,
}

/// Limits on buffers, logs and snapshot chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The state store is flushed when one group has this many applied entries that are not durable.
    pub flush_entries: u64,
    /// The state store is flushed when all groups together have this many such bytes. It bounds the replay after a
    /// crash, except that the driver may postpone a flush until bulk writes have filled the memtable.
    pub flush_bytes: u64,
    /// The approximate limit on command bytes in flight to the applier, across all groups. Further committed entries
    /// wait in the log. A group with nothing in flight may exceed the limit by 1/256.
    pub apply_bytes: u64,
    /// The approximate limit on each group's committed entries buffered in memory for the applier. Further entries are
    /// read back from the log.
    pub committed_queue_bytes: u64,
    /// The number of durably applied entries retained for lagging replicas. Replicas further behind get a snapshot.
    pub tail_entries: u64,
    /// The approximate size of a snapshot chunk.
    pub chunk_bytes: usize,
    /// The approximate bytes that one entry of a repack copies.
    pub repack_step_bytes: u32,
    /// The approximate bytes that a repack collects in table files before it ingests them, for every four outputs.
    pub repack_run_bytes: u32,
    /// The time from the start of one scrub to that of the next.
    pub scrub_interval: Duration,
    /// The node announces no higher apply version than this, which keeps a rollback possible. If the cluster's version
    /// has already risen, the node still applies it.
    pub max_apply_version: u16,
    /// Accepts requests below [`pliantdb_core::MIN_APPLY_VERSION`], so that tests can write the logs of earlier releases.
    pub writes_old_versions: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            flush_entries: 262_144,
            flush_bytes: 32 << 20,
            apply_bytes: 64 << 20,
            committed_queue_bytes: 4 << 20,
            tail_entries: 8_192,
            chunk_bytes: 256 << 10,
            repack_step_bytes: pliantdb_storage::internal::shard::STEP_BYTES,
            repack_run_bytes: 32 << 20,
            scrub_interval: Duration::from_secs(7 * 24 * 3600),
            max_apply_version: u16::MAX,
            writes_old_versions: false,
        }
    }
}

/// An event for the node to handle.
#[derive(Debug, Clone)]
pub enum Input {
    /// A timer event. The driver must send it at least once per tick.
    Tick,
    /// Messages arrived.
    Receive(Envelope),
    /// All log batches up to this number are persisted.
    Persisted(u64),
    /// The applier finished a task.
    Done(TaskResult),
    /// The free space on the node's disks. The node's internal writes continue, using the reserve. While space is
    /// short, the driver must repeat this periodically, so that logs release their applied entries.
    Space(FreeSpaceLevel),
    /// A client request.
    Request {
        /// The request id, chosen by the driver. It must be unique among pending requests.
        token: u64,
        request: NodeRequest,
    },
}

/// How much free space a node's disks have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FreeSpaceLevel {
    /// All client writes are rejected.
    Exhausted,
    /// Only client writes that free space are accepted.
    Low,
    /// All writes are accepted.
    #[default]
    Sufficient,
}

/// A client request to a node.
#[derive(Debug, Clone)]
pub enum NodeRequest {
    Write {
        /// The target group.
        group: GroupId,
        operation: Operation,
    },
    /// A step of a transaction or read across shards.
    ShardWrite {
        group: GroupId,
        operation: ShardOperation,
    },
    Read {
        /// The target group.
        group: GroupId,
        /// The read request.
        request: Request,
        /// The required consistency.
        freshness: Freshness,
    },
    /// Waits until the local replica is fresh enough, and responds with [`NodeResponse::Ready`]. The caller then reads
    /// the state directly, with the requested consistency as of this request.
    ReadBarrier {
        /// The target group.
        group: GroupId,
        /// The required consistency.
        freshness: Freshness,
    },
    /// A change to the cluster.
    Change(MetaCommand),
    /// Replaces a lost leader, or recovers groups that cannot elect one. Entries that the surviving replicas lack are
    /// lost.
    ForceFailover {
        /// The new leader; `None` in quorum mode.
        leader: Option<NodeId>,
        /// Why the failover is allowed.
        consent: Consent,
    },
    /// Transfers all leadership away before the process stops. The response is [`NodeResponse::LeadershipTransferred`],
    /// on completion or after a few seconds. Until it stops, the node also transfers any leadership that it gains
    /// later. In one-leader mode, the databases move only under automatic failover, through a lossless promotion, and
    /// only if `timeout` is long enough.
    TransferLeadership {
        /// How long the caller waits for the response before it stops the process.
        timeout: Duration,
    },
    /// Continues from this node alone when the meta group can no longer elect a leader.
    UnsafeRecover {
        /// Why the recovery is allowed.
        consent: Consent,
    },
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Sees every write acknowledged before the read. Served by the leader, using its lease.
    Linearizable,
    /// Like `Linearizable`, but confirmed by a quorum, so it does not depend on clocks.
    Quorum,
    /// Sees at least an earlier response's position (read-your-writes). Served by any replica.
    AtLeast(LogPosition),
    /// Is at most this stale. Served by any replica.
    Within(Duration),
}

/// The position in a group's log that a response reflects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LogPosition {
    /// The group's incarnation.
    pub incarnation: Incarnation,
    /// For a write, the term of its entry. For a read, the term in which it was served. A forced failover loses all
    /// positions after the fork, and all with a later term than the fork's.
    pub term: u64,
    pub index: u64,
}

/// The response to a [`NodeRequest`].
#[derive(Debug, Clone, PartialEq)]
pub enum NodeResponse {
    /// A write was committed and applied, successfully or not.
    Written {
        /// The entry's position, for [`Freshness::AtLeast`].
        at: LogPosition,
        /// The result of the write.
        result: Result<Outcome, Rejection>,
    },
    /// A [`NodeRequest::ShardWrite`] was committed and applied.
    ShardWritten { at: LogPosition, outcome: ShardOutcome },
    /// A read was served.
    Read {
        /// The position that the result reflects.
        at: LogPosition,
        /// The result of the read.
        result: Result<Response, Error>,
    },
    /// The local replica is fresh enough.
    Ready {
        /// The applied position. Subsequent reads may reflect later entries.
        at: LogPosition,
    },
    /// The node has transferred its leadership and responded to the writes that it had proposed.
    LeadershipTransferred {
        /// The number of groups that it still leads because no other voter could take over.
        retained: usize,
    },
    /// The result of a change to the cluster.
    Changed(Result<MetaOutcome, MetaRejection>),
    /// This node did not complete the request.
    Refused(Refusal),
}

/// Why a node did not complete a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This node is not the group's leader.
    #[error("this node is not the group's leader; {}", leader.map_or_else(|| "no leader is known".to_owned(), |node| format!("the leader is node {node}")))]
    NotLeader {
        /// The last known leader.
        leader: Option<NodeId>,
    },
    /// The request may have taken effect, or may still do so. Retry with the same request id.
    #[error("the outcome is unknown because the leader changed during the request")]
    OutcomeUnknown,
    /// The node has no replica of the group.
    #[error("this node has no replica of group {0}")]
    UnknownGroup(GroupId),
    /// A transient condition. The request can be retried.
    #[error("{0}; retry shortly")]
    Busy(&'static str),
    /// The leader's disk is nearly full. Reads still work.
    #[error(
        "the disk of the group's leader is nearly full; free space on that node, or move the leadership to \
         another node"
    )]
    DiskFull,
    /// The write was not applied, and can be retried once the transaction is resolved.
    #[error(
        "the write is blocked by the build of a unique index, a schema change or a transaction across shards; retry shortly"
    )]
    Locked,
    /// The replica is too stale for the read.
    #[error("the replica may be {behind:?} behind, but the read allows at most {allowed:?}")]
    Stale {
        /// The replica's staleness bound.
        behind: Duration,
        /// The staleness that the read allows.
        allowed: Duration,
    },
    /// The position in [`Freshness::AtLeast`] is from another incarnation, so its write may be lost.
    #[error(
        "the requested position may have been lost in a forced failover; the group is in incarnation {now}"
    )]
    IncarnationMismatch {
        /// The local replica's incarnation.
        now: Incarnation,
    },
    /// The replica has halted.
    #[error("the replica has stopped: {0}")]
    Halted(String),
    /// The request is invalid, or a precondition is not met.
    #[error("{0}")]
    Invalid(String),
}

/// An action for the driver to perform.
#[derive(Debug, Clone)]
pub enum Output {
    /// Write a batch to the log, in order, and then send [`Input::Persisted`]. Several batches may share a sync.
    Persist {
        /// The batch's sequence number.
        number: u64,
        /// The writes.
        batch: Batch,
        /// Whether the batch must be synced. Otherwise only its order matters.
        must_sync: bool,
    },
    /// Pass a task to the applier, in order, and return its result as [`Input::TaskResult`].
    Run(Task),
    /// Send messages. Delivery is best-effort.
    Send {
        /// The recipient.
        to: Peer,
        /// The messages.
        envelope: Envelope,
    },
    /// Respond to a request.
    Reply {
        /// The request's token.
        token: u64,
        response: NodeResponse,
    },
    /// An event for logs, metrics and tests.
    Event(Event),
}

/// A notable change on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node has joined the cluster.
    Joined(NodeId),
    /// The cluster rejected this node's join request.
    CannotJoin(String),
    /// A local replica became leader.
    BecameLeader {
        group: GroupId,
        incarnation: Incarnation,
        /// The leader's term.
        term: u64,
    },
    /// A local replica halted.
    Halted {
        group: GroupId,
        /// The cause.
        halt: Halt,
    },
    /// This node has found damaged state, for this reason, and had none before.
    DamageFound(String),
    /// The repair cannot continue, because this group has no intact replica on another node.
    NoIntactCopy(GroupId),
    /// A damaged replica's state was rebuilt.
    Rebuilt(GroupId),
    /// A local replica became the sole voter in a forced failover.
    Forced {
        group: GroupId,
        incarnation: Incarnation,
        /// The replica's last log entry.
        fork: EntryId,
    },
    /// A replica was removed after a forced failover. Its writes beyond the fork are saved ([`crate::log::read_lost`]).
    Removed {
        group: GroupId,
        replica: ReplicaId,
        /// The first lost index.
        from: u64,
        /// The number of lost entries.
        lost: u64,
    },
    /// A forced failover was confirmed. Any earlier forced incarnation without this event was abandoned, and served no
    /// requests.
    ForceConfirmed {
        group: GroupId,
        /// The confirmed incarnation.
        incarnation: Incarnation,
    },
    /// A mode or leader change started, began to abort, or ended.
    Switch {
        /// The id of the switch.
        id: Epoch,
        phase: SwitchPhase,
    },
    /// A snapshot was installed.
    Installed {
        group: GroupId,
        /// The snapshot's last entry.
        at: EntryId,
        /// The timestamp of its last command.
        timestamp: Timestamp,
    },
    /// A peer's monotonic clock drifts too far from this node's. Either clock may be at fault. Leases no longer rely on
    /// that peer.
    ClockDrift {
        /// The peer.
        node: NodeId,
        /// The least measured drift, in parts per million: positive if the peer is faster, negative if slower.
        ppm: i64,
    },
    /// The log cannot be written. The node is unusable until it is restarted.
    LogFailed(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwitchPhase {
    /// The switch started.
    Begun,
    /// The switch was aborted and is rolling back.
    Aborting,
    /// The switch completed, or finished rolling back.
    Ended,
}
