//! Builds the rebalancing status from the meta group's state and the meta leader's observations. Pure.

use std::collections::BTreeSet;
use std::ops::Range;

use jiff::Timestamp;
use pliantdb_cluster::capacity::{Forecast, Limit};
use pliantdb_cluster::meta::{Move, Permit, Plan, PlanEnd, RunningMove, StepKind, width};
use pliantdb_cluster::node::RebalanceProgress;
use pliantdb_cluster::{META, Meta, NodeId};
use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{self as admin, MoveKind, MoveReason, MoveState, Phase};
use pliantdb_core::{DatabaseName, Subslot};

pub(super) fn settings(meta: &Meta) -> admin::Settings {
    let limits = meta.rebalancing().limits;
    admin::Settings {
        approval: meta.approval(),
        bandwidth: limits.bandwidth,
        max_concurrent_moves: limits.max_concurrent_moves,
        repair_delay_seconds: limits.repair_delay.as_secs(),
        shard_size: Some(meta.shard_size()),
    }
}

pub(super) fn status(meta: &Meta, progress: &RebalanceProgress) -> admin::RebalanceStatus {
    let (source, rebalancing) = (Source { meta, progress }, meta.rebalancing());
    let running = rebalancing
        .moves
        .values()
        .filter(|running| !running.change.needs_permit());
    let running = running.map(|running| (&running.change, Some(running)));
    let required = running.chain(progress.required.iter().map(|change| (change, None)));
    let required = required.filter_map(|(change, running)| {
        let database = &meta.group(change.group)?.shard.as_ref()?.database;
        Some(source.describe_move(change, database, MoveState::Pending, running, None))
    });
    admin::RebalanceStatus {
        state: progress.state,
        message: progress.message.clone(),
        settings: settings(meta),
        plan: rebalancing
            .plan
            .as_ref()
            .map(|plan| source.describe_plan(plan, None)),
        history: rebalancing
            .history
            .iter()
            .map(|(plan, end)| source.describe_plan(plan, Some(*end)))
            .collect(),
        required_moves: required.collect(),
        blocked: progress.blocked.clone(),
        bytes_per_second: progress.bytes_per_second,
        nodes: meta
            .nodes()
            .iter()
            .map(|(id, node)| source.usage(*id, &node.name))
            .collect(),
        warnings: Vec::new(),
    }
}

#[derive(Clone, Copy)]
struct Source<'a> {
    meta: &'a Meta,
    progress: &'a RebalanceProgress,
}

