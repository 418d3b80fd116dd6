//! Benchmarks of sharded databases in quorum mode.

pub mod application;
pub mod database;
pub mod scale_out;

const BENCH: &str = "shards";
