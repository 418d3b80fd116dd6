//! The task queue's records, commands and scheduling. This crate does no I/O, and has no stable API.
//!
//! `docs/decisions/0014-task-queue.md` explains the design.

#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

mod command;
mod function;
mod schedule;
mod task;
mod transaction;

pub use command::{Command, Load, QUEUE_API, TaskPage, TaskSummary};
pub use function::{Deployment, MAX_CODE_BYTES, MAX_FUNCTIONS, Version};
pub use schedule::{LEASE_MS, Schedule, TaskKey, WorkerId};
pub use task::{Identity, Invocation, Outcome, Policy, State, Task};
pub use transaction::{Address, Transaction};

/// The collection of a database's queued and running tasks.
pub const UNFINISHED: &str = "pliantdb.queue.unfinished";

/// A key in the namespace `pliantdb.schema`. While it is set, the schema is being replaced and no task is acknowledged.
pub const SCHEMA_LOCK: &str = "queue-lock";
