//! Starts servers for tests and benchmarks, as a [`NodeProcess`] or as an [`InProcessServer`].

#![allow(clippy::panic, clippy::unwrap_used, reason = "tests fail by panicking")]

mod in_process;
mod process;

pub use in_process::{InProcessServer, local_inputs};
pub use process::{NodeProcess, TIMEOUT, serve_command};
