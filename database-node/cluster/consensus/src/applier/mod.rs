//! The state machines of a node's shards: applying entries, serving reads, and taking and installing snapshots. The
//! driver submits tasks in order, optionally on a dedicated thread, and passes the results back to the node.
//!
//! [`Applier::run`] completes a task, including any sync. A driver that must not block uses [`Applier::start`], syncs the
//! store on another thread, and then calls [`Applier::finish`].

mod damage;
mod scrubs;
mod snapshots;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_core::sync::Mutex;
use pliantdb_core::{Error, GroupId, Request, Response};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::group::{
    Assessment, GroupSnapshot, GroupState, Handover, HandoverCommand, Installation, LogEntry, Position,
    Receiver, Released, Scrub, Shard, Staged, clean_up, hand_over, install, is_installing, released_to,
};
use pliantdb_storage::internal::shard::Entry;
use pliantdb_storage::internal::store::{OrderedStore, StoreError};

use damage::DamageTracker;
pub use scrubs::ScrubTask;
pub use task::{ChunkRequest, Task, TaskResult};

use crate::ids::EntryId;
use crate::seeded_bugs::{SeededBug, has};

/// The result of [`Applier::start`].
#[must_use]
#[allow(clippy::large_enum_variant, reason = "nearly all tasks finish at once")]
pub enum Started<S> {
    /// The task is complete, and may have a result.
    Finished(Option<TaskResult>),
    /// The task's writes must become durable before its result is reported.
    NeedsSync(PendingSync<S>),
    /// The task reads or writes snapshot data, which may happen on another thread.
    Bulk(BulkJob),
}

/// The slow part of a task.
pub struct BulkJob {
    /// No other task of this group may start until the job has finished.
    pub blocks: Option<GroupId>,
    pub run: Box<dyn FnOnce() -> Option<TaskResult> + Send>,
}

/// A task that waits for a sync of the store. The driver must:
///
/// - pass it to [`Applier::finish`] after a sync that began after the task was started;
/// - start no other task of the same group until then;
/// - finish pending tasks in the order in which they were started. Otherwise [`TaskResult::Flushed`] could report the
///   position of a replica that has been replaced since.
pub struct PendingSync<S>(AfterSync<S>);

enum AfterSync<S> {
    Installed(Box<GroupState<S>>),
    Destroyed(GroupId),
    Flushed(BTreeMap<GroupId, u64>),
}

/// The contents of the store when it was opened.
#[derive(Debug, Clone)]
pub struct RecoveredState {
    /// The applied position of each shard.
    pub positions: BTreeMap<GroupId, Position>,
    /// The slots of each shard.
    pub shards: BTreeMap<GroupId, Shard>,
    /// The slots that wait for each group to adopt them.
    pub released: BTreeMap<GroupId, Released>,
    /// Partially received snapshots.
    pub staged: BTreeMap<GroupId, (Staged, u64)>,
    /// The shards that failed to open, with their errors.
    pub failed: BTreeMap<GroupId, StorageError>,
    /// The damage that opening them has met.
    pub damage: Option<Assessment>,
}

/// Observes shard states as they are opened and closed. It runs on the applier's thread and must not block.
///
/// [`StateObserver::opened`] is called when the store is opened (before the node accepts requests), when a shard is
/// created, and when a snapshot is installed. [`StateObserver::closing`] is called exactly once per opened state,
/// before that state is dropped or replaced.
pub trait StateObserver<S: OrderedStore>: Send + 'static {
    /// A state is available for reads.
    fn opened(&mut self, state: &GroupState<S>);

    /// A group's state is about to be closed. Its readers are notified afterwards.
    fn closing(&mut self, group: GroupId);
}

impl<S: OrderedStore> StateObserver<S> for () {
    fn opened(&mut self, _: &GroupState<S>) {}

    fn closing(&mut self, _: GroupId) {}
}

impl<S: OrderedStore> StateObserver<S> for Box<dyn StateObserver<S>> {
    fn opened(&mut self, state: &GroupState<S>) {
        self.as_mut().opened(state);
    }

    fn closing(&mut self, group: GroupId) {
        self.as_mut().closing(group);
    }
}

