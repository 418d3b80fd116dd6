//! Damaged replicas leave the leadership to healthier ones, but stay members of their group.
//!
//! A replica that cannot apply entries *stalls*. It still votes and stores entries, so its group keeps its majority. It is
//! opened again once its state has been rebuilt.

use std::collections::BTreeMap;

use pliantdb_storage::internal::store::OrderedStore;
use raft::eraftpb::{Entry, EntryType};

use super::Group;
use crate::ids::{NodeId, ReplicaId};
use crate::membership::Members;
use crate::wire::repair::DamageLevel;

#[derive(Default)]
pub(super) struct Damage {
    /// The damaged replicas, including this one, by node.
    levels: BTreeMap<NodeId, DamageLevel>,
    stall: Option<Stall>,
}

struct Stall {
    /// Whether the replica has applied every committed membership change. Otherwise it must not campaign.
    knows_members: bool,
    /// Whether it has stopped writing to its log, so that it can be opened again.
    is_closing: bool,
}

impl<L: OrderedStore> Group<L> {
    /// The damage of a node's replica.
    pub(crate) fn damage_on(&self, node: NodeId) -> Option<DamageLevel> {
        self.damage.levels.get(&node).copied()
    }

    pub(super) fn damage_of(&self, replica: ReplicaId) -> Option<DamageLevel> {
        self.damage_on(replica.node())
    }

    /// Whether a read of this replica has failed, or may find nothing.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.damage_of(self.replica()) >= Some(DamageLevel::Unreadable)
    }

    /// Records the damage of a node's replica, and returns whether it has changed.
    pub(crate) fn set_damage(&mut self, node: NodeId, level: Option<DamageLevel>) -> bool {
        let before = match level {
            Some(level) => self.damage.levels.insert(node, level),
            None => self.damage.levels.remove(&node),
        };
        before != level
    }

    /// The replicas to which this one must not transfer the leadership, because they are more damaged.
    pub(super) fn unfit_leaders(&self) -> Vec<ReplicaId> {
        let own = self.damage_of(self.replica());
        let is_unfit = |replica: &ReplicaId| {
            let level = self.damage_of(*replica);
            level > own || level >= Some(DamageLevel::Stalled)
        };
        self.config.members.all().filter(is_unfit).collect()
    }

    /// Stops applying entries.
    pub(crate) fn stall(&mut self) {
        let knows_members = self.config.members != Members::default();
        self.damage.stall.get_or_insert(Stall {
            knows_members,
            is_closing: false,
        });
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.damage.stall.is_some()
    }

    pub(super) fn may_campaign(&self) -> bool {
        self.damage.stall.as_ref().is_none_or(|stall| stall.knows_members)
    }

    /// Stops processing Raft's `Ready`, so that [`Group::is_persisted`] soon holds.
    pub(crate) fn begin_close(&mut self) {
        if let Some(stall) = &mut self.damage.stall {
            stall.is_closing = true;
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        self.damage.stall.as_ref().is_some_and(|stall| stall.is_closing)
    }

    /// Passes over a committed entry if the replica has stalled, and returns whether it did.
    pub(super) fn skip_if_stalled(&mut self, entry: &Entry) -> bool {
        let Some(stall) = &mut self.damage.stall else {
            return false;
        };
        stall.knows_members &= entry.get_entry_type() == EntryType::EntryNormal;
        // Before it campaigns, Raft would read all unapplied entries to look for a membership change.
        if stall.knows_members && entry.index > self.raft.raft.raft_log.applied {
            self.raft.advance_apply_to(entry.index);
        }
        self.raft.mut_store().set_applied(entry.index);
        true
    }
}
