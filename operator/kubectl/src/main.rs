//! `kubectl pliant`: manages PliantDB clusters on Kubernetes from the command line.
//!
//! - `cli`: argument parsing and dispatch
//! - `status`, `windows`: cluster status and maintenance windows
//! - `promote`, `switch`: leader and mode changes; `wait`: waiting for them to finish
//! - `decision`, `cancel`: approving, deferring and cancelling pending operations
//! - `rebalance`, `placement`, `shards`: replica placement and movement
//! - `backup`: taking a backup
//! - `restart`, `shell`, `logs`, `report`: node operations and diagnostics
//! - `dashboard`: a loopback proxy for a node's dashboard
//! - `access`: the Kubernetes client; `objects`: the objects that the operator creates
//! - `output`, `failure`, `times`: output, errors, and parsing and formatting of times

mod access;
mod backup;
mod cancel;
mod cli;
mod dashboard;
mod decision;
mod failure;
mod logs;
mod objects;
mod output;
mod placement;
mod promote;
mod rebalance;
mod report;
mod restart;
#[cfg(test)]
mod samples;
mod shards;
mod shell;
mod status;
mod switch;
mod times;
mod wait;
mod windows;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
