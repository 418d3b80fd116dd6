//! The messages with which nodes scrub their replicas, and repair the damaged ones.

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::Digest;
use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, ReplicaId};
use crate::meta::Repair;

/// The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairMessage {
    /// The sender's damage, or its end. A damaged node repeats it to all others.
    Damage(Option<DamageReport>),
    /// Requests permission to discard the sender's replicas.
    DiscardRequest {
        round: u128,
        /// The repair's first round. A verification counts only if it began during this repair.
        repair: u128,
        replicas: Vec<Needed>,
    },
    /// The requested groups of which the sender has a replica that it is not discarding.
    DiscardResponse {
        round: u128,
        copies: Vec<(GroupId, PeerCopy)>,
    },
    /// Requests a snapshot for a discarded replica.
    SnapshotRequest { needed: Needed, to: ReplicaId },
    /// A snapshot that can be fetched like one that a leader has offered.
    SnapshotOffer {
        group: GroupId,
        to: ReplicaId,
        incarnation: Incarnation,
        snapshot: u128,
        /// The last entry that it contains.
        index: u64,
    },
    /// Asks the meta leader to record a repair that has ended.
    Repaired(Repair),
    /// The supervisor polls a replica for one check of a scrub.
    CheckRequest(CheckRequest),
    CheckResponse {
        group: GroupId,
        check: u64,
        state: CheckState,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRequest {
    pub group: GroupId,
    /// A random id.
    pub check: u64,
    /// Whether a majority of the replicas has another digest, so that this one must be rebuilt.
    pub differs: bool,
}

/// A replica's progress in a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckState {
    /// It has not applied the check's log entry yet.
    Waiting,
    Reading,
    /// Its files are intact, and it had these contents at this log position.
    Passed {
        at: (Incarnation, u64),
        digest: Digest,
        /// The number that the latest scrub had when its node last copied a replica.
        last_copy: u64,
    },
    Damaged,
    /// It has no data at the moment.
    Skipped,
    /// Its disk is nearly full, and the snapshot of a check would keep overwritten data.
    NoSpace,
}

/// The state that a replica needs for its rebuild.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Needed {
    pub group: GroupId,
    pub incarnation: Incarnation,
    /// The replica's log starts after this entry, so the state must have applied it.
    pub applied: u64,
}

/// What another node has of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerCopy {
    /// It may be damaged, or too old.
    Unverified,
    /// Its node has read all of it, and the requester can be rebuilt from it.
    Verified,
}

/// How badly a replica is damaged, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DamageLevel {
    /// Its keys overlap a damaged file, but no read of it has failed.
    Overlapping,
    /// A read has failed.
    Unreadable,
    /// It cannot apply entries.
    Stalled,
    /// Its state is being discarded or fetched.
    Rebuilding,
}

/// The damage of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamageReport {
    /// The first error.
    pub reason: String,
    pub phase: RepairPhase,
    pub replicas: Vec<(GroupId, DamageLevel)>,
}

/// What a node's repair is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairPhase {
    /// Some nodes do not know these messages yet.
    AwaitsUpgrade,
    /// Too few other replicas of this group are available.
    AwaitsReplicas(GroupId),
    /// No replica of this group is intact.
    NoIntactCopy(GroupId),
    /// This group's only intact replica shares a file with damaged data.
    SoleCopy(GroupId),
    /// This group's replica shares a file with damaged data, and may be the only one with correct contents.
    Disputed(GroupId),
    /// Other nodes are verifying their replicas.
    Verifying,
    Rebuilding,
}
