//! Follows replica moves from outside the nodes: counts them, reports their phases, and feeds their invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_cluster::meta::{Move, PlanEnd, RunningMove};
use pliantdb_cluster::wire::{Fetch, Message};
use pliantdb_cluster::{META, Meta};
use pliantdb_core::GroupId;

use super::World;
use crate::invariants::permits::{PermitMonitor, is_planned};
use crate::invariants::redundancy::RedundancyMonitor;
use crate::steps::Step;

/// A move counts as copying when its target requests this chunk.
const COPYING_CHUNK: u32 = 3;

/// An event of rebalancing that is counted, to show that the seeds exercise it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveEvent {
    /// A move of a plan started.
    PlannedStart,
    /// A move that needs no permit started.
    RequiredStart,
    /// A move ended with its new voters and leader in place.
    Finished,
    /// A transfer was suspended or rolled back because its permit closed or was deferred.
    RolledBackAtClose,
    /// A suspended move started again.
    Resumed,
    /// A move was rolled back for another reason.
    RolledBack,
    /// A plan ended with all its moves done or skipped.
    PlanCompleted,
    /// The apply version rose while the cluster ran.
    VersionRaised,
    /// A read replica began to serve reads.
    ReadReplicaAdded,
}

impl MoveEvent {
    /// Every event.
    pub const ALL: [Self; 9] = [
        Self::PlannedStart,
        Self::RequiredStart,
        Self::Finished,
        Self::RolledBackAtClose,
        Self::Resumed,
        Self::RolledBack,
        Self::PlanCompleted,
        Self::VersionRaised,
        Self::ReadReplicaAdded,
    ];
}

/// The observations of moves.
#[derive(Default)]
pub struct Moves {
    /// How often each event occurred.
    pub events: BTreeMap<MoveEvent, u64>,
    /// The latest move of each group, running or not.
    pub latest: BTreeMap<GroupId, Move>,
    pub(crate) permits: PermitMonitor,
    pub(crate) redundancy: RedundancyMonitor,
    /// The newest state of the meta group that any node has applied, with its log index.
    newest: Option<(u64, Arc<Meta>)>,
    /// The ids of the moves whose transfer has begun.
    transferring: BTreeSet<u64>,
}

impl Moves {
    fn count(&mut self, event: MoveEvent) {
        *self.events.entry(event).or_default() += 1;
    }

    pub(super) fn running(&self, group: GroupId) -> Option<&RunningMove> {
        self.newest.as_ref()?.1.rebalancing().moves.get(&group)
    }

    /// Counts what has changed between two states, and returns the phases that moves have entered.
    fn compare(&mut self, before: &Meta, after: &Meta) -> Vec<(Step, GroupId)> {
        let (old, new) = (before.rebalancing(), after.rebalancing());
        let mut steps = Vec::new();
        for (group, running) in old
            .moves
            .iter()
            .filter(|(_, running)| !running.change.is_repack())
        {
            match new.moves.get(group).filter(|now| now.id == running.id) {
                Some(now) if running.is_copying() && !now.is_copying() => {
                    steps.push((Step::MovePromoted, *group));
                }
                Some(_) => {}
                None => {
                    let event = self.outcome(running, before, after);
                    self.count(event);
                    steps.push(match event {
                        MoveEvent::Finished => (Step::MoveFinished, *group),
                        _ => (Step::MoveRolledBack, *group),
                    });
                }
            }
        }
        for running in started(before, after).filter(|running| !running.change.is_repack()) {
            self.count(if is_planned(running) {
                MoveEvent::PlannedStart
            } else {
                MoveEvent::RequiredStart
            });
            if old.suspended.contains_key(&running.change.group) {
                self.count(MoveEvent::Resumed);
            }
            self.latest.insert(running.change.group, running.change);
            steps.push((Step::MoveStarted, running.change.group));
        }
        if old.history.last() != new.history.last()
            && matches!(new.history.last(), Some((_, PlanEnd::Completed)))
        {
            self.count(MoveEvent::PlanCompleted);
        }
        let is_added = |&group| {
            after
                .read_replicas(group)
                .any(|node| !before.is_read_replica(group, node))
        };
        if after.groups().keys().any(is_added) {
            self.count(MoveEvent::ReadReplicaAdded);
        }
        if after.apply_version() > before.apply_version() {
            self.count(MoveEvent::VersionRaised);
        }
        steps
    }

