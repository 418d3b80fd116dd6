//! Examples and seeded property tests of the planner.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod balancing;
mod capacity;
mod checker;
mod fixtures;
mod properties;
mod read_replicas;
mod required;
mod scale_out;
