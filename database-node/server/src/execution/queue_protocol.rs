//! The requests to the broker. All are safe to repeat. Nodes exchange these types, so add variants only at the end.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{ApiName, Body, Change, DatabaseName, Revision};
use pliantdb_queue::{Load, Outcome, Task, TaskKey, Version, WorkerId};
use serde::{Deserialize, Serialize};

/// The longest time that the broker holds a request. It is also the interval of a worker's heartbeats.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum QueueRequest {
    /// Stores a task, unless one with its id exists. Returns `Done` or `Full`.
    Submit {
        database: DatabaseHandle,
        task: Task,
        max_length: u32,
    },
    /// Returns `Task`, as soon as it has finished or after the wait.
    Get { key: TaskKey, wait: Duration },
    /// Returns `Polled`.
    Poll(Poll),
    /// Returns `Done`.
    Leave(WorkerId),
    /// Commits the changes together with the outcome. Returns `Done`, also if the lease is lost and nothing was written.
    Complete {
        lease: Lease,
        changes: Vec<Change>,
        outcome: Outcome,
    },
    /// A [`pliantdb_queue::Command`] that is already authorized. Returns `Json`.
    Command(DatabaseName, Body),
    /// Returns `Load`, with the peak of this period.
    Load(Duration),
    /// Reports that a database has receipts, which will expire. Returns `Done`.
    Sweep(DatabaseName),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum QueueResponse {
    Done,
    Full,
    Task(Option<Box<Task>>),
    Polled(Polled),
    Json(Body),
    Load(Load),
}

/// A worker's heartbeat, which also asks for tasks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(crate) worker: WorkerId,
    pub(crate) sequence: u64,
    pub(crate) running: Vec<TaskKey>,
    /// How many more tasks it can run.
    pub(crate) capacity: usize,
    pub(crate) compiled: CompileResults,
}

/// By the hash of the code.
pub(crate) type CompileResults = BTreeMap<String, Result<(), String>>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Polled {
    pub(crate) leases: Vec<Lease>,
    /// The running tasks that can no longer commit.
    pub(crate) lost: Vec<TaskKey>,
    /// The code that the worker should have compiled.
    pub(crate) functions: Vec<Code>,
}

pub(crate) type Code = (DatabaseName, ApiName, Version);

/// A task as it was read. Every change to it requires this revision, which fences all other attempts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) database: DatabaseName,
    pub(crate) revision: Revision,
    pub(crate) task: Task,
}

impl Lease {
    pub(crate) fn key(&self) -> TaskKey {
        (self.database.clone(), self.task.id.clone())
    }
}
