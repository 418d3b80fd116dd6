//! `kubectl pliant`: looking after PliantDB clusters on Kubernetes from the command line.
//!
//! - `cli`: the arguments, and who does what they say
//! - `status`, `windows`: how a cluster is, and when what may be done
//! - `promote`, `switch`: who acknowledges writes; `waiting`: until it is so
//! - `decide`, `cancel`: work that waits for a maintenance window
//! - `rebalance`, `placement`: where the data is, and how it moves
//! - `restart`, `shell`, `logs`, `report`: the nodes
//! - `access`: the API server; `objects`: what the operator makes there
//! - `output`, `failure`, `moment`: what people and programs are told

mod access;
mod cancel;
mod cli;
mod decide;
mod failure;
mod logs;
mod moment;
mod objects;
mod output;
mod placement;
mod promote;
mod rebalance;
mod report;
mod restart;
#[cfg(test)]
mod samples;
mod shell;
mod status;
mod switch;
mod waiting;
mod windows;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