type SharedScrub<S> = Arc<Mutex<Scrub<S>>>;

/// Runs tasks against the state machines of a node's shards.
pub struct Applier<S: OrderedStore> {
    store: Arc<S>,
    observer: Box<dyn StateObserver<S>>,
    /// The highest command version to apply.
    apply_version: u16,
    states: BTreeMap<GroupId, GroupState<S>>,
    receivers: BTreeMap<GroupId, Arc<Mutex<Receiver>>>,
    /// `None` after a failed step.
    installing: BTreeMap<GroupId, Arc<Mutex<Option<Installation>>>>,
    /// The latest outgoing snapshot of each group, until it is released.
    snapshots: BTreeMap<GroupId, (u128, Arc<GroupSnapshot<S>>)>,
    /// The scrubs in progress, by group and check id.
    scrubs: BTreeMap<(GroupId, u64), SharedScrub<S>>,
    damage: DamageTracker,
    /// This node's clock skew, for [`SeededBug::ApplyWithWallClock`].
    #[cfg(feature = "mistakes")]
    pub skew_ms: u64,
}

impl<S: OrderedStore> Applier<S> {
    /// Opens the shards in a store and completes snapshot installations that a crash interrupted. Commands are applied
    /// up to `apply_version` ([`crate::node::Settings::apply_version`]). `observer` is notified of every state opened
    /// now, and of those opened and closed later.
    ///
    /// # Errors
    /// [`StorageError::Store`] when the store cannot be read at all.
    pub fn open(
        store: Arc<S>,
        apply_version: u16,
        mut observer: impl StateObserver<S>,
    ) -> Result<(Self, RecoveredState), StorageError> {
        let mut recovered = RecoveredState {
            positions: BTreeMap::new(),
            shards: BTreeMap::new(),
            released: BTreeMap::new(),
            staged: BTreeMap::new(),
            failed: BTreeMap::new(),
            damage: None,
        };
        clean_up(store.as_ref())?;
        let (mut states, mut damage) = (BTreeMap::new(), DamageTracker::default());
        for group in GroupState::list(store.as_ref())? {
            let opened = match is_installing(store.as_ref(), group) {
                Ok(true) => install(&store, group).map(Some),
                Ok(false) => GroupState::open(&store, group),
                Err(error) => Err(error),
            };
            match opened.and_then(|state| {
                Ok((
                    state,
                    Receiver::new(group).progress(store.as_ref())?,
                    released_to(store.as_ref(), group)?,
                ))
            }) {
                Ok((state, staged, released)) => {
                    if state.is_some() || released.is_some() {
                        damage.add(group);
                    }
                    recovered
                        .released
                        .extend(released.map(|released| (group, released)));
                    if let Some(state) = state {
                        recovered.positions.insert(group, state.position().clone());
                        recovered.shards.insert(group, state.shard().clone());
                        observer.opened(&state);
                        states.insert(group, state);
                    }
                    if let Some(staged) = staged {
                        recovered.staged.insert(group, staged);
                    }
                }
                Err(error) => {
                    damage.add(group);
                    recovered.failed.insert(group, error);
                }
            }
        }
        let mut applier = Self {
            store,
            observer: Box::new(observer),
            apply_version,
            states,
            receivers: BTreeMap::new(),
            installing: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            scrubs: BTreeMap::new(),
            damage,
            #[cfg(feature = "mistakes")]
            skew_ms: 0,
        };
        recovered.damage = applier.assess()?;
        Ok((applier, recovered))
    }

    /// The number of snapshots held for sending.
    #[must_use]
    pub fn snapshots_held(&self) -> usize {
        self.snapshots.len()
    }

    /// The store that holds the replicas.
    #[must_use]
    pub fn store(&self) -> &Arc<S> {
        &self.store
    }

    /// Runs a task to completion. If the task needs a sync, this blocks on it.
    pub fn run(&mut self, task: Task) -> Option<TaskResult> {
        match self.start(task) {
            Started::Finished(done) => done,
            Started::Bulk(job) => (job.run)(),
            Started::NeedsSync(pending) => {
                let synced = self.store.sync().map(drop);
                Some(self.finish(pending, synced))
            }
        }
    }

