//! The shards of consensus groups, which share one store.
//!
//! A group owns a shard: a range of a database's slots. Each node with a replica applies the group's log to its own
//! store ([`GroupState`]). The data uses the same keys as in an embedded database, and the group's metadata has its own
//! (`keys`). Nothing that the log can restore is fsynced here. The applied position is written in the same batch as the
//! changes, and a crash preserves a prefix of the batches, so replay resumes from the right entry.
//!
//! A replica that is new or too far behind receives a snapshot. The sender reads a [`GroupSnapshot`] in chunks. The
//! receiver stages them as they arrive ([`stage`]) and installs them once all are present ([`install`]).
//!
//! - `state`, `apply`: the replica, and applying its log
//! - `read_ahead`: the records that applying will read
//! - `requests`: shard reads, and the conversion of writes into operations
//! - `local_data`: node-local data derived from a replica
//! - `records`: a group's metadata
//! - `snapshot`, `chunk`: sending a snapshot
//! - `receiver`, `staging`, `installation`: receiving a snapshot
//! - `cleanup`: removes what a crash has left
//! - `damage`: the replicas that damaged files concern
//! - `scrub`: reads a whole replica, for its digest and its files' checksums
//! - `size`: the bytes that a snapshot would transfer

mod apply;
mod chunk;
mod cleanup;
mod damage;
mod installation;
pub(super) mod local_data;
mod read_ahead;
mod receiver;
pub(crate) mod records;
mod requests;
mod scrub;
mod size;
mod snapshot;
mod staging;
mod state;

use pliantdb_core::GroupId;

use crate::error::StorageError;
use crate::layout::catalog::DatabaseMetadata;
pub use crate::layout::shard::{Position, Shard};
pub use crate::machine::transactions::operation::LogEntry;
pub use crate::sharding::split_merge::{Handover, HandoverCommand, Released, hand_over, released_to};
use crate::store::Batch;
pub use chunk::Chunk;
#[cfg(test)]
pub(crate) use chunk::decode as decode_chunk;
pub use cleanup::clean_up;
pub use damage::{Assessment, Footprint, assess_damage, record_unreadable, verify};
#[cfg(feature = "mistakes")]
pub use installation::install_unmarked;
pub use installation::{Installation, install, is_installing};
pub use read_ahead::MAX_READ_AHEAD_BYTES;
pub use receiver::Receiver;
#[cfg(test)]
pub(crate) use records::decode_all as decode_records;
pub use scrub::{Digest, Scrub, ScrubSlice};
pub use size::{ShardSize, estimate_size, rehearse_transfer};
pub use snapshot::GroupSnapshot;
pub use staging::{Staged, discard_staged, stage, staged};
pub use state::GroupState;

/// Adds a replica's metadata to `batch`, for a shard whose data is already in the store.
pub(crate) fn put_head(
    group: GroupId,
    shard: &Shard,
    metadata: &DatabaseMetadata,
    position: &Position,
    batch: &mut Batch,
) -> Result<(), StorageError> {
    shard.extent()?;
    let head = records::Head {
        shard: shard.clone(),
        metadata: metadata.clone(),
        position: position.clone(),
    };
    Ok(head.write(group, batch)?)
}
