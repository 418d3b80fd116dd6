//! The stored formats: keys, values, and the blocks of backups. Also the catalog, accounts and counts that they hold.

pub(crate) mod accounts;
pub mod block;
pub(crate) mod catalog;
pub(crate) mod checkpoints;
pub(crate) mod counts;
pub(crate) mod extent;
pub(crate) mod inspect;
pub(crate) mod keys;
pub(crate) mod location;
pub(crate) mod partitioner;
pub(crate) mod records;
pub(crate) mod reserved;
pub(crate) mod segment;
pub(crate) mod segment_id;
pub(crate) mod segment_map;
pub(crate) mod shard;
#[cfg(test)]
mod tests;
