//! The engine's write path.

use std::sync::mpsc::sync_channel;

use pliantdb_core::{APPLY_VERSION, Message, Operation, Outcome, Subslot};

use crate::engine::writer::Writer;
use crate::error::StorageError;
use crate::store::Batch;

/// The completion callback of an operation. It is called once, by the thread that executes the operation, and must not
/// block.
///
/// [`StorageError::Rejected`] means that the operation was executed and changed nothing. [`StorageError::Busy`] means
/// that it was not executed and can be retried, for example when the group has no leader. [`StorageError::Commit`]
/// means that the outcome is unknown.
pub type Done = Box<dyn FnOnce(Result<Outcome, StorageError>) + Send>;

/// Accepts operations, executes them in the same order on all replicas, and reports each outcome.
pub trait Proposer: Send + Sync {
    /// Submits an operation without blocking. Returns it to the caller if the queue is full.
    ///
    /// # Errors
    /// [`StorageError::Closed`] if the proposer has shut down. `done` is dropped in that case.
    fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError>;

    /// Submits an operation, blocking while the queue is full.
    ///
    /// # Errors
    /// [`StorageError::Closed`] if the proposer has shut down. `done` is dropped in that case.
    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError>;

    /// Submits an operation and waits for its outcome.
    ///
    /// # Errors
    /// The operation's error, or [`StorageError::Closed`].
    fn execute(&self, operation: Operation) -> Result<Outcome, StorageError> {
        let (done, outcome) = sync_channel(1);
        let done = Box::new(move |result| {
            // Fails only if the caller is gone.
            let _ = done.send(result);
        });
        self.submit(operation, done)?;
        outcome.recv().map_err(|_| StorageError::Closed)?
    }

    /// Checks that there is enough free space for this many bytes of node-local data. Rebuildable data must not use the
    /// space that durable data needs. If the check fails, views are computed in memory as far as they fit.
    ///
    /// # Errors
    /// [`StorageError::DiskFull`].
    fn check_room(&self, _bytes: usize) -> Result<(), StorageError> {
        Ok(())
    }

    /// Forwards a message to subscribers on other nodes and returns their count. May block. The default is for a single
    /// process, and returns 0.
    fn publish_elsewhere(&self, _message: &Message) -> u64 {
        0
    }

    /// The apply version that every node supports. It may be outdated.
    fn apply_version(&self) -> u16 {
        APPLY_VERSION
    }

    /// The first subslot of each of the database's shards. It may be outdated.
    fn shard_starts(&self) -> Option<Vec<Subslot>> {
        None
    }
}

/// Writes node-local data that can be rebuilt.
pub(crate) trait LocalWriter: Send + Sync {
    /// Writes a batch and waits until it is visible to reads.
    ///
    /// `generation` is that of the segment map from which the keys were computed.
    fn write_local(&self, batch: Batch, generation: u64) -> Result<(), StorageError>;

    /// The store's only writer, unless the store holds replicas.
    fn standalone(&self) -> Option<&Writer> {
        None
    }
}
