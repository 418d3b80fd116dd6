//! Part of the API of 0.1.1, whose backups replayed recorded writes on a checkpoint. Nodes no longer use it.

use std::sync::Arc;

use pliantdb_core::sync::Mutex;
use pliantdb_core::{GroupId, Timestamp};

use super::Monitor;
use super::monitor::Recording;
use crate::store::{Batch, Change, KeyRange};

/// Records the writes to one replica in memory, until it is dropped.
pub struct RedoLog {
    group: GroupId,
    monitor: Arc<Monitor>,
    recording: Arc<Mutex<Recording>>,
}

/// The writes that bring one replica in a checkpoint to a timestamp.
pub struct Redo {
    writes: Batch,
}

impl Redo {
    /// The size of the writes in bytes.
    pub fn size(&self) -> usize {
        self.writes.size()
    }
}

impl RedoLog {
    /// Must be called before the checkpoint is taken.
    pub fn start(group: GroupId, monitor: Arc<Monitor>) -> Self {
        Self {
            group,
            recording: monitor.start_recording(),
            monitor,
        }
    }

    /// A timestamp that is not earlier than any write of these replicas in a checkpoint that was taken before this call.
    pub fn last_write(logs: &[Self]) -> Timestamp {
        let writes = logs.iter().map(|log| log.monitor.last_write());
        writes.max().unwrap_or_default()
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.monitor
    }

    /// The recorded writes that committed at or before `at`. Returns `None` if the replica is not resolved that far or was
    /// replaced, if the views changed, or if too much was written.
    pub fn until(&self, at: Timestamp) -> Option<Redo> {
        let status = self.monitor.status();
        if status.is_closed || status.resolved() < at {
            return None;
        }
        let mut batch = Batch::default();
        for change in self.recording.lock().changes(at)? {
            match change {
                Change::Put(key, value) => batch.put(key, value),
                Change::Delete(key) => batch.delete(key),
                Change::DeleteRange(start, end) => batch.delete_range(KeyRange {
                    start: start.to_vec(),
                    end: end.map(<[u8]>::to_vec),
                }),
            }
        }
        Some(Redo { writes: batch })
    }
}
