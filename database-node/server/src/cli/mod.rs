//! The entry point of `pliant-node`. It joins the commands that need the server with those of `pliantdb-cli`.

mod certificate;
mod serve;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use pliantdb_cli::{EXIT_CODES, Failure, Format, Output, cluster, manual, report_parse_error};
use serde_json::json;

use crate::config::{LogFormat, LogLevel};
use crate::telemetry::logging;
use crate::{Builder, VERSION};

/// The PliantDB node: a document database that runs standalone or in a cluster.
#[derive(Debug, Parser)]
#[command(name = "pliant-node", version = VERSION, after_help = EXIT_CODES)]
struct Cli {
    /// Output format of results and errors [default: text]
    #[arg(long, global = true, env = "PLIANT_OUTPUT", value_name = "FORMAT")]
    output: Option<Format>,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serve the databases of a data directory
    #[command(
        after_help = "Precedence, highest first: flag, PLIANT_* environment variable, configuration file, default. \
             The file is a YAML mapping with camelCase keys: --max-body-size becomes maxBodySize."
    )]
    Serve(serve::ServeArgs),
    /// Validate the configuration file, flags and environment variables, then exit
    Check(serve::ServeArgs),
    #[command(flatten)]
    Data(pliantdb_cli::Command),
    /// Show or renew a node's self-signed certificate
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    /// Manage a cluster through any of its nodes
    Cluster(cluster::ClusterArgs),
    /// Print a shell completion script
    Completions(manual::CompletionsArgs),
    /// Generate man pages
    Man(manual::ManArgs),
    /// Print the version
    Version,
}

/// Runs the `pliant-node` command line with this process's arguments.
///
/// A custom binary that calls this can replace `pliant-node` anywhere, including as a database image on Kubernetes.
/// `configure` adds schemas, views and custom APIs to the `serve` command.
///
/// Call it from a synchronous `main`. The binary chooses the allocator: `pliant-node` uses jemalloc, because glibc's
/// allocator retains much more memory under load.
#[must_use]
pub fn main(configure: impl FnOnce(Builder) -> Builder) -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return report_parse_error(&error),
    };
    let out = Output::new(cli.output.unwrap_or_default());
    match run(cli.command, out, configure) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            out.failure(&failure);
            failure.exit_code()
        }
    }
}

fn run(command: Command, out: Output, configure: impl FnOnce(Builder) -> Builder) -> Result<(), Failure> {
    if !matches!(command, Command::Serve(_)) {
        logging::start(LogFormat::Text, LogLevel::Warn);
    }
    match command {
        Command::Serve(args) => serve::serve(args, configure),
        Command::Check(args) => serve::check(args, configure, out),
        Command::Data(command) => command.run(out),
        Command::Certificate(command) => certificate::run(&command, out),
        Command::Cluster(args) => cluster::run(&args, out),
        Command::Completions(args) => Ok(manual::completions(&args, Cli::command())?),
        Command::Man(args) => Ok(manual::man(&args, Cli::command())?),
        Command::Version => out.result(&format!("pliant-node {VERSION}"), &json!({"version": VERSION})),
    }
}
