//! Benchmarks of sharded databases in quorum mode.

pub mod capacity;
pub mod database;
pub mod scale_out;
pub mod setup;
