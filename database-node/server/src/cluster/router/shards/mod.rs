//! Requests to a database with several shards. [`pliantdb_storage::shard`] has the protocols; this module makes their calls.
//!
//! The shard map may be out of date at any time. A replica therefore checks every request against the slots that it has, and
//! the router tries again when the map has changed.
//!
//! - `target`: which shard a request belongs to
//! - `work`: what one shard does for another node
//! - `coordinator`, `recovery`: two-phase commit, and finishing transactions whose coordinator failed
//! - `snapshot`, `reads`: reads from several shards at one timestamp
//! - `ordering`: positions, and the waits that keep reads and acknowledgements in order
//! - `handler`: the database that custom API handlers get

mod coordinator;
mod handler;
mod ordering;
mod reads;
mod recovery;
mod snapshot;
pub(super) mod target;
mod work;

pub(crate) use crate::execution::shard_work::{Purpose, ShardOutput, ShardWork};
pub(super) use coordinator::{Coordinating, SchemaChange};
pub(crate) use snapshot::{ClusterSnapshot, OpenSnapshot};
pub(super) use work::shard_of;
