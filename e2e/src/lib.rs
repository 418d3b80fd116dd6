//! What the end-to-end tests share: running the commands that users run, and waiting.
//!
//! The tests drive `kubectl`, `helm` and `curl` rather than libraries, because that is where users meet the
//! database. A test that cannot go on panics: it is a test.
#![allow(clippy::expect_used, clippy::panic, clippy::print_stderr)]

mod admin_api;
mod bed;
mod command;
mod database;
mod listener;
mod load;
mod namespace;
mod process;
mod rebalancing;
mod strict_writer;
mod switch_log;

pub use admin_api::{AdminApi, SwitchHold};
pub use bed::{Alone, Bed, CALM, MachineCut, OperatorRestored, OutOfService};
pub use command::{Output, run, run_with_input, wait_for};
pub use database::Database;
pub use listener::Listener;
pub use load::{Came, Load};
pub use namespace::Namespace;
pub use rebalancing::SampleData;
pub use strict_writer::StrictWriter;
pub use switch_log::SwitchLog;
