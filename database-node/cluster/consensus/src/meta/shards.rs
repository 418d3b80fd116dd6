//! Databases with several shards: creating them, and finding the group that owns a slot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pliantdb_core::admin::display;
use pliantdb_core::{DatabaseName, GroupId, SlotCount, Subslot};
use pliantdb_storage::internal::group::Shard;
use pliantdb_storage::internal::{DatabaseEntry, DatabaseId};
use serde::{Deserialize, Serialize};

use super::{GroupRecord, Meta, MetaOutcome, MetaRejection, Mode};
use crate::ids::NodeId;

/// A read across shards calls every one of them.
pub const MAX_SHARDS: u16 = 256;
/// The limit before apply version 11.
pub(super) const MAX_WHOLE_SHARDS: u16 = 64;
/// The most slots of a new layout. Before apply version 11, a database with more cannot be split.
pub const MAX_SHARDED_SLOTS: u16 = 256;

/// How a new database is divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    shards: u16,
    slots: SlotCount,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            shards: 1,
            slots: SlotCount::default(),
        }
    }
}

/// Why a [`Layout`] is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} is {value}; choose {min} to {max}")]
pub struct InvalidLayout {
    /// `shards` or `slots`.
    pub field: &'static str,
    pub value: u64,
    min: u16,
    max: u16,
}

impl Layout {
    /// The default is one shard. The default number of slots is 16, or 64 for more than 16 shards.
    ///
    /// # Errors
    /// [`InvalidLayout`] if a number is out of range.
    pub fn new(shards: Option<u64>, slots: Option<u64>) -> Result<Self, InvalidLayout> {
        let check = |field, value: u64, min: u16, max: u16| {
            let valid = u16::try_from(value)
                .ok()
                .filter(|value| (min..=max).contains(value));
            valid.ok_or(InvalidLayout {
                field,
                value,
                min,
                max,
            })
        };
        let shards = check("shards", shards.unwrap_or(1), 1, MAX_SHARDS)?;
        let usual = SlotCount::default().get();
        let default = if shards <= usual { usual } else { MAX_WHOLE_SHARDS };
        let slots = check("slots", slots.unwrap_or(default.into()), 1, MAX_SHARDED_SLOTS)?;
        let slots = SlotCount::try_from(slots).unwrap_or_default();
        Ok(Self { shards, slots })
    }

    #[must_use]
    pub const fn shards(self) -> u16 {
        self.shards
    }

    #[must_use]
    pub const fn slots(self) -> SlotCount {
        self.slots
    }

    pub(crate) const fn single(slots: SlotCount) -> Self {
        Self { shards: 1, slots }
    }

    /// The start of each shard, and the end of the last.
    #[must_use]
    pub fn boundaries(self) -> Vec<Subslot> {
        let boundary = |shard: u16| {
            let index =
                u32::from(shard) * u32::from(self.slots.subslot_count()) / u32::from(self.shards.max(1));
            self.slots.subslot(u16::try_from(index).unwrap_or(u16::MAX))
        };
        (0..=self.shards).map(boundary).collect()
    }

    /// The boundaries before apply version 13: whole slots, if every shard can have one.
    pub(super) fn whole_boundaries(self) -> Vec<Subslot> {
        let is_rounded = self.shards <= self.slots.get();
        let boundaries = self.boundaries().into_iter();
        boundaries
            .map(|at| if is_rounded { at.floor() } else { at })
            .collect()
    }
}

/// The groups of one database, by slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardMap {
    pub entry: DatabaseEntry,
    /// The group that owns slot 0. It also runs custom APIs, and addresses the database's messages.
    pub first: GroupId,
    /// The number of forced failovers, summed over the shards. `None` if the database has never had several.
    pub forced: Option<u32>,
    /// The start and the group of each other shard, in slot order.
    others: Vec<(Subslot, GroupId)>,
}

impl ShardMap {
    #[must_use]
    pub fn is_sharded(&self) -> bool {
        !self.others.is_empty()
    }

    /// Whether the database has several shards, or had several before a merge.
    #[must_use]
    pub fn was_ever_sharded(&self) -> bool {
        self.forced.is_some()
    }

