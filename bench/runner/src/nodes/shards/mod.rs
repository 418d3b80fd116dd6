//! Benchmarks of sharded databases in quorum mode.

pub mod application;
pub mod database;
pub mod scale_out;
pub mod stalls;

const BENCH: &str = "shards";
