//! Shared helpers for the end-to-end tests: running commands, and waiting for conditions.
//!
//! The tests use `kubectl`, `helm` and `curl` instead of libraries, because users do. Helpers panic on failure.
#![allow(clippy::expect_used, clippy::panic, clippy::print_stderr)]

mod admin_api;
mod command;
mod database;
mod eviction;
mod ledger;
mod load;
mod namespace;
mod pod;
mod process;
mod rebalancing;
mod strict_writer;
mod subscription;
mod switch_log;
mod testbed;

pub use admin_api::{AdminApi, SwitchHold};
pub use command::{Output, run, run_with_input, wait_for};
pub use database::Database;
pub use eviction::EvictedPod;
pub use ledger::Ledger;
pub use load::{Load, LoadSummary};
pub use namespace::Namespace;
pub use pod::restricted_pod;
pub use process::signal;
pub use rebalancing::SampleData;
pub use strict_writer::StrictWriter;
pub use subscription::Subscription;
pub use switch_log::SwitchLog;
pub use testbed::{ExclusiveGuard, NodePartition, OperatorRestored, OutOfService, TESTBED_LOCK, Testbed};
