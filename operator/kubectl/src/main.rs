//! `kubectl pliant`: manages PliantDB clusters on Kubernetes from the command line.
//!
//! - `cli`: argument parsing and dispatch
//! - `commands`: the subcommands; `wait`: waiting for their changes to finish
//! - `access`: the Kubernetes client; `objects`: the objects that the operator creates
//! - `output`, `failure`, `times`: output, errors, and parsing and formatting of times

mod access;
mod backups;
mod cli;
mod commands;
mod failure;
mod node_command;
mod objects;
mod output;
#[cfg(test)]
mod samples;
mod times;
mod wait;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
