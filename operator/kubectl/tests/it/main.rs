//! Tests of the `kubectl-pliant` binary, each against its own fake API server.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "tests")]

mod api;
mod decisions;
mod leadership;
mod nodes;
mod rebalance;
mod report;
mod restart;
mod run;
mod shards;
mod status;
