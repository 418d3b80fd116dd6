//! Adds splits, merges and repacks to a balancing plan.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{Blocked, MoveReason};
use pliantdb_core::{DatabaseName, GroupId, SlotCount, Subslot};
use pliantdb_planner::capacity::{Target, TargetChooser};
use pliantdb_planner::resharding::{self, Database, Split, SplitReason};
use pliantdb_storage::internal::shard::SegmentStatus;

use super::model::Model;
use super::view::View;
use crate::meta::{MAX_SHARDS, Move, PlanDetails, StepKind, StepShard};

/// Later splits, merges and repacks wait for the next plan.
const MAX_PLAN_TRANSFERS: usize = 256;
/// A smaller shard gets no spare boundary. Its repack takes only seconds, and a second segment makes ordered scans slower.
const MIN_PREPARED_BYTES: u64 = 128 << 20;

pub(super) type Steps = Vec<(Move, StepShard)>;

/// The splits or merges of a plan, and the shards that they leave.
#[derive(Default)]
pub(super) struct Resharded {
    pub(super) steps: Steps,
    /// The repacks that no split needs, and the removals that make space for a repack. They are the least urgent steps.
    pub(super) repacks: Steps,
    /// The repacks that only add a spare boundary. They get a plan of their own, once the cluster is balanced.
    pub(super) preparations: Steps,
    pub(super) shards: BTreeMap<GroupId, StepShard>,
    pub(super) blocked: Vec<Blocked>,
    /// Balancing waits for the next plan, because it would undo the moves that bring shards together.
    pub(super) is_merging: bool,
    pub(super) details: PlanDetails,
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

/// Whether packed segments have all `needed` boundaries, and no others but `optional` ones.
fn has_only(segments: &SegmentStatus, needed: &[Subslot], optional: &[Subslot]) -> bool {
    let boundaries = segments.boundaries.iter().filter(|at| !optional.contains(at));
    !segments.has_originals && boundaries.eq(needed)
}

/// Translates the planner's ranges of one database, which are in subslot indexes.
pub(super) struct Grid {
    pub(super) name: DatabaseName,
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

/// The targets that differ from their database's layout. Only those cause steps.
fn changed_targets(model: &Model, databases: &[(Grid, Database)]) -> BTreeMap<DatabaseName, Target> {
    let changed = databases.iter().filter_map(|(grid, database)| {
        let current = database.layout(&model.cluster);
        let target = database.target.unwrap_or(Target {
            has_read_replicas: false,
            ..current
        });
        (target != current).then(|| (grid.name.clone(), target))
    });
    changed.collect()
}

impl View<'_> {
    pub(super) fn changed_targets(self) -> BTreeMap<DatabaseName, Target> {
        let model = self.model(|_, _| true);
        changed_targets(&model, &self.databases(&model))
    }

    /// Gives each shard the number of read replicas that its owner or its load wants.
    fn want_read_replicas(self, model: &mut Model, database: &Database) {
        let is_busy = database.target.is_some_and(|target| target.has_read_replicas);
        let wanted = database
            .read_replicas
            .unwrap_or(if is_busy { model.nodes.len() } else { 0 });
        // New ones would take the space that a repair or a drain waits for.
        let may_add = !self.supervisor.rebalancer.awaits_space;
        for index in database.indexes() {
            if let Some(shard) = model.cluster.shards.get_mut(index) {
                shard.wanted_read_replicas = if may_add {
                    wanted
                } else {
                    wanted.min(shard.read_replicas.len())
                };
            }
        }
    }

    pub(super) fn max_shards(self, database: &DatabaseName) -> usize {
        let chosen = self.meta.maximum_shards(database);
        MAX_SHARDS.min(chosen.unwrap_or(u16::MAX)).into()
    }

