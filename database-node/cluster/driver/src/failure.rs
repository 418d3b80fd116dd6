//! Errors that stop a node or prevent it from starting.

use pliantdb_storage::StorageError;
use pliantdb_storage::internal::store::StoreError;

/// A fatal node error. The contents of the stores are unknown until the node restarts.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Failure {
    /// A log batch could not be written or synced. A later successful write would not prove durability.
    #[error("cannot write the node's log: {0}")]
    Log(StoreError),
    /// The core could not access its log.
    #[error("cannot access the node's log: {0}")]
    Core(String),
    /// The shard state could not be written.
    #[error("cannot write the node's shard state: {0}")]
    State(StorageError),
    /// The named thread panicked, which is a bug.
    #[error("the node's {0} thread panicked")]
    Panicked(&'static str),
}

/// The node stopped before responding. The request may have been executed, or may still be by other nodes or after a
/// restart.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Stopped {
    /// The owner stopped the node.
    #[error("the node was stopped")]
    ByOwner,
    /// The node failed.
    #[error("the node has stopped: {0}")]
    Failed(#[from] Failure),
}

/// An error starting a node.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log could not be read.
    #[error("cannot read the node's log: {0}")]
    Log(#[from] StoreError),
    /// The shard state could not be read.
    #[error("cannot read the node's shard state: {0}")]
    State(#[from] StorageError),
    /// A thread could not be spawned.
    #[error("cannot spawn a thread: {0}")]
    Thread(#[from] std::io::Error),
}
