//! Spreads a database from three nodes to six under load, with local processes or on Kubernetes.

mod dataset;
mod host;
mod import;
mod kubernetes;
mod progress;
pub mod spread;
pub mod windows;

use std::time::Duration;

use load::{Failure, env_number};

const BENCH: &str = "rebalance";
const MIB: u64 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn positive(variable: &str, default: u64) -> Result<u64, Failure> {
    match env_number(variable, default)? {
        0 => Err(format!("{variable} is 0; set it to 1 or more").into()),
        value => Ok(value),
    }
}

fn error_percent(value: f64, reference: f64) -> f64 {
    100.0 * (value / reference - 1.0).abs()
}
