//! Chooses the shards and voters of a restored database. The proposer does this, so the rules need no apply version.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::admin::display;
use pliantdb_core::{SlotCount, Subslot};
use pliantdb_storage::internal::recovery::SegmentLayout;

use super::{NewRestore, RestoreCommand, RestorePhase};
use crate::ids::NodeId;
use crate::meta::{MAX_SHARDS, Meta, MetaRejection, Mode, min_width, width};

/// Free space is compared in this many steps per multiple, so that similar disks count as equal.
const WEIGHT_STEPS: f64 = 4.0;

/// The segment boundaries at which a shard can start without making any shard too narrow.
fn possible_starts(layout: &SegmentLayout, slots: SlotCount) -> Vec<Subslot> {
    let (mut starts, mut last) = (vec![Subslot::ZERO], Subslot::ZERO);
    for &start in layout.starts() {
        if width(&(last..start), slots).min(width(&(start..slots.subslots().end), slots)) >= min_width(slots)
        {
            starts.push(start);
            last = start;
        }
    }
    starts
}

/// The boundaries of this many shards, which are about as even as the `starts` allow.
fn divide(mut starts: &[Subslot], shards: usize, slots: SlotCount) -> Option<Vec<Subslot>> {
    let mut boundaries = Vec::new();
    for shard in 0..shards {
        let even = shard * usize::from(slots.subslot_count()) / shards;
        let closest = starts
            .partition_point(|start| usize::from(start.index(slots)) <= even)
            .saturating_sub(1);
        let spare = starts.len().checked_sub(shards - shard)?;
        let (start, later) = starts.get(closest.min(spare)..)?.split_first()?;
        boundaries.push(*start);
        starts = later;
    }
    boundaries.push(slots.subslots().end);
    Some(boundaries)
}

impl Meta {
    /// Returns the command that begins a restore. It has more than `shards` shards if the database's size needs that, but at most
    /// one per segment. `free` has the usable space of the reachable nodes.
    ///
    /// # Errors
    /// [`MetaRejection::SwitchInProgress`], and [`MetaRejection::Invalid`] if the rule or the size cannot be met.
    pub fn place_restore(
        &self,
        restore: &NewRestore,
        layout: &SegmentLayout,
        shards: u16,
        free: &BTreeMap<NodeId, u64>,
    ) -> Result<RestoreCommand, MetaRejection> {
        let begin = |boundaries, voters| RestoreCommand::BeginAt {
            restore: Box::new(restore.clone()),
            voters,
            boundaries,
            is_packed: layout.is_packed,
        };
        self.refuse_during_switch()?;
        let NewRestore { name, policy, .. } = restore;
        let (bytes, free) = (restore.bytes, &self.unclaimed_space(restore, free));
        let unmet = |reason: String| {
            let filter = policy
                .rule
                .filter
                .as_ref()
                .map(|filter| format!(" with the placement filter {filter:?}"));
            MetaRejection::Invalid(format!(
                "cannot place database {name}{}: {reason}, or set another rule with PUT /admin/v1/cluster/restores/{name}",
                filter.unwrap_or_default()
            ))
        };
        if let Mode::OneLeader { leader } = self.mode {
            let is_allowed = |node: NodeId| policy.rule.filter.is_none() || policy.allows(node);
            if !is_allowed(leader) {
                return Err(unmet(
                    "it excludes the leader; promote another node, switch to quorum mode".to_owned(),
                ));
            }
            if self
                .active()
                .any(|node| is_allowed(node) && free.get(&node).is_some_and(|free| *free < bytes))
            {
                return Err(self.no_space(restore, free, "switch to quorum mode, which spreads the shards"));
            }
            return Ok(begin(
                vec![Subslot::ZERO, restore.slots.subslots().end],
                vec![BTreeSet::from([leader])],
            ));
        }
        let (needed, found) = (self.replicas_under(policy), self.candidates(policy).count());
        if found < usize::from(needed) {
            return Err(unmet(format!(
                "the replication factor is {needed}, but only {found} nodes are eligible; add nodes"
            )));
        }
        let starts = possible_starts(layout, restore.slots);
        let most = MAX_SHARDS
            .min(u16::try_from(starts.len()).unwrap_or(u16::MAX))
            .min(restore.maximum_shards.unwrap_or(u16::MAX))
            .max(1);
        let by_size = u16::try_from(bytes.div_ceil(self.shard_size())).unwrap_or(u16::MAX);
        let fewest = shards.max(by_size).max(restore.minimum_shards).clamp(1, most);
        let place = |shards: u16, bytes| {
            let boundaries = divide(&starts, shards.into(), restore.slots)?;
            self.spread(restore, &boundaries, bytes, free)
                .map(|voters| begin(boundaries, voters))
        };
        let fix =
            format!("add nodes that can each store a whole shard (this restore can have at most {most})");
        // The first pass leaves space for the logs, and for tables that compress less than blocks.
        [bytes.saturating_mul(2), bytes]
            .into_iter()
            .find_map(|bytes| (fewest..=most).find_map(|shards| place(shards, bytes)))
            .ok_or_else(|| self.no_space(restore, free, &fix))
    }

