//! The stores' share of the process's file descriptors.

use rustix::process::{Resource, getrlimit};

/// The process's soft limit of open files.
#[must_use]
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// How many table and blob files the stores of one data directory keep open under `limit`.
#[must_use]
pub fn cached(limit: u64) -> u64 {
    u64::from(for_data(limit)) + u64::from(for_log(limit))
}

/// Repacks and restores leave many small tables. Under a low limit, connections need the descriptors more.
pub(crate) fn for_data(limit: u64) -> u16 {
    cache_size(limit / 4) + (limit.saturating_sub(16_384) / 2).min(1536) as u16
}

/// Raft logs are truncated continually, so their store has few files.
pub(crate) fn for_log(limit: u64) -> u16 {
    cache_size(limit / 16)
}

/// RocksDB's table cache has 64 shards, and each keeps at least one file open.
fn cache_size(share: u64) -> u16 {
    u16::try_from(share).unwrap_or(u16::MAX).clamp(64, 512)
}