    fn outcome(&self, running: &RunningMove, before: &Meta, after: &Meta) -> MoveEvent {
        let voters = |meta: &Meta| Some(meta.group(running.change.group)?.voters.clone());
        if !running.is_copying() && voters(before) == voters(after) {
            return MoveEvent::Finished;
        }
        let failures = |meta: &Meta| {
            let plan = meta.rebalancing().plan.as_ref()?;
            Some((plan.id, plan.steps.get(running.step?)?.failures))
        };
        let is_paused = failures(after).is_some() && failures(before) == failures(after);
        if is_paused && after.permit().is_some() && self.transferring.contains(&running.id) {
            MoveEvent::RolledBackAtClose
        } else {
            MoveEvent::RolledBack
        }
    }
}

/// The moves that have started between two states of the meta group.
pub(crate) fn started<'a>(before: &'a Meta, after: &'a Meta) -> impl Iterator<Item = &'a RunningMove> {
    let known = &before.rebalancing().moves;
    let moves = after.rebalancing().moves.values();
    moves.filter(|running| {
        known
            .get(&running.change.group)
            .is_none_or(|known| known.id != running.id)
    })
}

impl World {
    /// Examines a node's copy of the meta group, if no node has applied as much before.
    pub(super) fn observe_moves(&mut self, host: usize) {
        let Some(process) = self.hosts.get(host).and_then(|machine| machine.process.as_ref()) else {
            return;
        };
        let (index, moves) = (process.node.meta_applied(), &mut self.moves);
        if moves.newest.as_ref().is_some_and(|(newest, _)| index <= *newest) {
            return;
        }
        let Some(after) = process.node.shared_meta() else {
            return;
        };
        let Some((previous, before)) = moves.newest.replace((index, Arc::clone(&after))) else {
            return;
        };
        moves
            .permits
            .applied((previous, &before), (index, &after), self.now);
        moves.redundancy.applied(&before, &after, self.now);
        self.repacks.applied(&before, &after);
        for (step, group) in moves.compare(&before, &after) {
            self.log(|| {
                let running = self.moves.latest.get(&group);
                format!("{step:?}: {running:?} under {:?}", after.permit())
            });
            self.observations.record(host, step, Some(group), None);
        }
    }

    /// Examines a message if it requests a chunk of a database's snapshot.
    pub(super) fn observe_fetch(&mut self, host: usize, message: &Message) {
        let (Message::Fetch(fetch)
        | Message::FetchUpTo { fetch, bytes: 1.. }
        | Message::FetchAhead { fetch, .. }) = message
        else {
            return;
        };
        let Fetch { group, number, .. } = *fetch;
        let Some(machine) = self.hosts.get(host).filter(|_| group != META) else {
            return;
        };
        self.moves.permits.fetched(machine, fetch, self.now);
        if let Some(id) = self.incoming_move(host, group)
            && number >= COPYING_CHUNK
            && self.moves.transferring.insert(id)
        {
            self.observations
                .record(host, Step::MoveCopying, Some(group), None);
        }
    }

    /// The id of the move that is copying a group to a host.
    pub(super) fn incoming_move(&self, host: usize, group: GroupId) -> Option<u64> {
        let running = self.moves.running(group).filter(|running| running.is_copying())?;
        (self.host_of(running.change.to?)? == host).then_some(running.id)
    }

    /// Records which of a host's replicas hold data.
    pub(super) fn observe_replicas(&mut self, host: usize) {
        if let Some(process) = self.hosts.get(host).and_then(|machine| machine.process.as_ref()) {
            self.moves.redundancy.observe(host, &process.node.replicas());
        }
    }
}
