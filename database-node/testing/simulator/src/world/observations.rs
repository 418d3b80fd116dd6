//! Infers the steps that nodes take from their state, messages and tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pliantdb_cluster::applier::{Task, TaskResult};
use pliantdb_cluster::membership::{GroupConfig, Role};
use pliantdb_cluster::node::Event;
use pliantdb_cluster::wire::raft::Body;
use pliantdb_cluster::wire::{Envelope, Message};
use pliantdb_cluster::{Incarnation, Meta, Output};
use pliantdb_core::GroupId;

use super::World;
use crate::steps::{ObservedStep, Step, between, between_configs};

/// The newest state seen on each host. A host that replays its log after a restart produces no new steps.
#[derive(Default)]
pub(super) struct Observations {
    meta: BTreeMap<usize, (u64, Meta)>,
    pub(super) configs: BTreeMap<(usize, GroupId), GroupConfig>,
    /// The confirmed incarnations of forced groups.
    confirmed: BTreeSet<(usize, GroupId, Incarnation)>,
    /// The steps that have not been returned as events yet.
    pub(super) steps: VecDeque<ObservedStep>,
}

impl Observations {
    /// Forgets a host that was wiped.
    pub(super) fn forget(&mut self, host: usize) {
        self.meta.remove(&host);
        self.configs.retain(|(of, _), _| *of != host);
        self.confirmed.retain(|(of, ..)| *of != host);
    }

    pub(super) fn record(&mut self, host: usize, step: Step, group: Option<GroupId>, to: Option<usize>) {
        self.steps.push_back(ObservedStep {
            host,
            step,
            group,
            to,
        });
    }
}

impl World {
    /// The newest meta state seen on any host, including hosts that are down.
    #[must_use]
    pub fn known_meta(&self) -> Option<Meta> {
        let known = self
            .observations
            .meta
            .values()
            .max_by_key(|(applied, _)| *applied);
        known.map(|(_, meta)| meta.clone())
    }

    /// The last seen configuration of every replica, including those on hosts that are down.
    pub fn known_configs(&self) -> impl Iterator<Item = &GroupConfig> {
        self.observations.configs.values()
    }

    /// Examines a node's state after it has processed input.
    pub(super) fn observe(&mut self, host: usize, outputs: &[Output]) {
        if self.is_for_measurements() {
            return;
        }
        self.observe_moves(host);
        let Some(process) = self.hosts.get(host).and_then(|machine| machine.process.as_ref()) else {
            return;
        };
        for output in outputs {
            if let (Output::Run(Task::Destroy { group }), Some(meta)) = (output, process.node.meta()) {
                self.moves.redundancy.destroyed(host, *group, meta, self.now);
            }
        }
        let applied = process.node.meta_applied();
        let known = self.observations.meta.get(&host);
        let is_meta_new = known.is_none_or(|(at, _)| *at < applied);
        let changes_members = |output: &Output| match output {
            Output::Run(Task::Apply { entries, .. }) => {
                entries.iter().any(|entry| entry.log.config.is_some())
            }
            _ => false,
        };
        if !is_meta_new && !outputs.iter().any(changes_members) {
            return;
        }
        let reports = process.node.replicas();
        self.moves.redundancy.observe(host, &reports);
        if let Some(meta) = process.node.meta().filter(|_| is_meta_new).cloned() {
            let steps = known
                .map(|(_, before)| between(before, &meta))
                .unwrap_or_default();
            let known = known.cloned();
            let of_bank = meta.groups().iter().filter(|(_, record)| {
                record
                    .shard
                    .as_ref()
                    .is_some_and(|shard| shard.database.as_str() == crate::bank::NAME)
            });
            self.bank_groups.extend(of_bank.map(|(group, _)| *group));
            if known
                .as_ref()
                .is_some_and(|(_, before)| before.resharding().transfers != meta.resharding().transfers)
            {
                self.log(|| format!("host {host} has the transfers {:?}", meta.resharding().transfers));
            }
            if let Some((_, before)) = &known {
                self.handovers
                    .applied(before, (applied, &meta), &self.hosts, self.now);
            }
            self.observe_scrub(&meta);
            self.observe_decisions(host, known.as_ref(), (applied, &meta));
            self.observations.meta.insert(host, (applied, meta));
            for (step, group) in steps {
                self.observations.record(host, step, group, None);
            }
        }
        for report in reports {
            let (key, config) = ((host, report.group), report.config);
            let order = |config: &GroupConfig| (config.incarnation, config.changed_at, config.epoch);
            let steps = match self.observations.configs.get(&key) {
                Some(known) if order(known) >= order(&config) => continue,
                Some(known) => between_configs(known, &config),
                None => Vec::new(),
            };
            self.observations.configs.insert(key, config);
            for step in steps {
                self.observations.record(host, step, Some(report.group), None);
                if step == Step::JointEntered
                    && report.role == Role::Leader
                    && self.moves.running(report.group).is_some()
                {
                    self.observations
                        .record(host, Step::MoveJoint, Some(report.group), None);
                }
            }
        }
    }

