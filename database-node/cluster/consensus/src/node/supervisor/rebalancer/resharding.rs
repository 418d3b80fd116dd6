//! Adds splits, merges and repacks to a balancing plan.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{Blocked, MoveReason};
use pliantdb_core::{DatabaseName, GroupId, SlotCount, Subslot};
use pliantdb_planner::resharding::{self, Database, Split, SplitReason};

use super::LOAD_AVERAGE;
use super::planning::Model;
use super::repacks::fits;
use super::view::View;
use crate::meta::{MAX_SHARDS, Move, StepKind, StepShard};

/// How long a meta leader observes the load before it merges shards.
const MIN_LOAD_SAMPLE: Duration = Duration::from_secs(10);
/// Later splits, merges and repacks wait for the next plan.
const MAX_PLAN_TRANSFERS: usize = 256;

pub(super) type Steps = Vec<(Move, StepShard)>;

/// The splits or merges of a plan, and the shards that they leave.
#[derive(Default)]
pub(super) struct Resharded {
    pub(super) steps: Steps,
    /// The repacks that no split needs. They are the least urgent steps.
    pub(super) repacks: Steps,
    pub(super) shards: BTreeMap<GroupId, StepShard>,
    pub(super) blocked: Vec<Blocked>,
    /// Balancing waits for the next plan, because it would undo the moves that bring shards together.
    pub(super) is_merging: bool,
}

fn step(group: GroupId, kind: StepKind, reason: MoveReason) -> Move {
    Move {
        group,
        kind,
        from: None,
        to: None,
        reason,
        bytes: 0,
    }
}

fn reason_of(split: &Split) -> MoveReason {
    match split.reason {
        SplitReason::Size => MoveReason::ShardSize,
        SplitReason::Balance => MoveReason::ByteBalance,
        SplitReason::Load => MoveReason::ShardLoad,
        SplitReason::Count => MoveReason::ShardCount,
    }
}

/// Translates the planner's ranges of one database, which are in subslot indexes.
struct Grid {
    name: DatabaseName,
    slots: SlotCount,
}

impl Grid {
    fn range(&self, indexes: &Range<u16>) -> Range<Subslot> {
        self.slots.subslot(indexes.start)..self.slots.subslot(indexes.end)
    }

    fn shard(&self, indexes: &Range<u16>, recipient: Option<GroupId>) -> StepShard {
        StepShard {
            database: self.name.clone(),
            slots: Some(self.range(indexes)).filter(|range| *range != self.slots.subslots()),
            recipient,
        }
    }

    fn blocked(&self, indexes: &Range<u16>, problem: &str) -> Blocked {
        Blocked {
            database: self.name.clone(),
            message: format!(
                "the shard with slots {} {problem}",
                display::slots(&self.range(indexes))
            ),
        }
    }
}

