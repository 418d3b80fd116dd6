//! Adds splits and merges to a balancing plan.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{Blocked, MoveKind, MoveReason};
use pliantdb_core::{DatabaseName, GroupId};
use pliantdb_planner::resharding::{self, Database, SplitReason};

use super::LOAD_AVERAGE;
use super::planning::Model;
use super::view::View;
use crate::meta::{Move, SHARDING_VERSION, StepShard};

/// How long a meta leader observes the load before it merges shards.
const MIN_LOAD_SAMPLE: Duration = Duration::from_secs(10);
/// Later splits and merges wait for the next plan.
const MAX_PLAN_TRANSFERS: usize = 256;

pub(super) type Steps = Vec<(Move, StepShard)>;

/// The splits or merges of a plan, and the shards that they leave.
#[derive(Default)]
pub(super) struct Resharded {
    pub(super) steps: Steps,
    pub(super) shards: BTreeMap<GroupId, StepShard>,
    pub(super) blocked: Vec<Blocked>,
    /// Balancing waits for the next plan, because it would undo the moves that bring shards together.
    pub(super) is_merging: bool,
}

fn step(group: GroupId, kind: MoveKind, reason: MoveReason) -> Move {
    Move {
        group,
        kind,
        from: None,
        to: None,
        reason,
        bytes: 0,
    }
}

impl View<'_> {
    fn databases(self, model: &Model) -> Vec<(DatabaseName, u16, Database)> {
        let indexes: BTreeMap<GroupId, usize> = model.groups.iter().copied().zip(0..).collect();
        let maps = self.meta.shard_maps().into_iter();
        let served = maps.filter(|(name, _)| !self.meta.is_restoring(name));
        let databases = served.filter_map(|(name, map)| {
            let shards = map
                .ranges()
                .into_iter()
                .map(|(slots, group)| Some((*indexes.get(&group)?, slots)));
            let max_shards = if self.meta.apply_version() >= SHARDING_VERSION {
                self.meta
                    .max_shards(&name)
                    .ok()?
                    .min(self.meta.maximum_shards(&name).unwrap_or(u16::MAX))
            } else {
                1
            };
            let database = Database {
                shards: shards.collect::<Option<_>>()?,
                min_shards: self.meta.minimum_shards(&name).into(),
                max_shards: max_shards.into(),
            };
            Some((name, map.entry.slots.get(), database))
        });
        databases.collect()
    }

    /// Plans splits, which it applies to the model, or else merges.
    pub(super) fn reshard(self, model: &mut Model) -> Resharded {
        let (mut plan, mut databases, size) = (
            Resharded::default(),
            self.databases(model),
            self.meta.shard_size(),
        );
        let mut last_group = self.meta.last_group();
        for (name, count, database) in &mut databases {
            let describe = |slots: &Range<u16>, recipient| StepShard {
                database: name.clone(),
                slots: (slots.len() < usize::from(*count)).then(|| slots.clone()),
                recipient,
            };
            let splits = if plan.steps.len() < MAX_PLAN_TRANSFERS {
                resharding::splits(&mut model.cluster, database, size)
            } else {
                Vec::new()
            };
            for split in splits {
                last_group += 1;
                model.groups.push(GroupId::new(last_group));
                let reason = match split.reason {
                    SplitReason::Size => MoveReason::ShardSize,
                    SplitReason::Balance => MoveReason::ByteBalance,
                    SplitReason::Load => MoveReason::ShardLoad,
                    SplitReason::Count => MoveReason::ShardCount,
                };
                let shard = describe(&split.slots, Some(GroupId::new(last_group)));
                plan.steps.extend(
                    model
                        .groups
                        .get(split.shard)
                        .map(|group| (step(*group, MoveKind::Split, reason), shard)),
                );
            }
            for (index, slots) in &database.shards {
                plan.shards.extend(
                    model
                        .groups
                        .get(*index)
                        .map(|group| (*group, describe(slots, None))),
                );
                let bytes = model.cluster.shards.get(*index).map_or(0, |shard| shard.bytes);
                let is_final = slots.len() == 1 || database.shards.len() >= database.max_shards;
                // With maxShards, the owner has chosen large shards.
                let is_chosen = self
                    .meta
                    .maximum_shards(name)
                    .is_some_and(|maximum| database.shards.len() >= maximum.into());
                if bytes > size && is_final && !is_chosen && self.meta.apply_version() >= SHARDING_VERSION {
                    let message = format!(
                        "the shard with slots {} has {}, which exceeds shardSize ({}), but cannot be split further; raise shardSize, or \
                         import the data into a database with more slots",
                        display::slots(slots.start, slots.end - 1),
                        display::bytes(bytes),
                        display::bytes(size)
                    );
                    plan.blocked.push(Blocked {
                        database: name.clone(),
                        message,
                    });
                }
            }
        }
        if plan.steps.is_empty() {
            self.plan_merges(
                model,
                databases.iter().map(|(_, _, database)| database),
                &mut plan,
            );
        }
        plan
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
                        ..step(group, MoveKind::MoveReplica, MoveReason::SmallShards)
                    },
                    shard.clone(),
                ));
            }
            let shard = StepShard {
                recipient: model.groups.get(merge.into).copied(),
                ..shard.clone()
            };
            plan.steps
                .push((step(group, MoveKind::Merge, MoveReason::SmallShards), shard));
            plan.is_merging = true;
        }
    }
}