    /// No fault changes a replica's contents unnoticed, so a scrub must never find a difference.
    fn observe_scrub(&mut self, meta: &Meta) {
        let findings = meta
            .integrity()
            .running_scrub
            .iter()
            .flat_map(|scrub| scrub.findings.values());
        let differences =
            findings.filter(|finding| finding.verdict != pliantdb_cluster::meta::Verdict::Damaged);
        self.divergences
            .extend(differences.map(|finding| format!("a scrub found a difference: {finding:?}")));
    }

    pub(crate) fn record_step(&mut self, host: usize, step: Step, group: GroupId) {
        self.observations.record(host, step, Some(group), None);
    }

    /// Examines an outgoing envelope.
    pub(super) fn observe_sent(&mut self, from: usize, to: usize, envelope: &Envelope) {
        for message in &envelope.messages {
            self.observe_fetch(from, message);
            let Message::Raft(message) = message else {
                continue;
            };
            match message.body {
                Body::Snapshot { .. } => {
                    self.observations
                        .record(from, Step::SnapshotOffered, Some(message.group), Some(to));
                }
                Body::TimeoutNow => {
                    self.observations
                        .record(from, Step::HandedOver, Some(message.group), Some(to));
                }
                _ => {}
            }
        }
    }

    /// Examines an event that a node emitted.
    pub(super) fn observe_event(&mut self, host: usize, event: &Event) {
        if matches!(event, Event::Installed { .. }) {
            self.observe_replicas(host);
        }
        if let Event::ForceConfirmed { group, incarnation } = event
            && self.observations.confirmed.insert((host, *group, *incarnation))
        {
            self.observations
                .record(host, Step::ForceConfirmed, Some(*group), None);
        }
    }

    /// Examines a completed applier task.
    pub(super) fn observe_done(&mut self, host: usize, done: &TaskResult) {
        match done {
            TaskResult::Staged {
                group,
                staged: Some((staged, _)),
            } if staged.is_complete => {
                self.observations
                    .record(host, Step::SnapshotStaged, Some(*group), None);
                if self.incoming_move(host, *group).is_some() {
                    self.observations
                        .record(host, Step::MoveInstalling, Some(*group), None);
                }
            }
            TaskResult::HandedOver { group, released, .. } => {
                let step = if released.is_some() {
                    Step::SlotsReleased
                } else {
                    Step::SlotsAdopted
                };
                self.record_step(host, step, *group);
                self.handovers.handed_over(host, &self.hosts[host], *group);
            }
            TaskResult::Installed { group, .. } => {
                self.observations
                    .record(host, Step::SnapshotInstalled, Some(*group), None);
            }
            _ => {}
        }
    }

    /// Records a disk failure that interrupted a snapshot installation.
    pub(super) fn observe_disk_failure(&mut self, host: usize, installing: Option<GroupId>) {
        let Some((group, machine)) = installing.zip(self.hosts.get(host)) else {
            return;
        };
        if pliantdb_storage::internal::group::is_installing(machine.state.as_ref(), group).unwrap_or_default()
        {
            self.observations
                .record(host, Step::SnapshotMarked, Some(group), None);
        }
    }
}