    /// The groups, in slot order.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        std::iter::once(self.first).chain(self.others.iter().map(|(_, group)| *group))
    }

    /// The slots of each group, in order.
    #[must_use]
    pub fn ranges(&self) -> Vec<(Range<Subslot>, GroupId)> {
        let starts = || self.others.iter().map(|(start, _)| *start);
        let ranges = std::iter::once(Subslot::ZERO)
            .chain(starts())
            .zip(starts().chain([self.entry.slots.subslots().end]));
        ranges.map(|(start, end)| start..end).zip(self.groups()).collect()
    }

    /// The group that owns a subslot.
    #[must_use]
    pub fn group_of(&self, subslot: Subslot) -> GroupId {
        let after = self.others.partition_point(|(start, _)| *start <= subslot);
        let owner = after.checked_sub(1).and_then(|index| self.others.get(index));
        owner.map_or(self.first, |(_, group)| *group)
    }
}

impl Meta {
    /// The shards of all databases. Groups without slots are left out.
    pub fn shards(&self) -> impl Iterator<Item = (GroupId, &GroupRecord, &Shard)> {
        let groups = self.groups.iter();
        groups.filter_map(|(group, record)| {
            Some((
                *group,
                record,
                record.shard.as_ref().filter(|shard| !shard.range().is_empty())?,
            ))
        })
    }

    /// The shards of one database.
    pub fn shards_of(&self, name: &DatabaseName) -> impl Iterator<Item = (GroupId, &GroupRecord, &Shard)> {
        self.shards().filter(move |(_, _, shard)| shard.database == *name)
    }

    /// The layout of a database, if it exists.
    #[must_use]
    pub fn layout(&self, name: &DatabaseName) -> Option<Layout> {
        let (_, _, shard) = self.shards_of(name).next()?;
        Some(Layout {
            shards: u16::try_from(self.shards_of(name).count()).unwrap_or(u16::MAX),
            slots: shard.entry.slots,
        })
    }

    /// A group's slots as text, such as `4-7`; `None` unless its database has several shards.
    #[must_use]
    pub fn slot_range(&self, group: GroupId) -> Option<String> {
        let shard = self.group(group)?.shard.as_ref()?;
        (!shard.is_whole() && !shard.range().is_empty()).then(|| display::slots(&shard.range()))
    }

    /// Names a group in messages: `shop`, or `shop (slots 4-7)`.
    #[must_use]
    pub fn shard_name(&self, group: GroupId) -> Option<String> {
        let database = &self.group(group)?.shard.as_ref()?.database;
        Some(display::shard(
            database.as_str(),
            self.slot_range(group).as_deref(),
        ))
    }

    /// The shard map of every database.
    #[must_use]
    pub fn shard_maps(&self) -> Vec<(DatabaseName, ShardMap)> {
        let mut shards: Vec<_> = self.shards().map(|(group, _, shard)| (shard, group)).collect();
        shards.sort_by_key(|(shard, _)| (shard.entry.id, shard.range().start));
        let mut failovers: BTreeMap<DatabaseId, u32> = BTreeMap::new();
        for record in self.groups.values() {
            if let Some(shard) = &record.shard {
                *failovers.entry(shard.entry.id).or_default() += record.incarnation.predecessor_count();
            }
        }
        let databases = shards.chunk_by(|(one, _), (other, _)| one.entry.id == other.entry.id);
        let maps = databases.filter_map(|shards| {
            let ((shard, first), others) = shards.split_first()?;
            let deleted = self.resharding.sharded.get(&shard.database);
            let forced = deleted.map(|deleted| deleted + failovers.get(&shard.entry.id).unwrap_or(&0));
            let others = others
                .iter()
                .map(|(shard, group)| (shard.range().start, *group))
                .collect();
            Some((
                shard.database.clone(),
                ShardMap {
                    entry: shard.entry,
                    first: *first,
                    forced,
                    others,
                },
            ))
        });
        maps.collect()
    }

    /// The databases that have more than one shard.
    pub fn sharded_databases(&self) -> impl Iterator<Item = &DatabaseName> {
        let shards = self.shards().map(|(_, _, shard)| shard);
        shards
            .filter(|shard| shard.range().start == Subslot::ZERO && !shard.is_whole())
            .map(|shard| &shard.database)
    }