impl Source<'_> {
    fn usage(self, node: NodeId, name: &str) -> admin::NodeUsage {
        // In one-leader mode, followers hold data without voting.
        let held = self.meta.groups().iter().filter(|(group, record)| {
            let holds = self.meta.serving_nodes(**group).any(|other| other == node)
                || (!self.meta.is_planner_active() && self.meta.is_assigned(record, node));
            **group != META && holds
        });
        admin::NodeUsage {
            name: name.to_owned(),
            bytes: held
                .clone()
                .filter_map(|(group, _)| self.progress.sizes.get(group))
                .sum(),
            free_bytes: self.progress.free_bytes.get(&node).copied(),
            replicas: held.clone().count(),
            leaders: held.filter(|(_, record)| record.leader == node).count(),
        }
    }

    fn seconds<'d>(self, moves: impl IntoIterator<Item = (Move, &'d DatabaseName)>) -> u64 {
        self.meta
            .duration(&self.progress.rates, moves)
            .as_secs_f64()
            .ceil() as u64
    }

    /// The current size of slots that may become a shard only after splits or merges.
    fn size_of(self, database: &DatabaseName, slots: &Range<Subslot>) -> Option<u64> {
        let parts = self.meta.shards_of(database).map(|(group, _, shard)| {
            let (own, count) = (shard.range(), shard.entry.slots);
            let common = own.start.max(slots.start)..own.end.min(slots.end);
            if common.is_empty() {
                return Some(0);
            }
            let bytes = self.progress.sizes.get(&group)?;
            Some(bytes * u64::from(width(&common, count)) / u64::from(width(&own, count)))
        });
        parts.sum()
    }

    fn describe_move(
        self,
        change: &Move,
        database: &DatabaseName,
        state: MoveState,
        running: Option<&RunningMove>,
        step: Option<(&Plan, usize)>,
    ) -> admin::Move {
        let name = |node: NodeId| {
            let current = self.meta.nodes().get(&node).map(|node| &node.name);
            let planned = step
                .and_then(|(plan, _)| plan.nodes.get(&node))
                .map(|node| &node.name);
            current.or(planned).cloned().unwrap_or_else(|| node.to_string())
        };
        let planned = step.and_then(|(plan, index)| self.meta.step_shard(plan.id, index));
        let range = planned.and_then(|shard| shard.slots.as_ref());
        let slots = match planned {
            Some(_) => range.map(display::slots),
            None => self.meta.slot_range(change.group),
        };
        let measured = match range {
            _ if state != MoveState::Pending || !change.copies_data() => None,
            Some(slots) => self.size_of(database, slots),
            None if planned.is_some() => {
                let layout = self.meta.layout(database);
                layout.and_then(|layout| self.size_of(database, &layout.slots().subslots()))
            }
            None => self.progress.sizes.get(&change.group).copied(),
        };
        let bytes = measured.unwrap_or(change.bytes);
        let copied = self
            .progress
            .copied
            .get(&change.group)
            .map_or(0, |copied| bytes.min(*copied));
        let rebalancing = self.meta.rebalancing();
        let suspended = rebalancing
            .plan
            .as_ref()
            .zip(rebalancing.suspended.get(&change.group));
        let is_suspended = step
            .zip(suspended)
            .is_some_and(|((plan, index), (current, suspended))| {
                plan.id == current.id && suspended.step == Some(index)
            });
        let (state, bytes_moved) = match (running, state) {
            (Some(running), _) if running.is_copying() => (MoveState::Copying, copied),
            (None, _) if is_suspended => (state, copied),
            (Some(_), _) => (MoveState::Finishing, bytes),
            (None, MoveState::Done) => (state, bytes),
            (None, _) => (state, 0),
        };
        admin::Move {
            database: database.clone(),
            slots,
            split_at: step
                .filter(|_| change.kind == StepKind::Split)
                .and_then(|(plan, index)| self.meta.step_cut(plan.id, index))
                .map(Into::into),
            // A repack has no nodes, which distinguishes it from a move.
            kind: change.kind.move_kind().unwrap_or(MoveKind::MoveReplica),
            from: change.from.map(name),
            to: change.to.map(name),
            reason: change.reason,
            state,
            message: None,
            bytes,
            bytes_moved,
            expected_seconds: self.seconds([(Move { bytes, ..*change }, database)]),
        }
    }

    fn describe_plan(self, plan: &Plan, end: Option<PlanEnd>) -> admin::Plan {
        let moves = plan.steps.iter().enumerate().map(|(index, step)| {
            let running = self.meta.rebalancing().moves.get(&step.change.group);
            let running = running.filter(|running| end.is_none() && running.step == Some(index));
            admin::Move {
                message: self
                    .progress
                    .obstacles
                    .get(&index)
                    .filter(|_| end.is_none())
                    .cloned(),
                ..self.describe_move(
                    &step.change,
                    &step.database,
                    step.state,
                    running,
                    Some((plan, index)),
                )
            }
        });
        let moves: Vec<admin::Move> = moves.collect();
        let counted = moves.iter().filter(|change| change.state != MoveState::Skipped);
        let seconds = |bytes: &dyn Fn(&admin::Move) -> Option<u64>| {
            let steps = plan.steps.iter().zip(&moves);
            self.seconds(steps.filter_map(|(step, shown)| {
                Some((
                    Move {
                        bytes: bytes(shown)?,
                        ..step.change
                    },
                    &step.database,
                ))
            }))
        };
        let remaining = seconds(&|change| {
            (end.is_none() && !has_ended(change)).then(|| change.bytes - change.bytes_moved)
        });
        let (phase, message) = match end {
            None => self.phase(plan, &moves),
            Some(PlanEnd::Completed) => (Phase::Completed, None),
            Some(PlanEnd::Superseded) => (
                Phase::Superseded,
                Some("The nodes, the rules or the data changed".to_owned()),
            ),
            Some(PlanEnd::Failed) => {
                let failed = moves.iter().filter(|change| change.state == MoveState::Failed);
                let names =
                    failed.map(|change| display::shard(change.database.as_str(), change.slots.as_deref()));
                let names: Vec<String> = names.collect();
                let message = format!(
                    "Moves, repacks, splits or merges of these databases failed and were rolled back: {}",
                    names.join(", ")
                );
                (Phase::Failed, Some(message))
            }
        };
        let nodes = plan.nodes.values().map(|node| admin::PlannedNode {
            name: node.name.clone(),
            bytes_before: node.bytes_before,
            bytes_after: node.bytes_after,
        });
        admin::Plan {
            id: plan.id,
            phase,
            reason: reason(&moves),
            message,
            created: time(plan.created_ms),
            started: plan.started_ms.map(time),
            permit: plan.permit.map(|permit| admin::Permit {
                not_before: permit.not_before_ms.map(time),
                start_cutoff: permit.start_cutoff_ms.map(time),
                closes: permit.closes_ms.map(time),
            }),
            bytes_total: counted.clone().map(|change| change.bytes).sum(),
            bytes_moved: counted.clone().map(|change| change.bytes_moved).sum(),
            expected_seconds: seconds(&|change| (change.state != MoveState::Skipped).then_some(change.bytes)),
            remaining_seconds: (remaining as f64 * self.progress.slowdown.unwrap_or(1.0)).ceil() as u64,
            nodes: nodes.collect(),
            capacity: self
                .meta
                .plan_details(plan.id)
                .and_then(|details| details.forecast)
                .map(capacity),
            moves,
        }
    }

    fn phase(self, plan: &Plan, moves: &[admin::Move]) -> (Phase, Option<String>) {
        let (now_ms, permit) = (self.progress.now_ms, self.meta.permit());
        let is_running = moves
            .iter()
            .any(|change| matches!(change.state, MoveState::Copying | MoveState::Finishing));
        // A shard's later steps wait for its first, and those of a new shard wait for the split that creates it.
        let (mut waiting, mut next) = (BTreeSet::new(), Vec::new());
        for (index, (step, change)) in plan.steps.iter().zip(moves).enumerate() {
            if change.state == MoveState::Pending {
                if waiting.insert(step.change.group) {
                    next.push(change);
                }
                waiting.extend(
                    self.meta
                        .step_shard(plan.id, index)
                        .and_then(|shard| shard.recipient),
                );
            }
        }
        let can_start = permit.is_some_and(|permit| permit.allows_start(now_ms))
            && next.iter().any(|change| change.message.is_none());
        let is_ahead = |permit: Permit| permit.allows_start(now_ms.max(permit.not_before_ms.unwrap_or(0)));
        let phase = match plan.started_ms {
            _ if plan.is_cancelled => Phase::Cancelled,
            _ if is_running || can_start => return (Phase::Running, None),
            Some(_) => Phase::Paused,
            None if permit.is_some_and(is_ahead) => Phase::Scheduled,
            None => Phase::Proposed,
        };
        (phase, next.iter().find_map(|change| change.message.clone()))
    }
}

