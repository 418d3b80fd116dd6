//! Simulates the work and latency of disks and appliers.

use pliantdb_cluster::applier::Task;
use pliantdb_cluster::{EntryId, Incarnation, Input};
use pliantdb_core::GroupId;
use rand::RngExt;
use xxhash_rust::xxh3::xxh3_64;

use super::effects::written_values;
use super::{MS, SimEvent, World};

impl World {
    /// Starts writing the pending batches, if the disk is idle.
    pub(super) fn write(&mut self, host: usize) {
        let Some(machine) = self.hosts.get_mut(host) else {
            return;
        };
        let (log, slowness, generation) = (machine.log.clone(), machine.disk_slowness, machine.generation);
        let Some(process) = machine.process.as_mut() else {
            return;
        };
        if process.is_writing || process.to_write.is_empty() {
            return;
        }
        match process.begin_write(&log) {
            Ok(number) => {
                let delay = self.rng.random_range(200_000..3 * MS) * slowness;
                self.schedule(
                    delay,
                    SimEvent::DiskDone {
                        host,
                        generation,
                        number,
                    },
                );
            }
            Err(error) => {
                self.log(|| format!("host {host} cannot write its log: {error}"));
                self.crash(host);
            }
        }
    }

    pub(super) fn disk_done(&mut self, host: usize, generation: u64, number: u64) {
        let Some(machine) = self
            .hosts
            .get_mut(host)
            .filter(|machine| machine.generation == generation)
        else {
            return;
        };
        let log = machine.log.clone();
        let Some(process) = machine.process.as_mut() else {
            return;
        };
        if process.end_write(&log).is_err() {
            return self.crash(host);
        }
        if self
            .unless_stalled(
                host,
                SimEvent::DiskDone {
                    host,
                    generation,
                    number,
                },
            )
            .is_none()
        {
            if let Some(process) = self.process(host) {
                process.is_writing = true;
            }
            return;
        }
        self.step(host, Input::Persisted(number));
        self.write(host);
    }

    /// Starts the applier's next task, if the applier is idle.
    pub(super) fn start_next_task(&mut self, host: usize) {
        let Some(machine) = self.hosts.get_mut(host) else {
            return;
        };
        let generation = machine.generation;
        let Some(process) = machine.process.as_mut() else {
            return;
        };
        if process.is_applying || process.tasks.is_empty() {
            return;
        }
        process.is_applying = true;
        let slow = self.rng.random_bool(self.slow_tasks);
        let delay = if slow {
            self.rng.random_range(MS..200 * MS)
        } else {
            self.rng.random_range(10_000..500_000)
        };
        self.schedule(delay, SimEvent::Apply { host, generation });
    }

    pub(super) fn apply(&mut self, host: usize, generation: u64) {
        let is_alive = self
            .hosts
            .get(host)
            .is_some_and(|machine| machine.generation == generation && machine.process.is_some());
        if !is_alive
            || self
                .unless_stalled(host, SimEvent::Apply { host, generation })
                .is_none()
        {
            return;
        }
        let Some(process) = self.process(host) else {
            return;
        };
        process.is_applying = false;
        let Some(task) = process.tasks.pop_front() else {
            return;
        };
        self.record_applied(host, &task);
        let segments = self.segments_before(host, &task);
        let Some(process) = self.process(host) else {
            return;
        };
        let installing = match &task {
            Task::Install { group } | Task::InstallChunk { group } | Task::CompleteInstall { group } => {
                Some(*group)
            }
            _ => None,
        };
        let values = written_values(&task);
        let done = process.applier.run(task);
        if let Some(pliantdb_cluster::applier::TaskResult::Failed { error, .. }) = &done
            && matches!(error, pliantdb_storage::StorageError::Commit(_))
        {
            // After a failed commit, only recovery can determine the store's state.
            self.log(|| format!("host {host} cannot write its state: {error}"));
            self.observe_disk_failure(host, installing);
            return self.crash(host);
        }
        if let Some(done) = done {
            if let pliantdb_cluster::applier::TaskResult::Failed { group, error } = &done {
                self.log(|| format!("a task of {group:?} failed on host {host}: {error}"));
            }
            self.record_effects(host, &values, &done);
            self.observe_done(host, &done);
            self.observe_segments(host, segments.as_deref(), &done);
            self.step(host, Input::Done(done));
        }
        self.start_next_task(host);
    }

    pub(super) fn poll_damage(&mut self, host: usize) {
        match self
            .process(host)
            .and_then(|process| process.applier.poll_damage())
        {
            Some(pliantdb_cluster::applier::TaskResult::Failed { .. }) => self.crash(host),
            Some(done) => self.step(host, Input::Done(done)),
            None => {}
        }
    }

    /// Whether a host has a damaged file, or a replica that waits for its repair.
    pub(crate) fn has_damage(&self) -> bool {
        self.hosts.iter().any(|machine| {
            let mut processes = machine.process.iter();
            !machine.state.damaged_files().is_empty()
                || processes.any(|process| process.node.damage_reports().next().is_some())
        })
    }

    /// Whether a replica applied an entry in an earlier incarnation that the log up to `fork` lacks.
    pub(crate) fn has_applied_beyond(&self, group: GroupId, incarnation: Incarnation, fork: EntryId) -> bool {
        self.applied.iter().any(|((of, earlier, index), (term, ..))| {
            *of == group && *earlier < incarnation && (*index > fork.index || *term > fork.term)
        })
    }

    /// Records the entries that a replica applies, and detects divergence.
    fn record_applied(&mut self, host: usize, task: &Task) {
        let (group, entries) = match task {
            Task::Apply { group, entries } => (group, entries.as_slice()),
            Task::HandOver {
                group,
                entry,
                command,
            } => {
                self.log(|| format!("host {host} applies {command:?} in group {group}"));
                (group, &[entry.clone().into()][..])
            }
            _ => return,
        };
        let process = self.hosts.get(host).and_then(|machine| machine.process.as_ref());
        let Some(incarnation) = process.and_then(|process| process.node.incarnation(*group)) else {
            return;
        };
        for entry in entries {
            self.log(|| {
                format!(
                    "host {host} applies {group} {} {} {:?} {:?}",
                    entry.log.index,
                    entry.log.term,
                    entry.log.command.as_ref().map(|command| command.timestamp),
                    entry.log.config
                )
            });
            let digest = xxh3_64(format!("{:?}", (&entry.log.command, &entry.shard_command)).as_bytes());
            let key = (*group, incarnation, entry.log.index);
            let (term, other, known) = *self.applied.entry(key).or_insert((entry.log.term, host, digest));
            if (term, known) != (entry.log.term, digest) {
                let divergence = format!(
                    "hosts {other} and {host} applied different entries at index {} of group {group} in \
                     {incarnation}, with terms {term} and {}",
                    entry.log.index, entry.log.term
                );
                self.log(|| divergence.clone());
                self.divergences.push(divergence);
            }
        }
    }
}
