//! Shards: their slots and replicas, splits and merges, and transactions across them.
//!
//! - `replica`: one shard's state, log and snapshots; exported as `internal::group`
//! - `split_merge`: passes slots from one shard to another
//! - `cross_shard`: transactions and reads across shards; exported as `internal::shard`

pub mod cross_shard;
pub mod replica;
mod split_merge;
