//! The applier's inputs and outputs.

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_core::{Error, GroupId, Request, Response};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::{
    Assessment, Chunk, HandoverCommand, LogEntry, Position, Released, ScrubSlice, Shard, Staged,
};
use pliantdb_storage::internal::shard::{Entry, EntryResult, SegmentStatus};
use pliantdb_storage::internal::store::Verified;

use super::ScrubTask;
use crate::ids::{EntryId, NodeId};

/// A unit of work for the [`super::Applier`].
#[derive(Debug, Clone)]
pub enum Task {
    /// Creates an empty shard.
    Create {
        group: GroupId,
        /// The database and slot range that the shard stores.
        shard: Shard,
        /// The log position at which the shard starts.
        position: Position,
        /// Whether it starts with one packed segment instead of one segment per slot.
        is_packed: bool,
    },
    /// Applies entries.
    Apply {
        group: GroupId,
        /// The entries, contiguous with those already applied.
        entries: Vec<Entry>,
    },
    /// Applies an entry that releases or adopts slots.
    HandOver {
        group: GroupId,
        entry: LogEntry,
        command: HandoverCommand,
    },
    /// Serves a read.
    Read {
        group: GroupId,
        /// The id of the read.
        read: u64,
        request: Request,
    },
    /// Takes a snapshot to send to other replicas.
    TakeSnapshot {
        group: GroupId,
        /// The id to give the snapshot.
        snapshot: u128,
    },
    /// Releases a snapshot that is no longer being fetched.
    DropSnapshot {
        group: GroupId,
        /// The id of the snapshot.
        snapshot: u128,
    },
    /// Reads a chunk of a snapshot.
    ReadChunk(ChunkRequest),
    /// Stores a chunk of an incoming snapshot.
    Stage {
        group: GroupId,
        snapshot: u128,
        /// The number of the chunk.
        number: u32,
        chunk: Chunk,
    },
    /// Starts installing the staged snapshot, which destroys the current state.
    Install { group: GroupId },
    /// Writes the next chunk of the snapshot being installed.
    InstallChunk { group: GroupId },
    /// Completes the installation.
    CompleteInstall { group: GroupId },
    /// Discards the staged snapshot, or the files that an installed or destroyed one has left.
    Discard { group: GroupId },
    /// Removes a shard.
    Destroy { group: GroupId },
    /// Deletes the state of a damaged replica, which is then rebuilt from a snapshot.
    Abandon { group: GroupId },
    /// Reads a part of a replica's files, to find damage.
    Verify {
        group: GroupId,
        /// The key at which it starts.
        from: Vec<u8>,
        /// The approximate size of the part.
        bytes: usize,
    },
    /// A step in one check of a scrub.
    Scrub {
        group: GroupId,
        check: u64,
        task: ScrubTask,
    },
    /// Makes all applied entries durable.
    Flush,
}

/// The chunk that [`Task::ReadChunk`] reads.
#[derive(Debug, Clone)]
pub struct ChunkRequest {
    pub group: GroupId,
    pub snapshot: u128,
    /// The number of the chunk.
    pub number: u32,
    /// The cursor after which the chunk starts.
    pub after: Vec<u8>,
    /// The approximate chunk size in bytes.
    pub limit: usize,
    pub is_compressed: bool,
    /// The requesting node.
    pub to: NodeId,
}

impl Task {
    /// The group that the task belongs to; `None` for [`Task::Flush`].
    #[must_use]
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Self::Create { group, .. }
            | Self::Apply { group, .. }
            | Self::HandOver { group, .. }
            | Self::Read { group, .. }
            | Self::TakeSnapshot { group, .. }
            | Self::DropSnapshot { group, .. }
            | Self::ReadChunk(ChunkRequest { group, .. })
            | Self::Stage { group, .. }
            | Self::Install { group }
            | Self::InstallChunk { group }
            | Self::CompleteInstall { group }
            | Self::Discard { group }
            | Self::Abandon { group }
            | Self::Verify { group, .. }
            | Self::Scrub { group, .. }
            | Self::Destroy { group } => Some(*group),
            Self::Flush => None,
        }
    }
}

#[derive(Debug, Clone)]
pub enum TaskResult {
    /// Entries were applied.
    Applied {
        group: GroupId,
        /// The position of the last entry.
        position: Position,
        /// The result of each command.
        results: Vec<(EntryId, EntryResult)>,
        segments: Arc<SegmentStatus>,
    },
    /// A handover took effect, so the group has other slots.
    HandedOver {
        group: GroupId,
        position: Position,
        shard: Shard,
        /// The slots that the group released, and their recipient.
        released: Option<(GroupId, Released)>,
        segments: Arc<SegmentStatus>,
    },
    /// A read was served.
    Read {
        group: GroupId,
        /// The id of the read.
        read: u64,
        /// The applied index that the read observed.
        applied: u64,
        result: Result<Response, Error>,
    },
    SnapshotTaken {
        group: GroupId,
        /// The id of the snapshot.
        snapshot: u128,
        /// The log position of the snapshot.
        position: Position,
    },
    /// A snapshot chunk was read.
    ChunkRead {
        group: GroupId,
        snapshot: u128,
        /// The number of the chunk.
        number: u32,
        /// The chunk; `None` if the snapshot no longer exists.
        chunk: Option<Chunk>,
        /// The requesting node.
        to: NodeId,
    },
    /// A chunk was staged.
    Staged {
        group: GroupId,
        /// The staging progress and its bytes; `None` if nothing could be stored.
        staged: Option<(Staged, u64)>,
    },
    /// The staged snapshot is being installed. Other tasks may run between its chunks.
    Installing {
        group: GroupId,
        /// Whether all chunks are written.
        is_written: bool,
    },
    /// The staged snapshot was installed.
    Installed {
        group: GroupId,
        /// The new log position of the state.
        position: Position,
        shard: Shard,
    },
    /// A shard was removed.
    Destroyed { group: GroupId },
    /// A damaged replica's state was deleted.
    Abandoned { group: GroupId },
    /// A part of a replica was read.
    Verified {
        group: GroupId,
        /// `None` if that failed.
        verified: Option<Verified>,
    },
    /// A check has begun, or has read a slice.
    Scrubbed {
        group: GroupId,
        check: u64,
        slice: Result<ScrubSlice, StorageError>,
    },
    /// The store's damage may have changed ([`super::Applier::poll_damage`]).
    Assessed(Option<Assessment>),
    /// Applied entries were made durable.
    Flushed {
        /// The last durable index of each group.
        durable: BTreeMap<GroupId, u64>,
    },
    Failed {
        /// The group whose shard failed; `None` if the store itself failed.
        group: Option<GroupId>,
        /// The cause.
        error: StorageError,
    },
}
