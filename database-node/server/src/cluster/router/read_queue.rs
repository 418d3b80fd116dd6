//! The reads that wait for a read index. An index is valid only for the reads that arrived before it was requested, so those
//! that arrive meanwhile share the next one.

use std::mem;

use pliantdb_core::sync::Mutex;

/// Reads, and the number of tasks that fetch read indexes for them.
pub(super) struct ReadQueue<T>(Mutex<(Vec<T>, usize)>);

/// With one, a read would usually wait for two round trips.
const MAX_TASKS: usize = 2;

impl<T> ReadQueue<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new((Vec::new(), 0)))
    }

    /// Adds a read. Returns whether the caller must start a task.
    pub(super) fn push(&self, read: T) -> bool {
        let (reads, tasks) = &mut *self.0.lock();
        let needs_task = reads.is_empty() && *tasks < MAX_TASKS;
        reads.push(read);
        *tasks += usize::from(needs_task);
        needs_task
    }

    /// Takes all reads. After `None`, the task must end.
    pub(super) fn take(&self) -> Option<Vec<T>> {
        let (reads, tasks) = &mut *self.0.lock();
        *tasks -= usize::from(reads.is_empty());
        Some(mem::take(reads)).filter(|reads| !reads.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_share_a_bounded_number_of_tasks() {
        let queue = ReadQueue::new();
        assert_eq!([1, 2].map(|read| queue.push(read)), [true, false]);
        assert_eq!(queue.take(), Some(vec![1, 2]));
        assert!(queue.push(3));
        assert_eq!(queue.take(), Some(vec![3]));
        assert!(!queue.push(4));
        assert_eq!((queue.take(), queue.take()), (Some(vec![4]), None));
        assert!(queue.push(5));
    }
}