impl View<'_> {
    fn databases(self, model: &Model) -> Vec<(Grid, Database)> {
        let indexes: BTreeMap<GroupId, usize> = model.groups.iter().copied().zip(0..).collect();
        let maps = self.meta.shard_maps().into_iter();
        let served = maps.filter(|(name, _)| !self.meta.is_restoring(name));
        let databases = served.filter_map(|(name, map)| {
            let slots = map.entry.slots;
            let shards = map.ranges().into_iter().map(|(range, group)| {
                Some((
                    *indexes.get(&group)?,
                    range.start.index(slots)..range.end.index(slots),
                ))
            });
            let max_shards = MAX_SHARDS.min(self.meta.maximum_shards(&name).unwrap_or(u16::MAX));
            let database = Database {
                shards: shards.collect::<Option<_>>()?,
                min_shards: self.meta.minimum_shards(&name).into(),
                max_shards: max_shards.into(),
            };
            Some((Grid { name, slots }, database))
        });
        databases.collect()
    }

    /// Plans splits, which it applies to the model, or else merges.
    pub(super) fn reshard(self, model: &mut Model) -> Resharded {
        let (mut plan, mut databases) = (Resharded::default(), self.databases(model));
        let mut last_group = self.meta.last_group();
        for (grid, database) in &mut databases {
            if plan.steps.len() < MAX_PLAN_TRANSFERS {
                for split in self.plan_splits(model, grid, database, &mut plan) {
                    last_group += 1;
                    model.groups.push(GroupId::new(last_group));
                    let shard = grid.shard(&split.slots, Some(GroupId::new(last_group)));
                    let group = model.groups.get(split.shard);
                    plan.steps
                        .extend(group.map(|group| (step(*group, StepKind::Split, reason_of(&split)), shard)));
                }
            }
            for (index, indexes) in &database.shards {
                plan.shards.extend(
                    model
                        .groups
                        .get(*index)
                        .map(|group| (*group, grid.shard(indexes, None))),
                );
                let bytes = model.cluster.shards.get(*index).map_or(0, |shard| shard.bytes);
                plan.blocked
                    .extend(self.oversized(grid, database, indexes, bytes));
            }
        }
        plan.repacks.truncate(MAX_PLAN_TRANSFERS);
        if plan.steps.is_empty() {
            self.plan_merges(model, databases.iter().map(|(_, database)| database), &mut plan);
        }
        plan
    }

    /// Returns a database's splits, and adds the repacks that leave each resulting shard with one segment.
    fn plan_splits(
        self,
        model: &mut Model,
        grid: &Grid,
        database: &mut Database,
        plan: &mut Resharded,
    ) -> Vec<Split> {
        let size = self.meta.shard_size();
        let shards = database.shards.iter().filter_map(|(index, indexes)| {
            let group = *model.groups.get(*index)?;
            model
                .cluster
                .shards
                .get(*index)
                .filter(|shard| !shard.is_pinned)?;
            Some((
                group,
                indexes.clone(),
                self.segments(group),
                self.repack_obstacle(group),
            ))
        });
        let shards: Vec<_> = shards.collect();
        let refused = RefCell::new(BTreeSet::new());
        let point = |indexes: &Range<u16>| {
            let at = self.meta.split_point(&grid.range(indexes), grid.slots)?;
            let (group, whole, segments, obstacle) =
                shards.get(shards.partition_point(|(_, whole, ..)| whole.end <= indexes.start))?;
            // A shard that cannot repack can still be split at the boundaries that it has.
            if (*segments)?.boundaries.contains(&at) {
                return Some(at.index(grid.slots));
            }
            if obstacle.is_some() {
                refused.borrow_mut().insert(*group);
                return None;
            }
            (2 * whole.len() / indexes.len() <= self.most_parts(*group)).then(|| at.index(grid.slots))
        };
        let splits = resharding::splits(&mut model.cluster, database, size, &point);
        for (group, whole, segments, obstacle) in &shards {
            let starts = database
                .shards
                .iter()
                .map(|(_, indexes)| indexes.start)
                .filter(|start| whole.contains(start));
            let boundaries: Vec<Subslot> = starts
                .chain([whole.end])
                .map(|index| grid.slots.subslot(index))
                .collect();
            if segments
                .is_none_or(|segments| fits(segments, &boundaries) && !refused.borrow().contains(group))
            {
                continue;
            }
            let repack = |reason| {
                (
                    Move {
                        bytes: self.size(*group).unwrap_or(0),
                        ..step(*group, StepKind::Repack, reason)
                    },
                    grid.shard(whole, None),
                )
            };
            match (obstacle, splits.iter().find(|split| split.slots == *whole)) {
                (Some(obstacle), _) => plan.blocked.push(grid.blocked(whole, obstacle)),
                (None, Some(split)) => plan.steps.push(repack(reason_of(split))),
                (None, None) => plan.repacks.push(repack(MoveReason::SmallShards)),
            }
        }
        splits
    }

    /// Reports a shard that is too large and has reached a limit.
    fn oversized(
        self,
        grid: &Grid,
        database: &Database,
        indexes: &Range<u16>,
        bytes: u64,
    ) -> Option<Blocked> {
        let (size, count) = (self.meta.shard_size(), database.shards.len());
        let is_final =
            count >= database.max_shards || self.meta.split_point(&grid.range(indexes), grid.slots).is_none();
        // With maxShards, the owner has chosen large shards.
        let is_chosen = self
            .meta
            .maximum_shards(&grid.name)
            .is_some_and(|maximum| count >= maximum.into());
        (bytes > size && is_final && !is_chosen).then(|| {
            let problem = format!(
                "has {}, which exceeds shardSize ({}), but cannot be split further; raise shardSize",
                display::bytes(bytes),
                display::bytes(size)
            );
            grid.blocked(indexes, &problem)
        })
    }

    fn plan_merges<'d>(
        self,
        model: &Model,
        databases: impl Iterator<Item = &'d Database>,
        plan: &mut Resharded,
    ) {
        let observed = self.now.monotonic.since(self.supervisor.since);
        if observed < MIN_LOAD_SAMPLE {
            return;
        }
        // The moving average starts at zero, so a new meta leader underestimates the load.
        let (mut cluster, factor) = (
            model.cluster.clone(),
            (LOAD_AVERAGE.as_secs() / observed.as_secs()).max(1),
        );
        for shard in &mut cluster.shards {
            shard.load *= factor;
        }
        let merges =
            databases.flat_map(|database| resharding::merges(&cluster, database, self.meta.shard_size()));
        for merge in merges.take(MAX_PLAN_TRANSFERS) {
            let Some((group, shard)) = model
                .groups
                .get(merge.shard)
                .and_then(|group| Some((*group, plan.shards.get(group)?)))
            else {
                continue;
            };
            let bytes = self.size(group).unwrap_or(0);
            for (from, to) in merge.moves {
                let (from, to) = (model.nodes.get(from).copied(), model.nodes.get(to).copied());
                plan.steps.push((
                    Move {
                        from,
                        to,
                        bytes,
                        ..step(group, StepKind::MoveReplica, MoveReason::SmallShards)
                    },
                    shard.clone(),
                ));
            }
            let shard = StepShard {
                recipient: model.groups.get(merge.into).copied(),
                ..shard.clone()
            };
            plan.steps
                .push((step(group, StepKind::Merge, MoveReason::SmallShards), shard));
            plan.is_merging = true;
        }
    }
}
