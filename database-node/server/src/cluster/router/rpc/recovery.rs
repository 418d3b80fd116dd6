//! The values in the requests and responses of exports, the archive and restores. Their field order is the encoding.

use std::ops::Range;

use pliantdb_cluster::Incarnation;
use pliantdb_core::{GroupId, Subslot, Timestamp};
use pliantdb_storage::internal::recovery::SegmentLayout;
use pliantdb_storage::internal::shard::Bounds;
use serde::{Deserialize, Serialize};

/// A shard's part of an export, before it is sealed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OpenedPart {
    pub(crate) number: u64,
    pub(crate) bounds: Bounds,
    /// The wall clock of its node.
    pub(crate) now_ms: u64,
    /// An estimate of its uncompressed size.
    pub(crate) bytes: u64,
    pub(crate) layout: SegmentLayout,
}

/// A block or a list of writes, as it will be stored.
#[derive(Serialize, Deserialize)]
pub(crate) struct SealedPage {
    /// Empty if there is no record.
    #[serde(with = "serde_bytes")]
    pub(crate) sealed: Vec<u8>,
    /// The uncompressed size.
    pub(crate) bytes: u64,
    pub(crate) next: Option<Vec<u8>>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct FreeSpace {
    /// The bytes that the node can store before it rejects writes.
    pub(crate) usable: u64,
    /// With fewer usable bytes, its shards stop archiving.
    pub(crate) archive_margin: u64,
}

/// What a node knows about the archive of a database.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ArchiveState {
    /// Whether writes of its clients are running.
    pub(crate) has_writes: bool,
    /// Whether one of its replicas records the writes.
    pub(crate) is_recorded: bool,
    /// Whether a working archiver has yet to store a base.
    pub(crate) lacks_base: bool,
}

/// Where the archiver's next read of a shard starts.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShardCursor {
    pub(crate) group: GroupId,
    pub(crate) incarnation: Incarnation,
    pub(crate) slots: Range<Subslot>,
    pub(crate) timeline: u64,
    pub(crate) after: Timestamp,
}