    /// Runs a task up to the point where it needs a sync. This never syncs.
    pub fn start(&mut self, task: Task) -> Started<S> {
        let done = match task {
            Task::Create {
                group,
                shard,
                position,
                is_packed,
            } => self.create(group, shard, position, is_packed),
            Task::Apply { group, entries } => Some(self.apply(group, &entries)),
            Task::HandOver {
                group,
                entry,
                command,
            } => {
                let handed_over = self.hand_over(group, entry, &command);
                Some(handed_over.unwrap_or_else(|error| self.fail(group, error)))
            }
            Task::Read { group, read, request } => Some(self.read(group, read, &request)),
            Task::TakeSnapshot { group, snapshot } => self.take_snapshot(group, snapshot),
            Task::DropSnapshot { group, snapshot } => {
                self.drop_snapshot(group, snapshot);
                None
            }
            Task::Install { group } => Some(self.begin_install(group)),
            Task::Abandon { group } => Some(self.abandon(group)),
            // The remaining tasks may need another thread or a sync.
            Task::ReadChunk(request) => return self.read_chunk(request),
            Task::Stage {
                group,
                snapshot,
                number,
                chunk,
            } => return self.stage_chunk(group, snapshot, number, chunk),
            Task::InstallChunk { group } => return self.install_chunk(group),
            Task::CompleteInstall { group } => return self.complete_install(group),
            Task::Discard { group } => return self.discard(group),
            Task::Destroy { group } => return self.destroy(group),
            Task::Verify { group, from, bytes } => return self.verify(group, from, bytes),
            Task::Scrub { group, check, task } => return self.scrub(group, check, task),
            Task::Flush => return self.flush(),
        };
        Started::Finished(done)
    }

    /// Completes a task with the result of its sync.
    pub fn finish(&mut self, pending: PendingSync<S>, synced: Result<(), StoreError>) -> TaskResult {
        match (pending.0, synced.map_err(StorageError::Commit)) {
            (AfterSync::Installed(state), Ok(())) => self.finish_install(*state),
            (AfterSync::Installed(state), Err(error)) => failed(state.group(), error),
            (AfterSync::Destroyed(group), Ok(())) => TaskResult::Destroyed { group },
            (AfterSync::Destroyed(group), Err(error)) => failed(group, error),
            (AfterSync::Flushed(durable), Ok(())) => TaskResult::Flushed { durable },
            (AfterSync::Flushed(_), Err(error)) => TaskResult::Failed { group: None, error },
        }
    }

    /// Serves a read; `None` if the shard does not exist.
    pub fn query(&self, group: GroupId, request: &Request) -> Option<Result<Response, Error>> {
        self.states.get(&group).map(|state| state.handle_read(request))
    }

    /// The local replica of a shard, if it is open.
    #[must_use]
    pub fn state(&self, group: GroupId) -> Option<&GroupState<S>> {
        self.states.get(&group)
    }

    /// A point-in-time snapshot of a shard; `None` if the shard does not exist.
    #[must_use]
    pub fn snapshot(&self, group: GroupId) -> Option<GroupSnapshot<S>> {
        self.states.get(&group).map(GroupState::snapshot)
    }

    fn create(
        &mut self,
        group: GroupId,
        shard: Shard,
        position: Position,
        is_packed: bool,
    ) -> Option<TaskResult> {
        let created = GroupState::create_for_cluster(&self.store, group, shard, position, is_packed);
        let inserted = created.map(|state| self.insert_state(state));
        inserted.err().map(|error| failed(group, error))
    }

    fn destroy(&mut self, group: GroupId) -> Started<S> {
        self.close(group);
        self.installing.remove(&group);
        self.receivers.remove(&group);
        self.damage.remove(group);
        match GroupState::destroy(&self.store, group) {
            // Without the sync, the group's next replica could adopt the old state after a crash.
            Ok(_) => needs_sync(AfterSync::Destroyed(group)),
            Err(error) => Started::Finished(Some(failed(group, error))),
        }
    }

