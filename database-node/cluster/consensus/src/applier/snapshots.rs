//! The applier's snapshot tasks. A sender takes a snapshot and reads its chunks. A receiver stages the chunks, and then
//! installs them.

use std::sync::Arc;

use pliantdb_core::GroupId;
use pliantdb_core::sync::Mutex;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::{
    Chunk, GroupSnapshot, GroupState, Installation, Receiver, discard_staged,
};
use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use super::{AfterSync, Applier, BulkJob, ChunkRequest, Started, TaskResult, failed, needs_sync};
#[cfg(feature = "mistakes")]
use crate::seeded_bugs::{SeededBug, has};

impl<S: OrderedStore> Applier<S> {
    pub(super) fn take_snapshot(&mut self, group: GroupId, snapshot: u128) -> Option<TaskResult> {
        let taken = self.states.get(&group)?.snapshot();
        let position = taken.position().clone();
        self.snapshots.insert(group, (snapshot, Arc::new(taken)));
        Some(TaskResult::SnapshotTaken {
            group,
            snapshot,
            position,
        })
    }

    pub(super) fn drop_snapshot(&mut self, group: GroupId, snapshot: u128) {
        if self.held_snapshot(group, snapshot).is_some() {
            self.snapshots.remove(&group);
        }
    }

    fn held_snapshot(&self, group: GroupId, snapshot: u128) -> Option<&Arc<GroupSnapshot<S>>> {
        let (id, held) = self.snapshots.get(&group)?;
        (*id == snapshot).then_some(held)
    }

    pub(super) fn read_chunk(&self, request: ChunkRequest) -> Started<S> {
        let held = self.held_snapshot(request.group, request.snapshot).cloned();
        self.bulk(None, move |store| {
            Some(read_held_chunk(store, held.as_deref(), &request))
        })
    }

    pub(super) fn stage_chunk(
        &mut self,
        group: GroupId,
        snapshot: u128,
        number: u32,
        chunk: Chunk,
    ) -> Started<S> {
        let new = || Arc::new(Mutex::new(Receiver::new(group)));
        let receiver = Arc::clone(self.receivers.entry(group).or_insert_with(new));
        self.bulk(Some(group), move |store| {
            let mut receiver = receiver.lock();
            // A chunk that cannot be staged is dropped. The node requests it again.
            let _ = receiver.stage(store, snapshot, number, &chunk);
            let staged = receiver.progress(store).ok().flatten();
            Some(TaskResult::Staged { group, staged })
        })
    }

    pub(super) fn begin_install(&mut self, group: GroupId) -> TaskResult {
        self.close(group);
        self.damage.add(group);
        #[cfg(feature = "mistakes")]
        if has(SeededBug::SnapshotWithoutMarker) {
            return match pliantdb_storage::internal::group::install_unmarked(&self.store, group) {
                Ok(state) => self.finish_install(state),
                Err(error) => failed(group, error),
            };
        }
        match Installation::begin(self.store.as_ref(), group) {
            Ok(installation) => {
                let is_written = installation.is_written();
                self.installing
                    .insert(group, Arc::new(Mutex::new(Some(installation))));
                TaskResult::Installing { group, is_written }
            }
            Err(error) => failed(group, error),
        }
    }

    pub(super) fn install_chunk(&self, group: GroupId) -> Started<S> {
        let slot = self.installing.get(&group).cloned().unwrap_or_default();
        self.bulk(Some(group), move |store| {
            let mut slot = slot.lock();
            let mut installation = slot.take()?;
            if let Err(error) = installation.write_next(store) {
                return Some(failed(group, error));
            }
            let is_written = slot.insert(installation).is_written();
            Some(TaskResult::Installing { group, is_written })
        })
    }

    pub(super) fn complete_install(&mut self, group: GroupId) -> Started<S> {
        let installation = self.installing.remove(&group).and_then(|slot| slot.lock().take());
        match installation.map(|installation| installation.complete_buffered(&self.store)) {
            Some(Ok(state)) => needs_sync(AfterSync::Installed(Box::new(state))),
            Some(Err(error)) => Started::Finished(Some(failed(group, error))),
            None => Started::Finished(None),
        }
    }

    pub(super) fn finish_install(&mut self, state: GroupState<S>) -> TaskResult {
        let (group, position, shard) = (state.group(), state.position().clone(), state.shard().clone());
        self.insert_state(state);
        TaskResult::Installed {
            group,
            position,
            shard,
        }
    }

    pub(super) fn discard(&mut self, group: GroupId) -> Started<S> {
        self.receivers.remove(&group);
        self.damage.invalidate();
        self.bulk(Some(group), move |store| {
            match discard_staged(store, group) {
                // The store has recorded the damage, and is cleared.
                Ok(()) | Err(StorageError::Store(StoreError::Corrupt(_))) => None,
                Err(error) => Some(failed(group, error)),
            }
        })
    }

    pub(super) fn bulk(
        &self,
        blocks: Option<GroupId>,
        run: impl FnOnce(&S) -> Option<TaskResult> + Send + 'static,
    ) -> Started<S> {
        let store = Arc::clone(&self.store);
        Started::Bulk(BulkJob {
            blocks,
            run: Box::new(move || run(&store)),
        })
    }
}

/// The result has no chunk if the snapshot is no longer held, or cannot be read.
fn read_held_chunk<S: OrderedStore>(
    store: &S,
    held: Option<&GroupSnapshot<S>>,
    request: &ChunkRequest,
) -> TaskResult {
    let read = held.map(|held| held.chunk(&request.after, request.limit));
    let chunk = match read.transpose() {
        Ok(Some(chunk)) if request.is_compressed => Some(chunk.compressed()),
        Ok(chunk) => chunk,
        Err(error) => {
            Applier::record_damage(store, request.group, &error);
            None
        }
    };
    TaskResult::ChunkRead {
        group: request.group,
        snapshot: request.snapshot,
        number: request.number,
        chunk,
        to: request.to,
    }
}
