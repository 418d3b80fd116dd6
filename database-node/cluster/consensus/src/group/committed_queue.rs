//! Buffers committed entries until their commit is durable (for membership changes) and the applier has capacity.

use std::collections::VecDeque;

use pliantdb_storage::internal::store::StoreError;
use raft::eraftpb::Entry;

pub(super) struct CommittedQueue {
    /// The maximum buffered bytes. Further entries are read back from the log later.
    limit: u64,
    entries: VecDeque<Entry>,
    bytes: u64,
    /// The last committed index beyond the buffered entries, if any.
    unread: Option<u64>,
}

impl CommittedQueue {
    pub(super) fn with_limit(limit: u64) -> Self {
        Self {
            limit,
            entries: VecDeque::new(),
            bytes: 0,
            unread: None,
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::with_limit(self.limit);
    }

    /// Appends the next committed entries.
    pub(super) fn push(&mut self, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else {
            return;
        };
        if self.unread.is_some() || self.bytes >= self.limit {
            self.unread = Some(last);
        } else {
            self.buffer(entries);
        }
    }

    /// Reloads the buffer from the log if it is empty and entries remain. `read(last, limit)` must return at least one
    /// entry, none past `last`, and about `limit` bytes at most.
    pub(super) fn refill(
        &mut self,
        read: impl FnOnce(u64, u64) -> Result<Vec<Entry>, StoreError>,
    ) -> Result<(), StoreError> {
        if let Some(last) = self.unread.filter(|_| self.entries.is_empty()) {
            self.buffer(read(last, self.limit)?);
            let is_complete = self.entries.back().is_none_or(|entry| entry.index >= last);
            self.unread = self.unread.filter(|_| !is_complete);
        }
        Ok(())
    }

    pub(super) fn front(&self) -> Option<&Entry> {
        self.entries.front()
    }

    pub(super) fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= payload_size(&entry);
        Some(entry)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.unread.is_none()
    }

    fn buffer(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(payload_size).sum::<u64>();
        self.entries.extend(entries);
    }
}

pub(super) fn payload_size(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indices: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
        let entry = |index| Entry {
            index,
            data: vec![7; 1 << 20].into(),
            ..Entry::default()
        };
        indices.map(entry).collect()
    }

    #[test]
    fn entries_over_the_limit_are_reloaded_from_the_log() {
        let mut held = CommittedQueue::with_limit(4 << 20);
        for index in 1..=10 {
            held.push(entries(index..=index));
        }
        assert_eq!(held.entries.len(), 4);
        for expected in 1..=10 {
            held.refill(|last, _| {
                assert_eq!(last, 10);
                Ok(entries(expected..=10.min(expected + 3)))
            })
            .unwrap();
            assert!(held.entries.len() <= 4);
            assert_eq!(held.pop().unwrap().index, expected);
        }
        assert!(held.is_empty() && held.bytes == 0);
    }
}
