//! The replicated state of splits and merges, from apply version 3.
//!
//! Both are a transfer of slots between two groups on the same nodes. A split first creates an empty group, and a merge
//! finally deletes one.
//!
//! ```text
//!              every replica            the recipient             every replica has
//!              has caught up            has adopted               applied both durably
//! Preparing ────────────────> HandingOver ─────────> Settling ───────────────────────> done
//!     │                            ^                     │
//!     └─> cancelled                └── forced failover ──┘
//! ```
//!
//! The groups' own logs move the slots (`node::handover`). The shard map changes on entering `Settling`. A donor
//! that lacks the segment boundary first repacks (`node::repack`).

mod apply;
mod boundaries;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pliantdb_core::{DatabaseName, GroupId, SlotCount, Subslot};
use pliantdb_storage::internal::group::Shard;
use serde::{Deserialize, Serialize};

pub use boundaries::{min_width, width};

use super::{Meta, Move, PlanDetails, PlannedNode};
use crate::ids::{Epoch, NodeId};

pub const DEFAULT_SHARD_SIZE: u64 = 1 << 30;
pub const MIN_SHARD_SIZE: u64 = 64 << 10;

/// Its field order is the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resharding {
    /// `None` until the user chooses.
    shard_size: Option<u64>,
    /// The number of shards below which a database is not merged in quorum mode, if it is more than one.
    minimums: BTreeMap<DatabaseName, u16>,
    /// The databases that have had several shards, with the forced failovers of their deleted groups.
    pub(super) sharded: BTreeMap<DatabaseName, u32>,
    /// The slots that a group's log starts with, if it has others now.
    initial_slots: BTreeMap<GroupId, Range<Subslot>>,
    /// By the log index of the command that started each. A group is in at most one.
    pub transfers: BTreeMap<u64, Transfer>,
    /// The shard of each step of the current plan and of those in the history, by plan id.
    plans: BTreeMap<u64, Vec<StepShard>>,
    /// The `maxShards` of the databases that have one. A checkpoint encodes it separately.
    #[serde(skip)]
    pub(crate) maximums: BTreeMap<DatabaseName, u16>,
    /// The groups whose log starts with one packed segment. A checkpoint encodes it separately.
    #[serde(skip)]
    pub(crate) initially_packed: BTreeSet<GroupId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub donor: GroupId,
    pub recipient: GroupId,
    pub slots: Range<Subslot>,
    pub phase: TransferPhase,
    /// The plan's id and the step's index in it.
    step: Option<(u64, usize)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TransferPhase {
    /// No slot has moved, so the transfer can be cancelled.
    Preparing,
    /// The memberships of both groups are frozen, because only their current replicas will have the released slots.
    HandingOver,
    /// Until this ends, the donor keeps its log and is not deleted, so that a lagging or crashed replica can follow.
    Settling,
}

/// The shard of a plan's step, as it will be when the step runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepShard {
    pub database: DatabaseName,
    /// `None` for all slots.
    pub slots: Option<Range<Subslot>>,
    /// For a split, the group that it creates. For a merge, the group that receives the slots.
    pub recipient: Option<GroupId>,
}

/// A change to [`Resharding`]. The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReshardCommand {
    SetShardSize(u64),
    SetMinimum {
        database: DatabaseName,
        shards: u16,
    },
    /// Starts a new shard at a slot, without a permit. It also raises the database's minimum, so that it is not undone.
    Split {
        database: DatabaseName,
        at: Subslot,
    },
    /// Like [`super::RebalanceCommand::Propose`]. It reserves the ids of the groups that its splits create.
    Propose {
        as_of: Epoch,
        now_ms: u64,
        moves: Vec<(Move, StepShard)>,
        nodes: BTreeMap<NodeId, PlannedNode>,
    },
    /// Merges a shard into the previous one, for one-leader mode.
    Merge {
        group: GroupId,
    },
    /// Moves a transfer to its next phase, or ends it after the last.
    Advance {
        id: u64,
        from: TransferPhase,
        as_of: Epoch,
    },
    /// Ends a transfer that is still preparing.
    Cancel {
        id: u64,
    },
    /// Sets or removes `maxShards`, and sets the minimum if it is given.
    SetLimits {
        database: DatabaseName,
        minimum: Option<u16>,
        maximum: Option<u16>,
    },
    /// Replaces `Propose` from apply version 13.
    ProposeWithDetails {
        as_of: Epoch,
        now_ms: u64,
        moves: Vec<(Move, StepShard)>,
        nodes: BTreeMap<NodeId, PlannedNode>,
        details: PlanDetails,
    },
}

impl ReshardCommand {
    /// Whether only the meta leader may propose it.
    pub(crate) fn is_internal(&self) -> bool {
        !matches!(
            self,
            Self::SetShardSize(_) | Self::SetMinimum { .. } | Self::SetLimits { .. } | Self::Split { .. }
        )
    }
}

impl Resharding {
    pub(super) fn recipient(&self, plan: u64, step: usize) -> Option<GroupId> {
        self.plans.get(&plan)?.get(step)?.recipient
    }
}

