//! The replicated state of restores, and the lineage of databases, from apply version 10.
//!
//! ```text
//!  Reserve, or a seed            Begin           Publish
//! ───────────────────> Reserved ───────> Loading ───────> Served <─── Publish ─── Truncated
//!                                                           └── forced failover ─────^
//! ```
//!
//! `Begin` needs no reservation, and deleting the database ends any phase. Until it is served, a database gets no client
//! requests, and its shards are not split, merged or balanced.

mod apply;
mod placement;

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::access::Accounts;
use pliantdb_core::{DatabaseName, GroupId, SlotCount, Subslot};
use pliantdb_storage::internal::{DatabaseId, FeedHistory};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{GroupRecord, Meta, Policy};
use crate::ids::{EntryId, Epoch, Incarnation, NodeId};

/// The apply version from which every node accepts feed cursors that name a history.
const FEED_HISTORY_VERSION: u16 = 12;

/// Its field order is the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovery {
    restores: BTreeMap<DatabaseName, Restore>,
    /// The epoch of each database's last forced failover. A merge may delete the group that was forced.
    failovers: BTreeMap<DatabaseName, Epoch>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub phase: RestorePhase,
    /// Identifies the blocks. `None` while the name is only reserved.
    pub fingerprint: Option<u64>,
    /// The stored size of the blocks.
    bytes: u64,
    /// Whether the user has set a placement rule, which then replaces that of the backup even if it is empty.
    has_rule: bool,
    /// Whether the database belongs to the state that the cluster was bootstrapped from.
    pub(crate) is_seeded: bool,
    /// For each group, an entry that follows all its blocks.
    completed_at: BTreeMap<GroupId, EntryId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePhase {
    /// The database has no groups yet.
    #[default]
    Reserved,
    Loading,
    Served,
    /// A shard was forced to a replica that lacks blocks. Other shards may have new writes, so only the same restore can resume.
    Truncated,
}

/// The database that a restore creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRestore {
    pub name: DatabaseName,
    pub fingerprint: u64,
    pub slots: SlotCount,
    /// The stored size of the blocks.
    pub bytes: u64,
    pub policy: Policy,
    pub minimum_shards: u16,
    pub maximum_shards: Option<u16>,
}

/// The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreCommand {
    /// Keeps a name for a restore, and sets its placement rule.
    Reserve { name: DatabaseName, policy: Policy },
    /// Creates the groups, unless the restore with this fingerprint already has them. It replaces another that is loading.
    Begin {
        restore: Box<NewRestore>,
        /// One set per shard. The shards divide the slots evenly, and have original segments.
        voters: Vec<BTreeSet<NodeId>>,
    },
    Publish {
        name: DatabaseName,
        /// The lineage from before the shards were found complete.
        lineage: u64,
        completed_at: BTreeMap<GroupId, EntryId>,
    },
    /// Deletes a database that was never served, and frees its name.
    Cancel { name: DatabaseName },
    /// Adds the accounts whose names are unused.
    AddAccounts(Box<Accounts>),
    /// Replaces `Begin` from apply version 11.
    BeginAt {
        restore: Box<NewRestore>,
        voters: Vec<BTreeSet<NodeId>>,
        /// Those of the shards, with both ends.
        boundaries: Vec<Subslot>,
        is_packed: bool,
    },
}

impl Meta {
    pub(crate) fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    pub(crate) fn set_recovery(&mut self, recovery: Recovery) {
        self.recovery = recovery;
    }

    /// The restore that has reserved or created a database.
    #[must_use]
    pub fn restore(&self, name: &DatabaseName) -> Option<&Restore> {
        self.recovery.restores.get(name)
    }

    /// Whether a name belongs to an unfinished restore.
    #[must_use]
    pub fn is_restoring(&self, name: &DatabaseName) -> bool {
        self.restore(name)
            .is_some_and(|restore| restore.phase != RestorePhase::Served)
    }

    /// The names of the unfinished restores, in order.
    pub fn restoring(&self) -> impl Iterator<Item = &DatabaseName> {
        self.recovery
            .restores
            .keys()
            .filter(|name| self.is_restoring(name))
    }

    /// The unserved databases without which the cluster is incomplete. A new copy beside the others is not one of them.
    pub fn missing_databases(&self) -> impl Iterator<Item = &DatabaseName> {
        self.restoring().filter(|name| {
            self.restore(name)
                .is_some_and(|restore| restore.is_seeded || restore.phase == RestorePhase::Truncated)
        })
    }

    pub(crate) fn is_restoring_group(&self, record: &GroupRecord) -> bool {
        record
            .shard
            .as_ref()
            .is_some_and(|shard| self.is_restoring(&shard.database))
    }

    /// The entry from which a group has all blocks of the restore that created it.
    #[must_use]
    pub fn restored_at(&self, group: GroupId) -> Option<EntryId> {
        let name = &self.group(group)?.shard.as_ref()?.database;
        self.restore(name)?.completed_at.get(&group).copied()
    }

    /// Whether a restore under this name takes the cluster's placement rule instead of that of its backup.
    #[must_use]
    pub fn has_own_rule(&self, name: &DatabaseName) -> bool {
        match self.restore(name) {
            Some(restore) => restore.has_rule,
            None => self.policy(name).rule != super::Rule::default(),
        }
    }

    /// Changes with every forced failover that may have lost writes of a database. Backups store it, so the formula is fixed.
    ///
    /// A forced meta group may have forgotten failovers, and may reuse database ids, so it changes every lineage.
    #[must_use]
    pub fn lineage(&self, name: &DatabaseName) -> u64 {
        let failover = self.recovery.failovers.get(name).copied().unwrap_or_default();
        lineage_of(self.meta_incarnation(), failover)
    }

    /// The history that a database's feed cursors belong to.
    #[must_use]
    pub fn feed_history(&self, name: &DatabaseName, database: DatabaseId) -> FeedHistory {
        let failovers = self.lineage(name) ^ lineage_of(Incarnation::FIRST, Epoch::default());
        let history = FeedHistory::new(database, self.cluster, failovers);
        if self.apply_version < FEED_HISTORY_VERSION {
            history.for_earlier_releases()
        } else {
            history
        }
    }
}

fn lineage_of(meta: Incarnation, failover: Epoch) -> u64 {
    xxh3_64_with_seed(
        meta.to_parts().map(u32::to_le_bytes).as_flattened(),
        failover.get(),
    )
}
