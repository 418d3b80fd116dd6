//! Starts servers for tests and benchmarks, as a [`NodeProcess`] or as an [`InProcessServer`], and clusters of them.
//! [`shop`] is a workload whose history is checked.

#![allow(clippy::panic, clippy::unwrap_used, reason = "tests fail by panicking")]

mod balancer;
pub mod cluster;
pub mod http;
mod in_process;
mod outcome;
mod polling;
mod process;
pub mod shop;

pub use balancer::Balancer;
pub use in_process::{InProcessServer, local_inputs};
pub use outcome::Outcome;
pub use polling::poll;
pub use process::{NodeProcess, TIMEOUT, serve_command};

type Failure = Box<dyn std::error::Error + Send + Sync>;
