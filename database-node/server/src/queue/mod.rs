//! The task queue. `docs/decisions/0014-task-queue.md` explains the design, and `pliantdb_queue` has its pure parts.
//!
//! ```text
//! caller ─Submit, Get─► broker ◄─Poll, Complete─ worker
//!                         │
//!                       store: system collections in the task's own database
//! ```
//!
//! - `protocol`: the requests to the broker
//! - `broker`: serves them, on a standalone node or the meta leader; `commands`, `deployments`: its administration
//! - `maintenance`: lease expiry, recovery and result expiry
//! - `store`: reads and writes tasks and functions
//! - `worker`: leases and runs tasks; `compiled`: its compiled functions

mod broker;
mod commands;
mod compiled;
mod deployments;
mod maintenance;
mod metrics;
mod protocol;
mod store;
mod worker;

pub(crate) use broker::Broker;
pub(crate) use compiled::{CompiledFunctions, Function};
pub(crate) use metrics::QueueMetrics;
pub(crate) use protocol::{Lease, MAX_WAIT, QueueRequest, QueueResponse};
pub(crate) use store::unknown_task;
pub(crate) use worker::Worker;
