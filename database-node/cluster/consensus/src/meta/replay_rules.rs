//! The rules by which the meta group applies the entries, and encodes the checkpoints, of apply versions below 11.
//!
//! A node cannot know alone whether the tail of its log is committed, and a new replica can receive old entries. So they go
//! through the normal apply, and must yield the state that they yielded in their own release. Never change these conditions.
//! Code outside apply and the checkpoint needs only [`Meta::is_upgraded`].

use pliantdb_core::{SEGMENTS_VERSION, SlotCount};

use super::capacity::CAPACITY_VERSION;
use super::integrity::INTEGRITY_VERSION;
use super::shards::MAX_WHOLE_SHARDS;
use super::usage::USAGE_VERSION;
use super::{
    MAX_SHARDED_SLOTS, MAX_SHARDS, Meta, MetaCommand, MetaRejection, RebalanceCommand, ReshardCommand,
    RestoreCommand,
};

pub(super) const REBALANCING_VERSION: u16 = 2;
pub(super) const SHARDING_VERSION: u16 = 3;
const PROMISES_VERSION: u16 = 6;
const MAX_SHARDS_VERSION: u16 = 7;
pub(super) const PACING_VERSION: u16 = 8;
pub(super) const RECOVERY_VERSION: u16 = 10;

impl Meta {
    /// Before, voters are chosen by their number of groups, and follow the active nodes without moves.
    pub(crate) fn has_rebalancing(&self) -> bool {
        self.apply_version >= REBALANCING_VERSION
    }

    /// Before, every database has one shard.
    pub(crate) fn has_sharding(&self) -> bool {
        self.apply_version >= SHARDING_VERSION
    }

    /// Before, the leader of a shard reserves no timestamps for readers.
    pub(crate) fn has_promises(&self) -> bool {
        self.apply_version >= PROMISES_VERSION
    }

    /// Before, no database has `maxShards`.
    pub(crate) fn has_max_shards(&self) -> bool {
        self.apply_version >= MAX_SHARDS_VERSION
    }

    /// Before, a move whose permit closes is rolled back.
    pub(crate) fn has_suspended_moves(&self) -> bool {
        self.apply_version >= PACING_VERSION
    }

    /// Before, there are no restores, and forced failovers are not recorded.
    pub(crate) fn has_recovery(&self) -> bool {
        self.apply_version >= RECOVERY_VERSION
    }

    /// Before, boundaries are whole slots, nothing is repacked, and a new group starts with one segment per slot.
    pub(crate) fn has_segments(&self) -> bool {
        self.apply_version >= SEGMENTS_VERSION
    }

    /// The most shards that a database with these slots can have.
    pub(super) fn most_shards(&self, slots: SlotCount) -> u16 {
        match slots.get() {
            _ if self.has_segments() => MAX_SHARDS,
            count if count > MAX_SHARDED_SLOTS => 1,
            count => count.min(MAX_WHOLE_SHARDS),
        }
    }

    /// Rejects a command that the cluster's apply version does not have yet.
    ///
    /// # Errors
    /// [`MetaRejection::Invalid`], which names the nodes that are behind.
    pub fn check_version(&self, command: &MetaCommand) -> Result<(), MetaRejection> {
        let version = match command {
            MetaCommand::CreateShardedDatabase { layout, .. }
                if layout.shards() > self.most_shards(layout.slots()) =>
            {
                SEGMENTS_VERSION
            }
            MetaCommand::Reshard(ReshardCommand::Split { at, .. }) if !at.is_whole() => SEGMENTS_VERSION,
            MetaCommand::Reshard(ReshardCommand::ProposeWithDetails { .. })
            | MetaCommand::Rebalance(
                RebalanceCommand::RecordPeaks { .. }
                | RebalanceCommand::SetReadReplicas { .. }
                | RebalanceCommand::DropReadReplicas { .. },
            ) => CAPACITY_VERSION,
            MetaCommand::Rebalance(RebalanceCommand::RecordUsage { .. }) => USAGE_VERSION,
            MetaCommand::Restore(RestoreCommand::BeginAt { .. }) => SEGMENTS_VERSION,
            MetaCommand::Restore(_) => RECOVERY_VERSION,
            MetaCommand::CreateShardedDatabase { .. } | MetaCommand::Reshard(_) => SHARDING_VERSION,
            MetaCommand::Rebalance(_) => REBALANCING_VERSION,
            MetaCommand::Integrity(_) => INTEGRITY_VERSION,
            _ => return Ok(()),
        };
        if self.apply_version >= version {
            return Ok(());
        }
        Err(MetaRejection::Invalid(format!(
            "the command needs apply version {version}, but these nodes announce an older one: {}. Upgrade them",
            self.nodes_below(version).join(", ")
        )))
    }
}