impl Transfer {
    fn new(donor: GroupId, recipient: GroupId, slots: Range<Subslot>, step: Option<(u64, usize)>) -> Self {
        Self {
            donor,
            recipient,
            slots,
            phase: TransferPhase::Preparing,
            step,
        }
    }

    #[must_use]
    pub fn groups(&self) -> [GroupId; 2] {
        [self.donor, self.recipient]
    }
}

impl StepShard {
    /// Its subslots in a database with these slots.
    #[must_use]
    pub fn range(&self, slots: SlotCount) -> Range<Subslot> {
        self.slots.clone().unwrap_or(slots.subslots())
    }
}

impl Meta {
    #[must_use]
    pub fn resharding(&self) -> &Resharding {
        &self.resharding
    }

    pub(crate) fn restore_resharding(&mut self, resharding: Resharding) {
        self.resharding = resharding;
    }

    pub(crate) fn restore_initially_packed(&mut self, groups: BTreeSet<GroupId>) {
        self.resharding.initially_packed = groups;
    }

    /// The size above which a shard is split.
    #[must_use]
    pub fn shard_size(&self) -> u64 {
        self.resharding.shard_size.unwrap_or(DEFAULT_SHARD_SIZE)
    }

    #[must_use]
    pub fn minimum_shards(&self, database: &DatabaseName) -> u16 {
        self.resharding.minimums.get(database).copied().unwrap_or(1)
    }

    /// The database's `maxShards`.
    #[must_use]
    pub fn maximum_shards(&self, database: &DatabaseName) -> Option<u16> {
        self.resharding.maximums.get(database).copied()
    }

    /// The transfer that a group takes part in.
    #[must_use]
    pub fn transfer_of(&self, group: GroupId) -> Option<&Transfer> {
        self.resharding
            .transfers
            .values()
            .find(|transfer| transfer.groups().contains(&group))
    }

    /// Whether a transfer keeps a group's replicas from moving.
    #[must_use]
    pub fn is_transferring(&self, group: GroupId) -> bool {
        self.transfer_of(group)
            .is_some_and(|transfer| transfer.phase != TransferPhase::Settling)
    }

    /// Whether a transfer keeps a move from starting. While it settles, the donor's replica leaves a node only after the
    /// recipient's, which may still need it to get the slots.
    #[must_use]
    pub fn transfer_blocks(&self, change: &Move) -> bool {
        let transfer = self
            .transfer_of(change.group)
            .filter(|transfer| transfer.donor == change.group);
        let recipient = transfer.and_then(|transfer| self.group(transfer.recipient));
        self.is_transferring(change.group)
            || recipient
                .zip(change.from)
                .is_some_and(|(recipient, node)| recipient.replica_on(node).is_some())
    }

    /// The latest epoch of a transfer's groups.
    #[must_use]
    pub fn epoch_of(&self, transfer: &Transfer) -> Epoch {
        let records = transfer
            .groups()
            .into_iter()
            .filter_map(|group| self.group(group));
        records.map(|record| record.epoch).max().unwrap_or_default()
    }

    #[must_use]
    pub fn step_shard(&self, plan: u64, step: usize) -> Option<&StepShard> {
        self.resharding.plans.get(&plan)?.get(step)
    }

    /// The shard with which the log of a group starts.
    pub(crate) fn initial_shard(&self, group: GroupId) -> Option<Shard> {
        let shard = self.group(group)?.shard.as_ref()?;
        let slots = self
            .resharding
            .initial_slots
            .get(&group)
            .cloned()
            .unwrap_or(shard.range());
        Some(shard.with_range(slots))
    }

    /// The group of the shard that ends where this group's begins.
    #[must_use]
    pub fn previous_shard(&self, group: GroupId) -> Option<GroupId> {
        let shard = self.group(group)?.shard.as_ref()?;
        let mut others = self.shards_of(&shard.database);
        others
            .find(|(_, _, other)| other.range().end == shard.range().start)
            .map(|(group, ..)| group)
    }

    /// Whether two groups have settled on the same nodes, apart from their read replicas.
    #[must_use]
    pub fn are_colocated(&self, [one, other]: [GroupId; 2]) -> bool {
        let nodes = |group| {
            let replicas = self
                .group(group)
                .into_iter()
                .flat_map(|record| record.replicas.keys());
            replicas.filter(move |node| !self.is_read_replica(group, **node))
        };
        nodes(one).eq(nodes(other))
            && self
                .group(one)
                .zip(self.group(other))
                .is_some_and(|(one, other)| {
                    one.is_settled() && other.is_settled() && one.voters == other.voters
                })
    }

    /// Whether a transfer of a group can start.
    #[must_use]
    pub fn is_idle(&self, group: GroupId) -> bool {
        self.group(group)
            .is_some_and(|record| record.is_settled() && !self.is_restoring_group(record))
            && self.transfer_of(group).is_none()
            && !self.rebalancing.moves.contains_key(&group)
            && self.copy_target(group).is_none()
    }
}
