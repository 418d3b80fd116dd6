//! A single-replica group. One thread applies proposals in order.

use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::UNIX_EPOCH;

use pliantdb_core::{Clock, Command, Operation, Outcome};
use pliantdb_storage::internal::group::{GroupState, LogEntry};
use pliantdb_storage::internal::store::{EncryptedStore, RocksStore};
use pliantdb_storage::internal::{Done, Proposer};
use pliantdb_storage::{Apis, Database, StorageError};

/// The store that holds a node's replicas.
pub type StateStore = EncryptedStore<RocksStore>;

/// The capacity of the proposal queue.
const QUEUE_CAPACITY: usize = 16;

type Proposal = (Operation, Done);

/// A handle to the replica, valid until it is stopped.
pub struct Group {
    queue: Mutex<Option<SyncSender<Proposal>>>,
    applier: Mutex<Option<JoinHandle<()>>>,
}

impl Group {
    /// Starts a group on a replica's state, and returns it with its database.
    pub fn start(state: GroupState<StateStore>, apis: &Arc<Apis>) -> (Arc<Self>, Database) {
        let (queue, proposals) = sync_channel(QUEUE_CAPACITY);
        let group = Arc::new(Self {
            queue: Mutex::new(Some(queue)),
            applier: Mutex::default(),
        });
        let proposer = Arc::clone(&group) as Arc<dyn Proposer>;
        let database = state.database(proposer, Arc::clone(apis)).unwrap();
        let applier = std::thread::spawn(move || apply_all(state, &proposals));
        *group.applier.lock().unwrap() = Some(applier);
        (group, database)
    }

    /// Stops the replica. Everything that it has applied is then in the store.
    pub fn stop(&self) {
        drop(self.queue.lock().unwrap().take());
        if let Some(applier) = self.applier.lock().unwrap().take() {
            applier.join().unwrap();
        }
    }

    fn queue(&self) -> Result<SyncSender<Proposal>, StorageError> {
        self.queue.lock().unwrap().clone().ok_or(StorageError::Closed)
    }
}

impl Proposer for Group {
    fn try_submit(&self, operation: Operation, done: Done) -> Result<Result<(), Proposal>, StorageError> {
        match self.queue()?.try_send((operation, done)) {
            Ok(()) => Ok(Ok(())),
            Err(TrySendError::Full(proposal)) => Ok(Err(proposal)),
            Err(TrySendError::Disconnected(_)) => Err(StorageError::Closed),
        }
    }

    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        let sent = self.queue()?.send((operation, done));
        sent.map_err(|_| StorageError::Closed)
    }
}

/// Applies proposals until the queue closes.
fn apply_all(mut state: GroupState<StateStore>, proposals: &Receiver<Proposal>) {
    let mut clock = Clock::after(state.position().timestamp);
    while let Ok((operation, done)) = proposals.recv() {
        done(apply(&mut state, &mut clock, operation));
    }
}

fn apply(
    state: &mut GroupState<StateStore>,
    clock: &mut Clock,
    operation: Operation,
) -> Result<Outcome, StorageError> {
    let wall_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let entry = LogEntry {
        index: state.position().index + 1,
        term: 1,
        command: Some(Command::new(clock.next(wall_ms), operation)),
        config: None,
    };
    Ok(state.apply(&[entry])?.remove(0).unwrap()?)
}
