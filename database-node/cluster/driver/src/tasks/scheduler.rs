//! Decides when each task runs. Tasks of one group run in order, and a group that waits does not delay the others.
//!
//! A group waits if its last task needs a sync or a bulk thread, if its next task's records are being loaded, or if that task writes
//! snapshot data while the store is close to a write stall. A long run of entries, as from a replica that catches up, is applied in slices between the others' tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};
use std::{mem, vec};

use pliantdb_cluster::Applier;
use pliantdb_cluster::applier::{BulkJob, PendingSync, Started, Task, TaskResult};
use pliantdb_core::GroupId;
use pliantdb_storage::internal::shard::{Entry, ShardOperation};
use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use super::read_ahead::{Loading, ReadAhead};

/// The longest that a snapshot write is postponed. A move must finish even if foreground writes alone keep the store busy.
pub(super) const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// The longest that a flush waits for bulk writes to fill the memtable. Until then, the logs cannot be compacted.
pub(super) const MAX_FLUSH_DELAY: Duration = Duration::from_secs(3);

/// A task with more entries is a backlog.
const MAX_ENTRIES: usize = 128;
const SLICE_ENTRIES: usize = 32;

/// One entry of a repack takes as long as many writes, so it ends a slice, and two make a backlog.
fn is_repack(entry: &Entry) -> bool {
    entry
        .shard_command
        .as_ref()
        .is_some_and(|command| matches!(command.operation, ShardOperation::Repack(_)))
}

fn is_backlog(entries: &[Entry]) -> bool {
    entries.len() > MAX_ENTRIES || entries.iter().filter(|entry| is_repack(entry)).count() > 1
}

/// A task that has not started.
struct Queued {
    task: Task,
    arrived: Instant,
    loading: Loading,
}

/// The entries of a task that are not applied yet.
struct Backlog {
    group: GroupId,
    rest: vec::IntoIter<Entry>,
    /// Of the next slice.
    loading: Loading,
}

/// The entries of the next turn.
fn next_slice(entries: &[Entry]) -> &[Entry] {
    let slice = entries.chunks(SLICE_ENTRIES).next().unwrap_or_default();
    slice.split_inclusive(is_repack).next().unwrap_or_default()
}

pub(super) struct Scheduler<S: OrderedStore> {
    applier: Applier<S>,
    read_ahead: ReadAhead,
    /// No queue is empty.
    queues: BTreeMap<GroupId, VecDeque<Queued>>,
    /// The arrival time of a flush that has not started. The node requests one at a time.
    flush: Option<Instant>,
    /// The groups with a bulk job or a backlog, or with a task in `in_sync` or `next_sync`.
    blocked: BTreeSet<GroupId>,
    /// The tasks that the running sync covers, in start order. Empty if no sync runs.
    in_sync: Vec<(Option<GroupId>, PendingSync<S>)>,
    /// The tasks that started after the running sync began. They share the next one.
    next_sync: Vec<(Option<GroupId>, PendingSync<S>)>,
    /// In the order of their turns.
    backlogs: VecDeque<Backlog>,
    apply_time: Duration,
    results: Vec<TaskResult>,
    jobs: Vec<BulkJob>,
}

impl<S: OrderedStore> Scheduler<S> {
    pub(super) fn new(applier: Applier<S>) -> Self {
        Self {
            applier,
            read_ahead: ReadAhead::default(),
            queues: BTreeMap::new(),
            flush: None,
            blocked: BTreeSet::new(),
            in_sync: Vec::new(),
            next_sync: Vec::new(),
            backlogs: VecDeque::new(),
            apply_time: Duration::ZERO,
            results: Vec::new(),
            jobs: Vec::new(),
        }
    }

    /// Whether every submitted task has finished or is a bulk job.
    pub(super) fn is_idle(&self) -> bool {
        self.queues.is_empty() && self.flush.is_none() && self.in_sync.is_empty() && self.next_sync.is_empty()
    }

    /// Starts a task, or queues it if its group has to wait.
    pub(super) fn submit(&mut self, task: Task, now: Instant) {
        let loading = match &task {
            Task::Apply { group, entries } if !is_backlog(entries) => {
                self.read_ahead.start(&self.applier, *group, entries)
            }
            _ => Loading::default(),
        };
        let queued = Queued {
            task,
            arrived: now,
            loading,
        };
        match queued.task.group() {
            Some(group) if self.queues.contains_key(&group) || self.must_wait(group, &queued, now) => {
                self.queues.entry(group).or_default().push_back(queued);
            }
            None if self.applier.store().is_flush_premature() => self.flush = Some(now),
            _ => self.start(queued.task),
        }
    }

