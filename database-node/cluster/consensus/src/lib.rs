//! The consensus core of a PliantDB cluster: Raft groups, membership, switching between one-leader and quorum mode, and
//! failover.
//!
//! The core is synchronous and performs no I/O except reading its log. A driver feeds inputs to a [`Node`] and executes
//! its outputs. The server's driver uses real threads, disks and sockets. The simulator's driver uses a virtual clock,
//! disks and network, and injects faults.
//!
//! Each module imports only those below it:
//!
//! - [`coordinator`]: transactions and reads across shards
//! - [`routing`]: where a request goes, and when it is retried
//! - [`node`]: a node, which combines all of the above
//! - [`applier`]: the state machines of a node's shards
//! - [`group`]: one Raft replica and its membership changes
//! - [`log`]: the Raft logs of all groups, in one store
//! - [`wire`]: messages between nodes, and the contents of log entries
//! - [`meta`]: the meta group's state machine
//! - [`membership`]: the voters and learners of a group
//! - [`timing`]: clocks, timeouts and lease durations
//! - [`ids`]: identifiers of nodes, replicas, incarnations and epochs
//! - `applier_bugs`: the seeded bugs of the applier
//! - [`seeded_bugs`]: deliberate bugs that the simulator must detect

#![cfg_attr(not(test), warn(clippy::indexing_slicing, clippy::string_slice))]

pub mod applier;
#[cfg(feature = "mistakes")]
mod applier_bugs;
pub mod coordinator;
pub mod group;
pub mod ids;
pub mod log;
pub mod membership;
pub mod meta;
pub mod node;
pub mod routing;
pub mod seeded_bugs;
pub mod timing;
pub mod wire;

pub use applier::Applier;
pub use ids::{EntryId, Epoch, Incarnation, NodeId, ReplicaId};
pub use meta::{META, Meta, Mode};
pub use node::{Input, Node, Output, Settings};
pub use pliantdb_planner::capacity;
pub use timing::{Instant, Now, Timing};
