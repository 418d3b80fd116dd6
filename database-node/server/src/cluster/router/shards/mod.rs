//! Requests to a database with several shards. [`pliantdb_cluster::coordinator`] and [`pliantdb_storage::internal::shard`] have the
//! protocols; this module makes their calls.
//!
//! The shard map may be out of date at any time. A replica therefore checks every request against the slots that it has, and
//! the router tries again when the map has changed.
//!
//! - `target`: which shard a request belongs to
//! - `work`: what one shard does for another node
//! - `coordinator`, `resolution`: two-phase commit, and finishing transactions whose coordinator failed
//! - `lock_queue`: the writes that wait for a transaction
//! - `session`, `snapshot`: reads from several shards at one timestamp; `reads`: those of plain requests
//! - `observer`, `observed`: the two ends of a short read
//! - `declared`, `queries`, `write_calls`: the calls of endpoints; `find`: ad-hoc reads
//! - `related_reads`: writes that must read other documents first
//! - `replay`: the loop that fetches the reads of calls, of `find` and of those writes
//! - `ordering`: positions, and the waits that keep reads and acknowledgements in order
//! - `handler`: the blocking database that custom API handlers and schema commands get

mod coordinator;
mod declared;
mod find;
mod generated_ids;
mod handler;
mod lock_queue;
mod observed;
mod observer;
mod ordering;
mod queries;
mod reads;
mod related_reads;
mod replay;
mod resolution;
mod session;
mod snapshot;
pub(super) mod target;
mod work;
mod write_calls;

pub(crate) use crate::execution::shard_work::{Purpose, ShardOutput, ShardWork};
pub(super) use coordinator::{Coordinating, SchemaChange};
pub(super) use declared::{CachedPartitioner, DeclaredCache};
pub(super) use generated_ids::RecentKeys;
pub(crate) use snapshot::{ClusterSnapshot, OpenSnapshot};
pub(crate) use work::shard_of;
