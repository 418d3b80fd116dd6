//! Publishes a replica's progress and locks to its readers, and records its writes for open snapshots.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use pliantdb_core::Timestamp;
use pliantdb_core::sync::{Mutex, RwLock};
use tokio::sync::watch;

use crate::machine::recovery::RecoveryState;
use crate::machine::repack::SegmentStatus;
use crate::machine::seeded_bugs::{SeededBug, has};
use crate::machine::transactions::footprint::{Footprint, RecentWrites};
use crate::machine::transactions::locks::Locks;
use crate::store::{Batch, Change};

/// A snapshot that is not sealed within this many bytes of writes must be taken again.
const MAX_RECORDED_BYTES: usize = 256 << 20;

/// A replica's state as of its last applied batch.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// The timestamp of the last entry.
    pub applied: Timestamp,
    /// A leader has promised that every entry after those applied is later than this.
    promised: Timestamp,
    pub locks: Arc<Locks>,
    /// Whether the replica was removed or replaced.
    pub is_closed: bool,
    /// Whether any segment records its writes for the archive.
    pub is_archiving: bool,
    /// Whether a restore has loaded a block, and has not finished.
    pub is_loading: bool,
    pub segments: Arc<SegmentStatus>,
}

impl Status {
    /// The replica has every entry up to this timestamp.
    #[must_use]
    pub fn closed(&self) -> Timestamp {
        self.applied.max(self.promised)
    }

    /// The replica has every write that commits at or before this timestamp. A transaction commits after its prepare, so
    /// each intent holds it back.
    #[must_use]
    pub fn resolved(&self) -> Timestamp {
        self.locks
            .transactions()
            .filter(|_| !has(SeededBug::SnapshotIgnoresIntents))
            .map(|(_, prepared_at)| prepared_at)
            .fold(self.closed(), Timestamp::min)
    }
}

/// A write's commit timestamp, and its changes within a batch.
type AppliedWrite = (Timestamp, Range<usize>);

/// The batches that were applied since a snapshot was opened.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    batches: Vec<Arc<(Batch, Vec<AppliedWrite>)>>,
    bytes: usize,
    /// Set if the views or the segments changed, or if too much was written.
    is_unusable: bool,
}

impl Recording {
    /// The changes of the writes that committed at or before `at`. Leaving out the others is safe: a write that is applied
    /// after one with a later timestamp is a resolved intent, and no write in between could touch its keys.
    pub(crate) fn changes(&self, at: Timestamp) -> Option<impl Iterator<Item = Change<'_>>> {
        let changes = self.batches.iter().flat_map(move |recorded| {
            let (batch, writes) = recorded.as_ref();
            let writes = writes.iter().filter(move |(timestamp, _)| *timestamp <= at);
            writes.flat_map(|(_, range)| range.clone().filter_map(|number| batch.change(number)))
        });
        (!self.is_unusable).then_some(changes)
    }
}

#[derive(Debug, Default)]
pub struct Monitor {
    status: watch::Sender<Status>,
    last_write: AtomicU64,
    recent: RwLock<RecentWrites>,
    recordings: Mutex<Vec<Weak<Mutex<Recording>>>>,
}

impl Monitor {
    pub(crate) fn new(
        applied: Timestamp,
        locks: Locks,
        recovery: &RecoveryState,
        segments: SegmentStatus,
    ) -> Self {
        let mut recent = RecentWrites::default();
        recent.touch_all(applied);
        Self {
            recent: RwLock::new(recent),
            status: watch::Sender::new(Status {
                applied,
                promised: Timestamp::ZERO,
                locks: Arc::new(locks),
                is_closed: false,
                is_archiving: recovery.archive.is_recording(),
                is_loading: recovery.is_loading,
                segments: Arc::new(segments),
            }),
            last_write: AtomicU64::new(applied.bits()),
            recordings: Mutex::default(),
        }
    }

    #[must_use]
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// No write that is visible on this replica committed later than this. Entries that write no data do not raise it, so
    /// reads of an idle database need no new entries.
    #[must_use]
    pub fn last_write(&self) -> Timestamp {
        Timestamp::from_bits(self.last_write.load(Ordering::SeqCst))
    }

    /// Waits until `is_reached` holds. Returns `false` if the replica closes first.
    pub async fn wait(&self, is_reached: impl Fn(&Status) -> bool) -> bool {
        let mut status = self.status.subscribe();
        let reached = status
            .wait_for(|status| status.is_closed || is_reached(status))
            .await;
        reached.is_ok_and(|status| !status.is_closed)
    }

    /// Records a leader's promise. The replica must have applied the log up to the position that came with it.
    pub fn record_promise(&self, promised: Timestamp) {
        self.status.send_modify(|status| {
            // It was another replica that applied the rest of the log.
            if !status.is_closed {
                status.promised = status.promised.max(promised);
            }
        });
    }

    pub(crate) fn last_write_to(&self, footprint: &Footprint) -> Timestamp {
        self.recent.read().latest(footprint)
    }

    /// Must be called before a batch becomes visible. Unless `by_key` is set, it counts as a write to all keys.
    pub(crate) fn announce(&self, batch: &Batch, writes: &[AppliedWrite], by_key: bool) {
        let mut recent = self.recent.write();
        for (at, changes) in writes {
            self.last_write.fetch_max(at.bits(), Ordering::SeqCst);
            if by_key {
                recent.insert(*at, changes.clone().map(|number| batch.change(number)));
            } else {
                recent.touch_all(*at);
            }
        }
    }

    /// Must be called after a batch has become visible, and before its status is published.
    pub(crate) fn record(&self, batch: Batch, writes: Vec<AppliedWrite>, changes_keys: bool) {
        let mut recordings = self.recordings.lock();
        if recordings.is_empty() {
            return;
        }
        let (bytes, recorded) = (batch.size(), Arc::new((batch, writes)));
        recordings.retain(|recording| {
            let Some(recording) = recording.upgrade() else {
                return false;
            };
            let mut recording = recording.lock();
            recording.bytes += bytes;
            recording.batches.push(Arc::clone(&recorded));
            if changes_keys || recording.bytes > MAX_RECORDED_BYTES {
                *recording = Recording {
                    is_unusable: true,
                    ..Recording::default()
                };
            }
            !recording.is_unusable
        });
    }

    /// Returns the timestamp up to which the log itself is resolved. `segments` is `None` if they are unchanged.
    pub(crate) fn publish(
        &self,
        applied: Timestamp,
        locks: Arc<Locks>,
        recovery: &RecoveryState,
        segments: Option<SegmentStatus>,
    ) -> Timestamp {
        self.status.send_modify(|status| {
            (status.applied, status.locks) = (applied, locks);
            if let Some(segments) = segments {
                status.segments = Arc::new(segments);
            }
            (status.is_archiving, status.is_loading) = (recovery.archive.is_recording(), recovery.is_loading);
        });
        self.status().resolved().min(applied)
    }

    pub(crate) fn close(&self) {
        self.status.send_modify(|status| status.is_closed = true);
    }

    /// Records every later batch, until the result is dropped.
    pub(crate) fn start_recording(&self) -> Arc<Mutex<Recording>> {
        let (recording, mut recordings) = (Arc::default(), self.recordings.lock());
        recordings.retain(|other| other.strong_count() > 0);
        recordings.push(Arc::downgrade(&recording));
        recording
    }
}