    /// Subtracts the sizes of the other restores, because a client begins all its databases before it loads one.
    fn unclaimed_space(&self, new: &NewRestore, free: &BTreeMap<NodeId, u64>) -> BTreeMap<NodeId, u64> {
        let mut free = free.clone();
        for (_, record, shard) in self.shards().filter(|(_, _, shard)| shard.database != new.name) {
            let loading = self
                .restore(&shard.database)
                .filter(|restore| restore.phase == RestorePhase::Loading);
            let Some(restore) = loading else { continue };
            let slots = shard.entry.slots;
            let bytes =
                restore.bytes / u64::from(slots.subslot_count()) * u64::from(width(&shard.range(), slots));
            for replica in self.assigned_replicas(record) {
                free.entry(replica.node())
                    .and_modify(|free| *free = free.saturating_sub(bytes));
            }
        }
        free
    }

    /// Gives each node a share in proportion to its free space, after the failure domains and the preferred nodes.
    fn spread(
        &self,
        restore: &NewRestore,
        boundaries: &[Subslot],
        bytes: u64,
        free: &BTreeMap<NodeId, u64>,
    ) -> Option<Vec<BTreeSet<NodeId>>> {
        let (policy, load) = (&restore.policy, self.load());
        let count = usize::from(self.replicas_under(policy));
        let subslot_bytes = bytes.div_ceil(restore.slots.subslot_count().into());
        let largest = free.values().copied().max().unwrap_or_default();
        let weight = |free: &u64| (WEIGHT_STEPS * largest as f64 / (*free).max(1) as f64).round() as u64;
        let needs_unreachable = self
            .candidates(policy)
            .filter(|node| free.contains_key(node))
            .count()
            < count;
        let (mut held, mut placement) = (BTreeMap::<NodeId, u64>::new(), Vec::new());
        for (start, end) in boundaries.iter().zip(boundaries.iter().skip(1)) {
            let subslots = u64::from(width(&(*start..*end), restore.slots));
            let mut voters = BTreeSet::<NodeId>::new();
            while voters.len() < count {
                let next = |node: &NodeId| held.get(node).copied().unwrap_or_default() + subslots;
                let fits = |node: &NodeId| {
                    free.get(node).map_or(needs_unreachable, |free| {
                        subslot_bytes.saturating_mul(next(node)) <= *free
                    })
                };
                let candidates = self
                    .candidates(policy)
                    .filter(|node| !voters.contains(node) && fits(node));
                let best = candidates.min_by_key(|node| {
                    (
                        !free.contains_key(node),
                        self.shared_domains(policy, *node, &voters),
                        !policy.preferred.contains(node),
                        next(node).saturating_mul(free.get(node).map_or(1, weight)),
                        load.get(node).copied(),
                    )
                })?;
                voters.insert(best);
                *held.entry(best).or_default() += subslots;
            }
            placement.push(voters);
        }
        Some(placement)
    }

    fn no_space(&self, restore: &NewRestore, free: &BTreeMap<NodeId, u64>, fix: &str) -> MetaRejection {
        let nodes = self
            .nodes
            .iter()
            .filter(|(node, _)| restore.policy.allows(**node));
        let nodes = nodes.map(|(node, record)| match free.get(node) {
            Some(free) => format!("{} has {}", record.name, display::bytes(*free)),
            None => format!("{} is unreachable", record.name),
        });
        MetaRejection::Invalid(format!(
            "each copy of database {} needs at least {}, but the nodes lack the free space (after their reserves and other \
             restores, {}); enlarge the volumes, or {fix}",
            restore.name,
            display::bytes(restore.bytes),
            nodes.collect::<Vec<_>>().join(", ")
        ))
    }
}
