//! The operator's entry point.

use std::process::ExitCode;

use clap::Parser;
use pliant_operator::{logging, run, settings::Settings};

// jemalloc returns the memory of large API responses to the OS; the default allocator keeps it as fragments.
#[global_allocator]
static ALLOCATOR: pliantdb_allocator::Jemalloc = pliantdb_allocator::Jemalloc;

// The operator mostly waits for I/O, and a single thread keeps its idle memory small.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let settings = Settings::parse();
    logging::start(settings.log_format, &settings.log_level);
    match run::run(settings).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "Operator failed");
            ExitCode::FAILURE
        }
    }
}
