//! Batches the entries that followers apply. No client waits for them, and one large batch costs less than many small
//! ones, each of which wakes two threads.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_cluster::Instant;
use pliantdb_cluster::applier::Task;
use pliantdb_core::GroupId;
use pliantdb_storage::group::LogEntry;

/// The longest that an entry is held back.
const MAX_DELAY: Duration = Duration::from_millis(10);

/// Committed entries that have not been sent to the applier yet.
#[derive(Default)]
pub(crate) struct DeferredApplies {
    entries: BTreeMap<GroupId, Vec<LogEntry>>,
    /// When all of them must be released.
    due: Option<Instant>,
}

impl DeferredApplies {
    /// Holds entries back. Passes any other task to `run`, after the entries that its group has pending.
    pub(crate) fn submit(&mut self, task: Task, now: Instant, mut run: impl FnMut(Task)) {
        if let Task::Apply { group, mut entries } = task {
            self.entries.entry(group).or_default().append(&mut entries);
            self.due.get_or_insert(now.after(MAX_DELAY));
            return;
        }
        if let Some((group, entries)) = task.group().and_then(|group| self.entries.remove_entry(&group)) {
            run(Task::Apply { group, entries });
        }
        run(task);
    }

    /// Passes the entries that are due or awaited to `run`.
    pub(crate) fn release(
        &mut self,
        now: Instant,
        is_awaited: impl Fn(GroupId) -> bool,
        mut run: impl FnMut(Task),
    ) {
        let is_due = self.due.is_some_and(|due| due <= now);
        for (group, entries) in self
            .entries
            .extract_if(.., |group, _| is_due || is_awaited(*group))
        {
            run(Task::Apply { group, entries });
        }
        if self.entries.is_empty() {
            self.due = None;
        }
    }

    /// The time until [`Self::release`] must be called.
    pub(crate) fn until_due(&self, now: Instant) -> Duration {
        self.due.map_or(Duration::MAX, |due| due.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(0);

    fn apply(group: u64, index: u64) -> Task {
        let entries = vec![LogEntry {
            index,
            term: 1,
            command: None,
            config: None,
        }];
        Task::Apply {
            group: GroupId::new(group),
            entries,
        }
    }

    /// Each task's group, and its number of entries.
    fn summary(tasks: &[Task]) -> Vec<(u64, usize)> {
        let entries = |task: &Task| match task {
            Task::Apply { entries, .. } => entries.len(),
            _ => 0,
        };
        tasks
            .iter()
            .map(|task| (task.group().unwrap().get(), entries(task)))
            .collect()
    }

    #[test]
    fn entries_are_merged_until_they_are_awaited_or_due() {
        let (mut deferred, mut tasks) = (DeferredApplies::default(), Vec::new());
        for task in [apply(1, 1), apply(2, 1), apply(1, 2)] {
            deferred.submit(task, START, |task| tasks.push(task));
        }
        deferred.release(START, |group| group.get() == 2, |task| tasks.push(task));
        assert_eq!(summary(&tasks), [(2, 1)]);
        assert_eq!(deferred.until_due(START), MAX_DELAY);
        deferred.release(START.after(MAX_DELAY), |_| false, |task| tasks.push(task));
        assert_eq!(summary(&tasks), [(2, 1), (1, 2)]);
        assert_eq!(deferred.until_due(START), Duration::MAX);
    }

    #[test]
    fn another_task_of_the_group_runs_after_its_entries() {
        let (mut deferred, mut tasks) = (DeferredApplies::default(), Vec::new());
        for task in [
            apply(1, 1),
            apply(2, 1),
            Task::Destroy {
                group: GroupId::new(1),
            },
        ] {
            deferred.submit(task, START, |task| tasks.push(task));
        }
        assert_eq!(summary(&tasks), [(1, 1), (1, 0)]);
    }
}
