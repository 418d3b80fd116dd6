//! Starts servers for tests and benchmarks, as a [`NodeProcess`] or as an [`InProcessServer`].

#![allow(clippy::panic, clippy::unwrap_used, reason = "tests fail by panicking")]

pub mod cluster;
pub mod http;
mod in_process;
mod polling;
mod process;

pub use in_process::{InProcessServer, local_inputs};
pub use polling::poll;
pub use process::{NodeProcess, TIMEOUT, serve_command};

type Failure = Box<dyn std::error::Error + Send + Sync>;
