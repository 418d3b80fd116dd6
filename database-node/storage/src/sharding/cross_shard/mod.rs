//! Transactions and reads across the shards of one database (docs/internals/shards.md). This module has no
//! network I/O: a cluster node drives it.
//!
//! A transaction's home is the shard of its first document. The home's leader coordinates a two-phase commit:
//!
//! ```text
//! other shards:  Prepare ──► intent and locks ──────────────────────────► Resolve
//!                                    │ votes                                 ▲
//! home shard:                        └──► Commit, or Abort: the first wins ──┘
//! ```
//!
//! A short read combines an [`Observation`] of each shard that it needs. Any other takes a [`ShardSnapshot`] of each, and seals
//! all of them at the timestamp of their latest write.
//!
//! `machine::transactions` has the log entries, the intents and the locks.
//!
//! - `plan`, `votes`: the coordinator's decisions
//! - `read`, `observation`, `snapshot`, `merge`: reads across shards
//! - `export`: reads for backups, the archive and restores
//! - `routed`: the link between a [`crate::Database`] and the node's router

pub(crate) mod export;
mod merge;
mod observation;
mod plan;
mod read;
mod routed;
mod snapshot;
mod votes;

pub use crate::machine::transactions::locks::{LockSet, Locks};
pub(crate) use export::loaded_blocks;
pub use export::{ArchiveRead, BlockPage};
pub use merge::{Merged, merge, share};

pub use crate::engine::monitor::{Monitor, Status};
pub use crate::layout::partitioner::Partitioner;
pub use crate::machine::recovery::RecoveryOperation;
pub use crate::machine::recovery::archive::{OWNED_ELSEWHERE, OWNER_TIMEOUT_MS};
pub use crate::machine::repack::{
    RECORD_COST_BYTES, RepackOperation, RepackProgress, STEP_BYTES, SegmentStatus,
};
pub use crate::machine::seeded_bugs;
pub use crate::machine::transactions::coordination::{changes_schema, needs_coordination};
pub use crate::machine::transactions::operation::{
    Action, Decision, Entry, EntryResult, Part, Prepared, ShardCommand, ShardOperation, ShardOutcome,
    TransactionId, UniqueKeys,
};
pub use crate::reads::declared::limit::INLINE_BYTES;
pub(crate) use observation::observe;
pub use observation::{Observation, Validity};
pub use plan::{DocumentKey, Plan, StoredKeys, first_slot, operation_slot, owner_slot, unique_lookups};
pub use read::{ShardRead, ShardResponse};
pub use routed::{RoutedSnapshot, ShardRouter};
pub(crate) use routed::{get_all, storage_error};
pub use snapshot::{Bounds, ShardSnapshot};
pub use votes::{Conclusion, Votes};