    fn flush(&self) -> Started<S> {
        let durable = self.positions();
        if has(SeededBug::TruncateUnflushed) {
            return Started::Finished(Some(TaskResult::Flushed { durable }));
        }
        needs_sync(AfterSync::Flushed(durable))
    }

    fn insert_state(&mut self, state: GroupState<S>) {
        self.close(state.group());
        self.damage.add(state.group());
        self.observer.opened(&state);
        self.states.insert(state.group(), state);
    }

    fn close(&mut self, group: GroupId) {
        if self.states.contains_key(&group) {
            self.observer.closing(group);
        }
        self.states.remove(&group);
        self.scrubs.retain(|(other, _), _| *other != group);
    }

    fn apply(&mut self, group: GroupId, entries: &[Entry]) -> TaskResult {
        let Some(state) = self.states.get_mut(&group) else {
            return failed(group, StorageError::Closed);
        };
        #[cfg(feature = "mistakes")]
        let altered = crate::applier_bugs::alter_entries(entries, self.skew_ms);
        #[cfg(feature = "mistakes")]
        let entries = altered.as_slice();
        match state.apply_entries(self.apply_version, entries) {
            Ok(outcomes) => {
                let results = entries.iter().zip(outcomes);
                let results = results.filter_map(|(entry, outcome)| {
                    let (index, term) = (entry.log.index, entry.log.term);
                    Some((EntryId { index, term }, outcome?))
                });
                TaskResult::Applied {
                    group,
                    results: results.collect(),
                    segments: state.segments(),
                    position: state.position().clone(),
                }
            }
            Err(error) => self.fail(group, error),
        }
    }

    /// Closes a replica that cannot follow its log, so that readers use another one.
    fn fail(&mut self, group: GroupId, error: StorageError) -> TaskResult {
        if !matches!(error, StorageError::UnknownApplyVersion { .. }) {
            self.close(group);
        }
        failed(group, error)
    }

    fn hand_over(
        &mut self,
        group: GroupId,
        entry: LogEntry,
        command: &HandoverCommand,
    ) -> Result<TaskResult, StorageError> {
        if command.version > self.apply_version {
            return Err(StorageError::UnknownApplyVersion {
                found: command.version,
                supported: self.apply_version,
            });
        }
        if !self
            .states
            .get(&group)
            .is_some_and(|state| state.accepts(&command.handover))
        {
            return Ok(self.apply(group, &[entry.into()]));
        }
        // Readers check afterwards that their state is still open, so none can mistake the slots that it has.
        self.close(group);
        hand_over(self.store.as_ref(), group, &entry, command)?;
        if let Handover::Release { recipient, .. } = command.handover {
            self.damage.add(recipient);
        }
        let state = GroupState::open(&self.store, group)?.ok_or(StorageError::Closed)?;
        let released = match command.handover {
            Handover::Release { recipient, .. } => {
                released_to(self.store.as_ref(), recipient)?.map(|released| (recipient, released))
            }
            Handover::Adopt(_) => None,
        };
        let (position, shard) = (state.position().clone(), state.shard().clone());
        let segments = state.segments();
        self.insert_state(state);
        Ok(TaskResult::HandedOver {
            group,
            position,
            shard,
            released,
            segments,
        })
    }

    fn read(&self, group: GroupId, read: u64, request: &Request) -> TaskResult {
        let state = self.states.get(&group);
        TaskResult::Read {
            group,
            read,
            applied: state.map_or(0, |state| state.position().index),
            result: match state {
                Some(state) => state.handle_read(request),
                None => Err(StorageError::Closed.into()),
            },
        }
    }

    /// The last applied entry of each group.
    fn positions(&self) -> BTreeMap<GroupId, u64> {
        let states = self.states.iter();
        states
            .map(|(group, state)| (*group, state.position().index))
            .collect()
    }
}

fn needs_sync<S>(after: AfterSync<S>) -> Started<S> {
    Started::NeedsSync(PendingSync(after))
}

fn failed(group: GroupId, error: StorageError) -> TaskResult {
    let group = Some(group);
    TaskResult::Failed { group, error }
}

impl<S: OrderedStore> Drop for Applier<S> {
    fn drop(&mut self) {
        for group in self.states.keys() {
            self.observer.closing(*group);
        }
    }
}
