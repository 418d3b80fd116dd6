//! The broker's view of the unfinished tasks: which wait, and which worker has leased the others.
//!
//! It only saves work. The stored task decides whether an attempt commits, so a wrong schedule cannot repeat an effect.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use pliantdb_core::{DatabaseName, DocumentId};

use crate::command::Load;

/// A worker loses its leases after this long without a heartbeat.
pub const LEASE_MS: u64 = 10_000;
/// The delay of a task that its worker gave up without an outcome, for example because the disk is full.
const RELEASE_DELAY_MS: u64 = 1_000;

pub type TaskKey = (DatabaseName, DocumentId);
pub type WorkerId = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Waiting {
        due: u64,
    },
    /// The broker is writing the task.
    Held,
    Leased(WorkerId),
}

#[derive(Debug, Default)]
struct Queue {
    tasks: HashMap<DocumentId, Status>,
    waiting: BTreeSet<(u64, DocumentId)>,
}

#[derive(Debug, Default)]
struct Worker {
    last_contact: u64,
    /// Orders its heartbeats, which can overtake each other.
    sequence: u64,
    leases: BTreeSet<TaskKey>,
}

#[derive(Debug, Default)]
pub struct Schedule {
    queues: BTreeMap<DatabaseName, Queue>,
    workers: BTreeMap<WorkerId, Worker>,
    /// Databases take turns, so that the backlog of one does not delay the others.
    last_served: Option<DatabaseName>,
}

impl Schedule {
    /// The number of a database's unfinished tasks.
    #[must_use]
    pub fn length(&self, database: &DatabaseName) -> usize {
        self.queues.get(database).map_or(0, |queue| queue.tasks.len())
    }

    fn status(&self, (database, id): &TaskKey) -> Option<Status> {
        self.queues.get(database)?.tasks.get(id).copied()
    }

    #[must_use]
    pub fn contains(&self, key: &TaskKey) -> bool {
        self.status(key).is_some()
    }

    #[must_use]
    pub fn is_leased(&self, key: &TaskKey) -> bool {
        matches!(self.status(key), Some(Status::Leased(_)))
    }

    #[must_use]
    pub fn is_held(&self, key: &TaskKey) -> bool {
        self.status(key) == Some(Status::Held)
    }

    pub fn hold(&mut self, key: &TaskKey) {
        self.set(key, Status::Held);
    }

    pub fn enqueue(&mut self, key: &TaskKey, due: u64) {
        self.set(key, Status::Waiting { due });
    }

    pub fn remove(&mut self, key: &TaskKey) {
        let (database, id) = key;
        let Some(queue) = self.queues.get_mut(database) else {
            return;
        };
        match queue.tasks.remove(id) {
            Some(Status::Waiting { due }) => drop(queue.waiting.remove(&(due, id.clone()))),
            Some(Status::Leased(worker)) => drop(
                self.workers
                    .get_mut(&worker)
                    .map(|worker| worker.leases.remove(key)),
            ),
            Some(Status::Held) | None => {}
        }
        if queue.tasks.is_empty() {
            self.queues.remove(database);
        }
    }

    pub fn remove_database(&mut self, database: &DatabaseName) {
        self.queues.remove(database);
        for worker in self.workers.values_mut() {
            worker.leases.retain(|(other, _)| other != database);
        }
    }

    fn set(&mut self, key: &TaskKey, status: Status) {
        self.remove(key);
        let queue = self.queues.entry(key.0.clone()).or_default();
        queue.tasks.insert(key.1.clone(), status);
        match status {
            Status::Waiting { due } => queue.waiting.extend([(due, key.1.clone())]),
            Status::Leased(worker) => {
                self.workers
                    .entry(worker)
                    .or_default()
                    .leases
                    .extend([key.clone()]);
            }
            Status::Held => {}
        }
    }

    /// Records that a worker runs exactly `running`, and returns the tasks that it should abandon. With `is_complete`, the
    /// schedule has every unfinished task, so any other has finished.
    pub fn heartbeat(
        &mut self,
        (id, sequence): (WorkerId, u64),
        running: &[TaskKey],
        is_complete: bool,
        now: u64,
    ) -> Vec<TaskKey> {
        let worker = self.workers.entry(id).or_default();
        if sequence < worker.sequence {
            return Vec::new();
        }
        (worker.sequence, worker.last_contact) = (sequence, now);
        let released: Vec<_> = worker
            .leases
            .iter()
            .filter(|key| !running.contains(key))
            .cloned()
            .collect();
        for key in &released {
            self.enqueue(key, now + RELEASE_DELAY_MS);
        }
        let mut lost = Vec::new();
        for key in running {
            match self.status(key) {
                Some(Status::Leased(other)) if other != id => lost.push(key.clone()),
                None if is_complete => lost.push(key.clone()),
                Some(Status::Leased(_) | Status::Held) => {}
                // An earlier broker granted the lease.
                Some(Status::Waiting { .. }) | None => self.set(key, Status::Leased(id)),
            }
        }
        lost
    }