    pub(super) fn databases(self, model: &Model) -> Vec<(Grid, Database)> {
        let indexes: BTreeMap<GroupId, usize> = model.groups.iter().copied().zip(0..).collect();
        let chooser = TargetChooser::new(&model.cluster);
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
            let mut database = Database {
                shards: shards.collect::<Option<_>>()?,
                min_shards: self.meta.minimum_shards(&name).into(),
                max_shards: self.max_shards(&name),
                read_replicas: Option::<u16>::from(self.meta.read_replica_count(&name)).map(usize::from),
                hot_percent: self.meta.hot_percent(&name),
                target: None,
            };
            database.target = chooser.choose(&database, self.meta.shard_size());
            if database.target.is_none() && self.has_unknown_peaks(&name) {
                // Its shards may exist for its load.
                database.min_shards = database
                    .min_shards
                    .max(database.shards.len().min(database.max_shards));
            }
            Some((Grid { name, slots }, database))
        });
        databases.collect()
    }

    /// Plans splits, which it applies to the model, or else merges.
    pub(super) fn reshard(self, model: &mut Model) -> Resharded {
        let (mut plan, mut databases) = (Resharded::default(), self.databases(model));
        plan.details.targets = changed_targets(model, &databases);
        let mut last_group = self.meta.last_group();
        for (grid, database) in &mut databases {
            if plan.steps.len() < MAX_PLAN_TRANSFERS {
                for split in self.plan_splits(model, grid, database, &mut plan) {
                    last_group += 1;
                    model.groups.push(GroupId::new(last_group));
                    plan.details
                        .cuts
                        .insert(GroupId::new(last_group), grid.slots.subslot(split.at));
                    let shard = grid.shard(&split.slots, Some(GroupId::new(last_group)));
                    let group = model.groups.get(split.shard);
                    plan.steps
                        .extend(group.map(|group| (step(*group, StepKind::Split, reason_of(&split)), shard)));
                }
            }
            self.want_read_replicas(model, database);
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
        plan.preparations.truncate(MAX_PLAN_TRANSFERS);
        if plan.steps.is_empty() {
            self.plan_merges(model, databases.iter().map(|(_, database)| database), &mut plan);
        }
        plan
    }

    /// Returns a database's splits, and adds the repacks that leave each resulting shard with one segment, or with a spare boundary.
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
        let point = |indexes: &Range<u16>, wanted: Option<u16>| {
            let range = grid.range(indexes);
            let wanted = wanted.map(|index| grid.slots.subslot(index));
            let wanted = wanted
                .filter(|at| self.meta.supports_capacity() && self.meta.can_cut(&range, *at, grid.slots));
            let at = wanted.or_else(|| self.meta.split_point(&range, grid.slots))?;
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
            let parts = database
                .shards
                .iter()
                .filter(|(_, indexes)| whole.contains(&indexes.start));
            let starts = parts.clone().map(|(_, indexes)| indexes.start);
            let needed: Vec<Subslot> = starts
                .chain([whole.end])
                .map(|index| grid.slots.subslot(index))
                .collect();
            let middles_above = |min_bytes: u64| {
                let large = parts.clone().filter(|(index, _)| {
                    model
                        .cluster
                        .shards
                        .get(*index)
                        .is_some_and(|shard| shard.bytes > min_bytes)
                });
                let middles =
                    large.filter_map(|(_, indexes)| self.meta.split_point(&grid.range(indexes), grid.slots));
                middles
                    .filter(|_| self.meta.supports_capacity())
                    .collect::<Vec<_>>()
            };
            let may_grow = database.shards.len() < model.nodes.len().min(database.max_shards);
            let prepared_bytes = MIN_PREPARED_BYTES.max(size / 8);
            let spare = middles_above(if may_grow { prepared_bytes } else { u64::MAX });
            let Some(segments) = segments else {
                continue;
            };
            let split = splits.iter().find(|split| split.slots == *whole);
            let is_in_shape = has_only(segments, &needed, &middles_above(prepared_bytes / 2))
                && !refused.borrow().contains(group);
            let is_prepared = spare.iter().all(|at| segments.boundaries.contains(at));
            // A missing spare boundary delays no split, and is no problem if it cannot be made.
            if is_in_shape && (is_prepared || split.is_some() || obstacle.is_some()) {
                continue;
            }
            plan.details
                .spare_cuts
                .extend((!spare.is_empty()).then_some((*group, spare)));
            let repack = |reason| {
                (
                    Move {
                        bytes: self.size(*group).unwrap_or(0),
                        ..step(*group, StepKind::Repack, reason)
                    },
                    grid.shard(whole, None),
                )
            };
            match (obstacle, split) {
                (Some(obstacle), _) => {
                    let removals = self.read_replicas_in_the_way(*group).map(|node| {
                        let removal = step(*group, StepKind::RemoveReadReplica, MoveReason::ReadReplicas);
                        (
                            Move {
                                from: Some(node),
                                ..removal
                            },
                            grid.shard(whole, None),
                        )
                    });
                    match Vec::from_iter(removals) {
                        removals if removals.is_empty() => plan.blocked.push(grid.blocked(whole, obstacle)),
                        removals => plan.repacks.extend(removals),
                    }
                }
                (None, Some(split)) => plan.steps.push(repack(reason_of(split))),
                (None, None) if is_in_shape => plan.preparations.push(repack(MoveReason::FutureSplit)),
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
        model: &mut Model,
        databases: impl Iterator<Item = &'d Database>,
        plan: &mut Resharded,
    ) {
        let merges = databases
            .flat_map(|database| resharding::merges(&model.cluster, database, self.meta.shard_size()));
        let merges: Vec<_> = merges.take(MAX_PLAN_TRANSFERS).collect();
        for merge in merges {
            let Some((group, shard)) = model
                .groups
                .get(merge.shard)
                .and_then(|group| Some((*group, plan.shards.get(group)?)))
            else {
                continue;
            };
            let bytes = self.size(group).unwrap_or(0);
            merge.apply(&mut model.cluster);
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