    /// Checks that the cluster can create a database with this layout now.
    ///
    /// # Errors
    /// [`MetaRejection::Invalid`].
    pub fn check_layout(&self, layout: Layout) -> Result<(), MetaRejection> {
        if layout.shards > 1 && (self.mode != Mode::Quorum || self.switch.is_some()) {
            return Err(MetaRejection::Invalid(format!(
                "shards is {}, but only quorum mode supports more than one; finish a switch to quorum mode first, or create \
                 the database with one shard",
                layout.shards
            )));
        }
        Ok(())
    }

    /// Returns the group of the first shard.
    pub(crate) fn create_database(
        &mut self,
        name: &DatabaseName,
        layout: Layout,
    ) -> Result<MetaOutcome, MetaRejection> {
        if self.database(name).is_some() || self.is_restoring(name) {
            return Err(MetaRejection::DatabaseExists(name.clone()));
        }
        self.check_layout(layout)?;
        let policy = self.policy(name);
        if self.is_planner_active() && policy.eligible.is_some() {
            self.check_policy(policy)?;
        }
        let id = self.next_database_id()?;
        let slots = layout.slots;
        let boundaries = if self.supports_capacity() {
            layout.boundaries()
        } else {
            layout.whole_boundaries()
        };
        self.add_database(name, DatabaseEntry { id, slots }, &boundaries, &[]);
        self.start_packed(name);
        Ok(MetaOutcome::Group(GroupId::new(id.get().into())))
    }

    /// A database takes the id of its first group.
    pub(super) fn next_database_id(&self) -> Result<DatabaseId, MetaRejection> {
        let id = u32::try_from(self.last_group + 1).ok().and_then(DatabaseId::new);
        id.ok_or_else(|| {
            MetaRejection::Invalid(
                "cannot create the database: the cluster has run out of database ids".to_owned(),
            )
        })
    }

    /// Adds a group for each shard. `boundaries` includes both ends. `voters` is empty, or has those of each shard.
    pub(super) fn add_database(
        &mut self,
        name: &DatabaseName,
        entry: DatabaseEntry,
        boundaries: &[Subslot],
        voters: &[BTreeSet<NodeId>],
    ) {
        let shards = u16::try_from(boundaries.len().saturating_sub(1)).unwrap_or(u16::MAX);
        for (number, (start, end)) in boundaries.iter().zip(boundaries.iter().skip(1)).enumerate() {
            self.last_group += 1;
            let shard = Shard::new(name.clone(), entry, *start..*end);
            let voters = voters.get(number);
            let placement = voters.and_then(|voters| Some((voters.clone(), *voters.first()?)));
            self.add_group_on(GroupId::new(self.last_group), Some(shard), placement);
        }
        if shards > 1 || !voters.is_empty() {
            self.spread_leaders(name);
        }
        if shards > 1 {
            self.set_minimum(name, shards);
            self.resharding.sharded.insert(name.clone(), 0);
        }
    }

    /// Gives each shard of a new database to the voter that leads the fewest of its shards, then the fewest overall.
    ///
    /// The default choice goes by group id, which is uneven when the shards have different voters.
    fn spread_leaders(&mut self, name: &DatabaseName) {
        let mut led: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
        for (_, record, _) in self.shards().filter(|(_, _, shard)| shard.database != *name) {
            led.entry(record.leader).or_default().1 += 1;
        }
        let is_new =
            |record: &&mut GroupRecord| record.shard.as_ref().is_some_and(|shard| shard.database == *name);
        for record in self.groups.values_mut().filter(is_new) {
            let voters = record.voters.iter().copied();
            if let Some(leader) = voters.min_by_key(|node| led.get(node).copied().unwrap_or_default()) {
                record.leader = leader;
                led.entry(leader).or_default().0 += 1;
            }
        }
    }

    pub(super) fn delete_database(&mut self, name: &DatabaseName) -> Result<MetaOutcome, MetaRejection> {
        if self.database(name).is_none() && !self.is_restoring(name) {
            return Err(MetaRejection::UnknownDatabase(name.clone()));
        }
        self.forget_recovery(name);
        self.forget_sharding(name);
        self.forget_read_replica_count(name);
        self.forget_peaks(name);
        self.groups
            .retain(|_, record| record.shard.as_ref().is_none_or(|shard| shard.database != *name));
        self.rebalancing.policies.remove(name);
        Ok(MetaOutcome::Done)
    }
}
