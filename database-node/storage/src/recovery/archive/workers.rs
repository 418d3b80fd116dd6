//! Runs jobs on a bounded number of threads, so that slow databases neither delay the others nor exhaust the memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Instant;

use super::jobs::{Context, Job, Task};
use super::planning::index::Event;
use crate::layout::catalog::DatabaseId;

/// A job holds a page of a few MiB, and a base holds several.
const MAX_JOBS: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// A manifest waits for these jobs, up to a deadline.
    Normal,
    /// The jobs that have missed that deadline, and their retries.
    Slow,
    Base,
}

impl Lane {
    fn capacity(self) -> usize {
        match self {
            Self::Normal => 8,
            Self::Slow => 4,
            Self::Base => 2,
        }
    }
}

/// At most one job runs per key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    is_base: bool,
    database: DatabaseId,
}

impl Key {
    fn of(job: &Job) -> Self {
        Self {
            is_base: matches!(job.task, Task::Base { .. }),
            database: job.database.entry.id,
        }
    }
}

struct Attempt {
    ended: Instant,
    lane: Lane,
    error: Option<String>,
}

type Outcome = (Key, Result<Option<Event>, String>);

pub(super) struct Workers {
    context: Arc<Context>,
    queue: Vec<(Lane, Job)>,
    running: BTreeMap<Key, Lane>,
    last: BTreeMap<Key, Attempt>,
    sender: Sender<Outcome>,
    receiver: Receiver<Outcome>,
    /// The results that no manifest has recorded, in order.
    pub events: Vec<Event>,
}

impl Workers {
    pub fn new(context: Arc<Context>) -> Self {
        let (sender, receiver) = mpsc::channel();
        Self {
            context,
            queue: Vec::new(),
            running: BTreeMap::new(),
            last: BTreeMap::new(),
            sender,
            receiver,
            events: Vec::new(),
        }
    }

    /// Replaces the queue. The database that has waited longest goes first.
    pub(crate) fn schedule(&mut self, mut jobs: Vec<Job>) {
        let due = BTreeSet::from_iter(jobs.iter().map(Key::of));
        self.last.retain(|key, _| due.contains(key));
        jobs.sort_by_key(|job| self.last.get(&Key::of(job)).map(|attempt| attempt.ended));
        self.queue.clear();
        self.enqueue(jobs);
    }

    /// Skips the jobs of busy databases.
    pub(crate) fn enqueue(&mut self, jobs: Vec<Job>) {
        let queued = BTreeSet::from_iter(self.queue.iter().map(|(_, job)| Key::of(job)));
        for job in jobs {
            let key = Key::of(&job);
            if !queued.contains(&key) && !self.running.contains_key(&key) {
                let lane = self.lane(key);
                self.queue.push((lane, job));
            }
        }
    }

    fn lane(&self, key: Key) -> Lane {
        match self.last.get(&key) {
            Some(attempt) if attempt.error.is_some() => attempt.lane,
            _ if key.is_base => Lane::Base,
            _ => Lane::Normal,
        }
    }

    /// Makes the running jobs give way to the queued ones.
    pub(crate) fn demote_running(&mut self) {
        for lane in self.running.values_mut().filter(|lane| **lane == Lane::Normal) {
            *lane = Lane::Slow;
        }
    }

    pub(crate) fn is_idle(&self, lane: Lane) -> bool {
        let queued = self.queue.iter().map(|(lane, _)| lane);
        !self.running.values().chain(queued).any(|busy| *busy == lane)
    }

    /// Starts jobs and collects their events, until the deadline or until `is_done`.
    pub(crate) fn run_until(&mut self, deadline: Instant, is_done: impl Fn(&Self) -> bool) {
        loop {
            self.start_jobs();
            let timeout = deadline.saturating_duration_since(Instant::now());
            if timeout.is_zero() || is_done(self) {
                return;
            }
            if let Ok(outcome) = self.receiver.recv_timeout(timeout) {
                self.finish(outcome);
            }
        }
    }

    /// Collects the events of finished jobs without waiting.
    pub(crate) fn poll(&mut self) {
        while let Ok(outcome) = self.receiver.try_recv() {
            self.finish(outcome);
        }
    }

    pub(crate) fn error(&self) -> Option<String> {
        self.last.values().find_map(|attempt| attempt.error.clone())
    }

    fn start_jobs(&mut self) {
        for lane in [Lane::Normal, Lane::Slow, Lane::Base] {
            while self.running.len() < MAX_JOBS
                && self.running.values().filter(|busy| **busy == lane).count() < lane.capacity()
                && let Some(position) = self.queue.iter().position(|(queued, _)| *queued == lane)
            {
                let (_, job) = self.queue.remove(position);
                let (key, context, sender) = (Key::of(&job), Arc::clone(&self.context), self.sender.clone());
                self.running.insert(key, lane);
                let spawned = thread::Builder::new().name("archive".to_owned()).spawn(move || {
                    let result = job.run(&context);
                    let result = result.map_err(|error| {
                        format!("cannot archive the database {:?}: {error}", job.database.name)
                    });
                    // The archiver may have been dropped.
                    let _ = sender.send((key, result));
                });
                if let Err(error) = spawned {
                    self.finish((key, Err(format!("cannot start a thread: {error}"))));
                }
            }
        }
    }

    fn finish(&mut self, (key, result): Outcome) {
        let Some(lane) = self.running.remove(&key) else {
            return;
        };
        let error = result.as_ref().err().cloned();
        self.last.insert(
            key,
            Attempt {
                ended: Instant::now(),
                lane,
                error,
            },
        );
        self.events.extend(result.unwrap_or_default());
    }
}