    /// Starts the queued tasks that no longer have to wait.
    pub(super) fn resume(&mut self, now: Instant) {
        let mut queues = mem::take(&mut self.queues);
        queues.retain(|group, queue| {
            while let Some(queued) = queue.pop_front_if(|queued| !self.must_wait(*group, queued, now)) {
                self.start(queued.task);
            }
            !queue.is_empty()
        });
        self.queues = queues;
        let is_due = |arrived: &mut Instant| {
            now.duration_since(*arrived) >= MAX_FLUSH_DELAY || !self.applier.store().is_flush_premature()
        };
        if self.flush.take_if(is_due).is_some() {
            self.start(Task::Flush);
        }
    }

    /// Returns whether the caller must now sync the store, and then call [`Self::end_sync`].
    pub(super) fn begin_sync(&mut self) -> bool {
        let is_due = self.in_sync.is_empty() && !self.next_sync.is_empty();
        if is_due {
            self.in_sync = mem::take(&mut self.next_sync);
        }
        is_due
    }

    /// Finishes the tasks that the sync covered.
    pub(super) fn end_sync(&mut self, synced: &Result<(), StoreError>) {
        for (group, pending) in mem::take(&mut self.in_sync) {
            self.results.push(self.applier.finish(pending, synced.clone()));
            if let Some(group) = group {
                self.blocked.remove(&group);
            }
        }
    }

    /// The jobs that the caller must run, and then pass to [`Self::end_job`].
    pub(super) fn jobs(&mut self) -> impl Iterator<Item = BulkJob> {
        self.jobs.drain(..)
    }

    /// The jobs that load records. The caller must run them, and then call [`Self::resume`].
    pub(super) fn read_jobs(&mut self) -> impl Iterator<Item = BulkJob> {
        self.read_ahead.jobs.drain(..)
    }

    pub(super) fn end_job(&mut self, group: Option<GroupId>, done: Option<TaskResult>) {
        self.results.extend(done);
        if let Some(group) = group {
            self.blocked.remove(&group);
        }
    }

    pub(super) fn poll_damage(&mut self) {
        self.results.extend(self.applier.poll_damage());
    }

    /// Removes and returns the results of finished tasks.
    pub(super) fn results(&mut self) -> impl Iterator<Item = TaskResult> {
        self.results.drain(..)
    }

    fn must_wait(&self, group: GroupId, queued: &Queued, now: Instant) -> bool {
        let may_back_off = matches!(queued.task, Task::Stage { .. } | Task::InstallChunk { .. })
            && now.duration_since(queued.arrived) < MAX_BACKOFF;
        self.blocked.contains(&group)
            || queued.loading.is_running()
            || (may_back_off && self.applier.store().is_near_write_stall())
    }

    /// Whether [`Self::apply_slice`] has something to do.
    pub(super) fn has_backlog(&self) -> bool {
        self.backlogs.iter().any(|backlog| !backlog.loading.is_running())
    }

    pub(super) fn apply_slice(&mut self) {
        let ready = self
            .backlogs
            .iter()
            .position(|backlog| !backlog.loading.is_running());
        let Some(Backlog { group, mut rest, .. }) = ready.and_then(|index| self.backlogs.remove(index))
        else {
            return;
        };
        let (count, start) = (next_slice(rest.as_slice()).len(), Instant::now());
        let entries = rest.by_ref().take(count).collect();
        let done = self.applier.run(Task::Apply { group, entries });
        self.apply_time += start.elapsed();
        if rest.len() > 0 && matches!(done, Some(TaskResult::Applied { .. })) {
            self.push_backlog(group, rest);
        } else {
            self.blocked.remove(&group);
        }
        self.results.extend(done);
    }

    /// The time spent on applying entries since the last call.
    pub(super) fn take_apply_time(&mut self) -> Duration {
        mem::take(&mut self.apply_time)
    }

    fn push_backlog(&mut self, group: GroupId, rest: vec::IntoIter<Entry>) {
        let loading = self
            .read_ahead
            .start(&self.applier, group, next_slice(rest.as_slice()));
        self.backlogs.push_back(Backlog { group, rest, loading });
    }

    fn start(&mut self, task: Task) {
        let task = match task {
            Task::Apply { group, entries } if is_backlog(&entries) => {
                self.blocked.insert(group);
                return self.push_backlog(group, entries.into_iter());
            }
            task => task,
        };
        let group = task.group();
        let applying = matches!(task, Task::Apply { .. }).then(Instant::now);
        let started = self.applier.start(task);
        self.apply_time += applying.map(|start| start.elapsed()).unwrap_or_default();
        match started {
            Started::Finished(done) => self.results.extend(done),
            Started::Bulk(job) => {
                self.blocked.extend(job.blocks);
                self.jobs.push(job);
            }
            Started::NeedsSync(pending) => {
                self.blocked.extend(group);
                self.next_sync.push((group, pending));
            }
        }
    }
}
