//! Simulator tests: random seeds, deterministic replay, seeded bugs and mode switches.

#![allow(clippy::panic, clippy::print_stdout, clippy::unwrap_used, reason = "tests")]

mod damage;
mod replay;
mod scale;
mod seeded_bugs;
mod seeds;
mod sharding;
mod switching;
