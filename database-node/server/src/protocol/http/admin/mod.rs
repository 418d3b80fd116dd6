//! The routes for cluster administration, health and metrics.

pub(super) mod backups;
pub(super) mod capacity;
pub(super) mod cluster;
pub(super) mod health;
pub(super) mod rebalance;
pub(super) mod recovery;
pub(super) mod repack;
pub(super) mod shards;
pub(super) mod split_warnings;
pub(super) mod startup;
#[cfg(feature = "test-hooks")]
pub(super) mod test_hooks;
