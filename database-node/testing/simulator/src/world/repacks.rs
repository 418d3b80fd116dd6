//! Follows repacks on each replica: counts them, reports their phases, and checks the segments as they change.

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_cluster::applier::{Task, TaskResult};
use pliantdb_cluster::{Incarnation, Meta};
use pliantdb_core::GroupId;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::shard::{EntryResult, SegmentStatus, ShardOutcome};
use pliantdb_storage::internal::store::{MemoryStore, StoreError};

use super::{MS, World, started};
use crate::invariants::segments::check_replica;
use crate::run::ShardingEvent;
use crate::steps::Step;

/// The observations of repacks.
#[derive(Default)]
pub(crate) struct Repacks {
    pub(crate) violation: Option<String>,
    pub(crate) events: BTreeMap<ShardingEvent, u64>,
    /// The segments of the replica that reached each log index first.
    statuses: BTreeMap<(GroupId, Incarnation, u64), Arc<SegmentStatus>>,
}

impl Repacks {
    /// The meta group has advanced from one state to another.
    pub(super) fn applied(&mut self, before: &Meta, after: &Meta) {
        for running in started(before, after).filter(|running| running.change.is_repack()) {
            self.count_if(
                before.rebalancing().suspended.contains_key(&running.change.group),
                ShardingEvent::ResumedRepack,
            );
        }
        for transfer in before.resharding().transfers.values() {
            let is_shard = |meta: &Meta| {
                meta.shards()
                    .any(|(group, _, shard)| group == transfer.recipient && shard.range() == transfer.slots)
            };
            self.count_if(
                !transfer.slots.start.is_whole() && !is_shard(before) && is_shard(after),
                ShardingEvent::FractionalSplit,
            );
        }
    }

    fn count_if(&mut self, occurred: bool, event: ShardingEvent) {
        if occurred {
            *self.events.entry(event).or_default() += 1;
        }
    }
}

impl World {
    pub(crate) fn replica(&self, host: usize, group: GroupId) -> Option<&GroupState<MemoryStore>> {
        self.hosts.get(host)?.process.as_ref()?.applier.state(group)
    }

    /// The segments of the replica to which a task is about to apply entries.
    pub(super) fn segments_before(&self, host: usize, task: &Task) -> Option<Arc<SegmentStatus>> {
        let Task::Apply { group, .. } = task else {
            return None;
        };
        Some(self.replica(host, *group)?.segments())
    }

    /// Examines a completed applier task.
    pub(super) fn observe_segments(
        &mut self,
        host: usize,
        before: Option<&SegmentStatus>,
        done: &TaskResult,
    ) {
        match done {
            TaskResult::Applied {
                group,
                results,
                segments,
                ..
            } => {
                for (_, result) in results {
                    if let EntryResult::Shard(ShardOutcome::Refused(reason)) = result {
                        self.report_violation(host, *group, reason);
                    }
                }
                if let Some(before) = before.filter(|before| **before != **segments) {
                    self.observe_repack(host, *group, before);
                }
            }
            TaskResult::Installed { group, .. } => {
                let is_repacking = self
                    .replica(host, *group)
                    .is_some_and(|state| state.segments().repack.is_some());
                self.repacks
                    .count_if(is_repacking, ShardingEvent::InstallDuringRepack);
            }
            // The cluster would hide this by rebuilding the replica.
            TaskResult::Failed {
                group: Some(group),
                error: error @ StorageError::Store(StoreError::Corrupt { .. }),
            } if self.hosts[host].state.damaged_files().is_empty() => {
                self.report_violation(host, *group, &error.to_string());
            }
            _ => {}
        }
    }

    fn observe_repack(&mut self, host: usize, group: GroupId, before: &SegmentStatus) {
        let machine = &self.hosts[host];
        let Some(process) = &machine.process else { return };
        let Some((state, incarnation)) = process.applier.state(group).zip(process.node.incarnation(group))
        else {
            return;
        };
        let (after, position) = (state.segments(), state.position());
        let step = match (&before.repack, &after.repack) {
            _ if before.boundaries != after.boundaries || before.has_originals != after.has_originals => {
                Step::RepackCommitted
            }
            (_, None) => Step::RepackAborted,
            (_, Some(repack)) if repack.is_copied => Step::RepackCopied,
            (None, Some(_)) => Step::RepackBegun,
            (Some(_), Some(_)) => Step::RepackCopying,
        };
        self.log(|| format!("host {host}: {step:?} in group {group}: {after:?}"));
        let known = self
            .repacks
            .statuses
            .insert((group, incarnation, position.index), Arc::clone(&after));
        if known.is_none() && step == Step::RepackCommitted {
            let has_intents = state.monitor().status().locks.transactions().next().is_some();
            self.repacks.count_if(true, ShardingEvent::Repack);
            self.repacks
                .count_if(before.has_originals, ShardingEvent::RepackOfOriginals);
            self.repacks
                .count_if(has_intents, ShardingEvent::RepackWithIntents);
        }
        self.repacks.count_if(
            known.is_none() && step == Step::RepackAborted,
            ShardingEvent::AbortedRepack,
        );
        if step == Step::RepackCopying {
            self.moves
                .permits
                .repacked(machine, group, position.term, self.now);
        }
        let problem = match known.filter(|known| *known != after) {
            Some(known) => Some(format!(
                "index {} gives {after:?}, but gave {known:?} before",
                position.index
            )),
            None if matches!(step, Step::RepackBegun | Step::RepackCopying) => None,
            None if !machine.state.damaged_files().is_empty() => None,
            None => check_replica(&machine.state, state).err(),
        };
        if let Some(problem) = problem {
            self.report_violation(host, group, &problem);
        }
        self.record_step(host, step, group);
    }

    fn report_violation(&mut self, host: usize, group: GroupId, problem: &str) {
        let details = format!("group {group} on host {host} at {} ms: {problem}", self.now / MS);
        self.repacks.violation.get_or_insert(details);
    }
}
