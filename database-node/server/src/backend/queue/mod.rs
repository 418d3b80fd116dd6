//! The task queue. `docs/decisions/0014-task-queue.md` explains the design, and `pliantdb_queue` has its pure parts.
//!
//! ```text
//! caller ─Submit, Get─► broker ◄─Poll, Complete─ worker
//!                         │
//!                       store: system collections in the task's own database
//! ```
//!
//! - `broker`: serves the requests, on a standalone node or the meta leader; `commands`, `deployments`: its administration
//! - `maintenance`: lease expiry, recovery and result expiry
//! - `store`: reads and writes tasks and functions
//! - `compiled`: a worker's compiled functions

mod broker;
mod commands;
mod compiled;
mod deployments;
mod maintenance;
mod store;

pub(crate) use crate::execution::queue_protocol::{Lease, MAX_WAIT, QueueRequest, QueueResponse};
pub(crate) use broker::Broker;
pub(crate) use compiled::{CompiledFunctions, Function};
pub(crate) use store::unknown_task;
