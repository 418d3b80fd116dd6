//! Runs one [`pliantdb_cluster::Node`] in a process, with real threads and stores.
//!
//! The consensus core does no I/O: it takes one input at a time and returns actions. Three threads execute them:
//!
//! ```text
//!             requests, envelopes, ticks
//!                        |
//!   Persisted  ------> node <------  Done
//!       |             |  |  |             |
//!      log  <- Persist   |   Run ->    applier
//!   (one sync for all    |              (shard state)
//!    queued writes) Send, Reply, Event
//! ```
//!
//! All queues are FIFO. Only the two store threads block on the disk, and the node thread when it reads old log
//! entries. No lock is held during I/O or callbacks.
//!
//! - `driver`: startup and shutdown
//! - `handle`: the request API
//! - `inbox`: the node's input queue
//! - `event_loop`: the node thread
//! - `log_writer`: the log thread, with group commit across all groups
//! - `tasks`: the applier thread
//! - `budget`, `background`: work that yields to clients
//! - `clock`, `failure`, `lease_states`, `transport`

#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

mod background;
mod budget;
mod clock;
mod deferred;
mod driver;
mod event_loop;
mod failure;
mod handle;
mod inbox;
mod lease_states;
mod log_writer;
mod tasks;
mod transport;

pub use budget::Pacer;
pub use driver::{Driver, Options};
pub use event_loop::EventLoopCounters;
pub use failure::{Failure, OpenError, Stopped};
pub use handle::{Handle, MetaView};
pub use log_writer::LogCounters;
pub use transport::Transport;
