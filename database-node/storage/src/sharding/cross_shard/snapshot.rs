//! One shard's part of a snapshot across shards.
//!
//! The store keeps no old versions, and the common timestamp is known only after every shard has been opened. So opening
//! takes a store snapshot and starts to record later writes. Sealing lays those up to the timestamp over the snapshot.

use std::sync::{Arc, OnceLock};

use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, Error, FeedCursor, FeedStart, Query, Request, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Monitor, ShardRead, ShardResponse};
use crate::engine::monitor::Recording;
use crate::engine::point_in_time::{CapturedState, PointInTime};
use crate::error::StorageError;
use crate::layout::block::segment_layout::SegmentLayout;
use crate::layout::catalog::{DatabaseId, ViewState};
use crate::machine::Scope;
use crate::reads::declared::limit::Limit;
use crate::reads::feed;
use crate::store::{OrderedStore, Overlaid, Overlay};

/// What the shards of a snapshot must agree on. [`Bounds::max`] combines them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The earliest timestamp at which the snapshot can be sealed.
    pub last_write: Timestamp,
    /// Earlier changes have been trimmed.
    pub changes_from: Timestamp,
}

impl Bounds {
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            last_write: self.last_write.max(other.last_write),
            changes_from: self.changes_from.max(other.changes_from),
        }
    }

    /// Makes a request start at the oldest change that every shard still has.
    pub fn align(self, database: DatabaseId, request: &mut Request) {
        if let Request::Changes { from, .. } = request
            && *from == FeedStart::Oldest
            && let Some(after) = feed::start(from, self.changes_from)
        {
            *from = FeedStart::After(FeedCursor::new(database.get(), after));
        }
    }
}

pub struct ShardSnapshot<S: OrderedStore> {
    base: S::Kept,
    point: PointInTime,
    scope: Scope,
    bounds: Bounds,
    monitor: Arc<Monitor>,
    /// Dropped on sealing, which ends the recording.
    recording: Mutex<Option<Arc<Mutex<Recording>>>>,
    sealed: OnceLock<(Timestamp, Overlay)>,
}

impl<S: OrderedStore> ShardSnapshot<S> {
    /// `capture` is called after the store snapshot is taken.
    pub(crate) fn open(
        store: &Arc<S>,
        monitor: &Arc<Monitor>,
        name: &DatabaseName,
        id: DatabaseId,
        capture: impl FnOnce() -> CapturedState,
    ) -> Result<Self, Error> {
        // In this order, every batch is in the snapshot or the recording. Replaying one that is in both changes nothing.
        let recording = monitor.start_recording();
        let base = S::keep(Arc::clone(store) as _);
        let (last_write, captured) = (monitor.last_write(), capture());
        if monitor.status().is_closed {
            return Err(Error::Closed);
        }
        let scope = captured.scope;
        let point = PointInTime::new(&base, name, id, captured)?;
        let bounds = Bounds {
            last_write,
            changes_from: point.state.metadata.changes_from,
        };
        Ok(Self {
            base,
            point,
            scope,
            bounds,
            monitor: Arc::clone(monitor),
            recording: Mutex::new(Some(recording)),
            sealed: OnceLock::new(),
        })
    }

    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    pub fn layout(&self) -> SegmentLayout {
        SegmentLayout::of(&self.point.state.segments)
    }

    /// The monitor of the replica that the snapshot was taken from.
    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.monitor
    }

    pub(crate) fn is_building(&self, query: &Query) -> bool {
        self.point
            .state
            .metadata
            .view(&query.collection, &query.view)
            .is_some_and(|view| view.state == ViewState::Building)
    }

    pub fn is_sealed(&self) -> bool {
        self.sealed.get().is_some()
    }

    /// Fixes the snapshot at `at`. Returns `false` if the replica is not resolved that far, or if the snapshot must be taken
    /// again because the views or the segments changed, or too much was written.
    pub fn seal(&self, at: Timestamp) -> bool {
        let mut recording = self.recording.lock();
        if self.bounds.last_write <= at
            && at <= self.monitor.status().resolved()
            && let Some(overlay) = recording
                .take()
                .and_then(|recording| recording.lock().changes(at).map(Overlay::from_changes))
        {
            self.sealed.get_or_init(|| (at, overlay));
        }
        self.sealed.get().is_some_and(|(sealed_at, _)| *sealed_at == at)
    }

    /// Reads from a sealed snapshot. `max_bytes` limits the documents that are read by id.
    ///
    /// # Errors
    /// [`Error::ReadOnlySnapshot`] for a write, and any read error.
    pub fn read(&self, read: ShardRead, max_bytes: usize) -> Result<ShardResponse, Error> {
        let (_, overlay) = self
            .sealed
            .get()
            .ok_or_else(|| Error::invalid("the snapshot is not sealed"))?;
        let snapshot = &Overlaid {
            base: &self.base,
            overlay,
        };
        match read {
            ShardRead::Metadata => {
                let metadata = self.scope.metadata_at(snapshot, self.point.state.entry);
                Ok(ShardResponse::Metadata(metadata.map_err(StorageError::from)?))
            }
            read => self
                .point
                .read_shard(snapshot, read, max_bytes, &Limit::blocking()),
        }
    }
}