fn capacity(forecast: Forecast) -> admin::Capacity {
    admin::Capacity {
        expected_gain: f64::from(forecast.gain_percent) / 100.0,
        limited_by: match forecast.limited_by {
            Limit::Reads => admin::Limit::Reads,
            Limit::Writes => admin::Limit::Writes,
        },
    }
}

fn has_ended(change: &admin::Move) -> bool {
    matches!(
        change.state,
        MoveState::Done | MoveState::Skipped | MoveState::Failed
    )
}

fn reason(moves: &[admin::Move]) -> String {
    let goals = [
        (MoveReason::ShardSize, "limit the size of shards"),
        (MoveReason::ShardLoad, "spread the load"),
        (MoveReason::ShardCount, "reach the minimum number of shards"),
        (MoveReason::SmallShards, "reduce the number of shards"),
        (MoveReason::Placement, "meet placement rules"),
        (MoveReason::ByteBalance, "even out data"),
        (MoveReason::LeaderBalance, "even out leaders"),
        (
            MoveReason::ReadReplicas,
            "match the load or the configured number",
        ),
    ];
    let parts = goals.into_iter().filter_map(|(reason, goal)| {
        let nouns = moves
            .iter()
            .filter(|change| change.reason == reason && !change.is_repack())
            .map(|change| match change.kind {
                MoveKind::Split => "split",
                MoveKind::Merge => "merge",
                MoveKind::AddReadReplica => "new read replica",
                MoveKind::RemoveReadReplica => "removed read replica",
                _ => "move",
            });
        let counts = [
            "split",
            "move",
            "merge",
            "new read replica",
            "removed read replica",
        ]
        .into_iter()
        .filter_map(|noun| count(nouns.clone().filter(|other| *other == noun).count(), noun));
        let counts: Vec<String> = counts.collect();
        (!counts.is_empty()).then(|| format!("{} to {goal}", counts.join(" and ")))
    });
    let repacks = [
        (false, "store each shard as one segment"),
        (true, "prepare later splits"),
    ];
    let repacks = repacks.into_iter().filter_map(|(is_preparation, goal)| {
        let matching = moves.iter().filter(|change| {
            change.is_repack() && (change.reason == MoveReason::FutureSplit) == is_preparation
        });
        Some(format!("{} to {goal}", count(matching.count(), "repack")?))
    });
    parts.chain(repacks).collect::<Vec<_>>().join(", ")
}

fn count(number: usize, noun: &str) -> Option<String> {
    match number {
        0 => None,
        1 => Some(format!("1 {noun}")),
        _ => Some(format!("{number} {noun}s")),
    }
}

fn time(milliseconds: u64) -> String {
    let time = i64::try_from(milliseconds)
        .ok()
        .and_then(|milliseconds| Timestamp::from_millisecond(milliseconds).ok());
    time.unwrap_or(Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reason_counts_splits_moves_and_merges_per_goal() {
        let steps = [
            ("MoveReplica", "ShardSize"),
            ("Split", "ShardSize"),
            ("Split", "ByteBalance"),
            ("Split", "ByteBalance"),
            ("MoveReplica", "ByteBalance"),
            ("Merge", "SmallShards"),
        ];
        let moves = steps.map(|(kind, reason)| {
            let step = json!({
                "database": "shop", "kind": kind, "reason": reason, "state": "Pending", "bytes": 0, "bytesMoved": 0,
                "expectedSeconds": 0, "to": (reason == "ByteBalance").then_some("a"),
            });
            serde_json::from_value(step).unwrap()
        });
        assert_eq!(
            reason(&moves),
            "1 split to limit the size of shards, 1 merge to reduce the number of shards, 2 splits and 1 move to even out data, \
             1 repack to store each shard as one segment"
        );
    }
}
