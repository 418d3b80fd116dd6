//! The benchmarks and the soak test, with one module and one subcommand each. `e2e/bench NAME` and `e2e/soak-server`
//! build this binary and pass the arguments. Contenders and nodes run as separate processes of the same binary.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a command")]

mod contender;
mod engine;
mod http_clients;
mod nodes;
mod operator_scale;
mod postgres;
mod server;
mod server_memory;
mod soak;

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::ExitCode;

use load::Failure;
use tempfile::TempDir;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: pliantdb_allocator::Jemalloc = pliantdb_allocator::Jemalloc;

const USAGE: &str = "usage: benchmarks engine|nodes|operator-scale|server|server-memory|soak ARGUMENT...";

fn main() -> Result<ExitCode, Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments.as_slice() {
        ["engine", rest @ ..] => engine::run(rest)?,
        ["nodes", rest @ ..] => nodes::run(rest)?,
        ["operator-scale", rest @ ..] => operator_scale::run(rest)?,
        ["server", rest @ ..] => server::run(rest)?,
        ["server-memory", node] => server_memory::run(node.as_ref())?,
        ["soak", rest @ ..] => return Ok(soak::run(rest)),
        _ => return Err(USAGE.into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates a temporary directory under `$variable` or /var/tmp. It is world-readable because PostgreSQL runs as another
/// user.
fn data_directory(variable: &str, prefix: &str) -> Result<TempDir, Failure> {
    let parent = std::env::var(variable).unwrap_or_else(|_| "/var/tmp".to_owned());
    let directory = tempfile::Builder::new().prefix(prefix).tempdir_in(parent)?;
    set_permissions(directory.path(), Permissions::from_mode(0o755))?;
    Ok(directory)
}