    /// Leases the next task that is due, unless the worker has left or sent a later heartbeat.
    pub fn lease(&mut self, (id, sequence): (WorkerId, u64), now: u64) -> Option<TaskKey> {
        self.workers
            .get(&id)
            .filter(|worker| worker.sequence == sequence)?;
        let start = self
            .last_served
            .as_ref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let key = self
            .queues
            .range::<DatabaseName, _>((start, Bound::Unbounded))
            .chain(&self.queues)
            .find_map(|(database, queue)| {
                let (_, id) = queue.waiting.first().filter(|(due, _)| *due <= now)?;
                Some((database.clone(), id.clone()))
            })?;
        self.last_served = Some(key.0.clone());
        self.set(&key, Status::Leased(id));
        Some(key)
    }

    /// When the next waiting task is due.
    #[must_use]
    pub fn next_due(&self) -> Option<u64> {
        self.queues
            .values()
            .filter_map(|queue| Some(queue.waiting.first()?.0))
            .min()
    }

    /// Removes a worker that shuts down. Its tasks are due at once.
    pub fn leave(&mut self, id: WorkerId, now: u64) {
        for key in self
            .workers
            .remove(&id)
            .into_iter()
            .flat_map(|worker| worker.leases)
        {
            self.enqueue(&key, now);
        }
    }

    /// Removes the workers without a recent heartbeat. Holds and returns their tasks.
    pub fn expire(&mut self, now: u64) -> Vec<TaskKey> {
        let expired = self
            .workers
            .extract_if(.., |_, worker| worker.last_contact + LEASE_MS < now);
        let keys: Vec<_> = expired.flat_map(|(_, worker)| worker.leases).collect();
        for key in &keys {
            self.hold(key);
        }
        keys
    }

    pub fn workers(&self) -> impl Iterator<Item = WorkerId> {
        self.workers.keys().copied()
    }

    #[must_use]
    pub fn load(&self, now: u64) -> Load {
        let due = self
            .queues
            .values()
            .flat_map(|queue| queue.waiting.iter().take_while(|(due, _)| *due <= now));
        let (queued, running) = (
            due.count() as u64,
            self.workers
                .values()
                .map(|worker| worker.leases.len() as u64)
                .sum(),
        );
        Load {
            queued,
            running,
            workers: self.workers.len() as u64,
            peak: queued + running,
            is_complete: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn key(database: &str, id: u32) -> TaskKey {
        (database.parse().unwrap(), id.to_string().parse().unwrap())
    }

    #[test]
    fn databases_take_turns_and_tasks_wait_until_they_are_due() {
        let mut schedule = Schedule::default();
        for (database, id, due) in [("a", 1, 2), ("a", 2, 1), ("a", 3, 3), ("b", 1, 4), ("b", 2, 99)] {
            schedule.enqueue(&key(database, id), due);
        }
        schedule.heartbeat((7, 0), &[], true, 5);
        let leased: Vec<_> = std::iter::from_fn(|| schedule.lease((7, 0), 5)).collect();
        assert_eq!(leased, [key("a", 2), key("b", 1), key("a", 1), key("a", 3)]);
        assert_eq!(schedule.next_due(), Some(99));
    }

    #[test]
    fn leases_end_with_the_heartbeats_of_their_worker() {
        let (mut schedule, task) = (Schedule::default(), [key("a", 1)]);
        assert_eq!(
            schedule.heartbeat((7, 1), &task, true, 0),
            task,
            "a finished task is lost"
        );
        assert_eq!(
            schedule.heartbeat((7, 2), &task, false, 0),
            [],
            "a new broker adopts the lease"
        );
        schedule.heartbeat((7, 1), &[], true, 0);
        assert!(schedule.is_leased(&task[0]), "an overtaken heartbeat is ignored");
        assert_eq!(schedule.heartbeat((8, 1), &task, true, 0), task);
        assert_eq!(schedule.expire(LEASE_MS), []);
        assert_eq!(schedule.expire(LEASE_MS + 1), task);
        assert_eq!(schedule.lease((7, 2), LEASE_MS + 1), None);
    }

    #[test]
    fn no_task_is_lost_or_leased_twice() {
        for seed in 0..200 {
            let (mut rng, mut schedule, mut unfinished) =
                (StdRng::seed_from_u64(seed), Schedule::default(), BTreeSet::new());
            for step in 0..200 {
                let (task, worker, now) = (
                    key(["a", "b"][rng.random_range(0..2)], rng.random_range(0..6)),
                    (rng.random_range(0..3), 0),
                    step * 900,
                );
                match rng.random_range(0..7) {
                    0 | 1 => {
                        schedule.enqueue(&task, now);
                        unfinished.insert(task);
                    }
                    2 => {
                        schedule.remove(&task);
                        unfinished.remove(&task);
                    }
                    3 => drop(schedule.heartbeat(worker, &[task], true, now)),
                    4 => drop(schedule.lease(worker, now)),
                    5 => schedule.leave(worker.0, now),
                    _ => schedule
                        .expire(now)
                        .iter()
                        .for_each(|task| schedule.enqueue(task, now)),
                }
                assert_eq!(
                    schedule.load(u64::MAX).peak,
                    unfinished.len() as u64,
                    "seed {seed}"
                );
            }
        }
    }
}
