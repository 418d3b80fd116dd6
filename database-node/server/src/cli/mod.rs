//! The `pliant-node` command line.
//!
//! Each command has its own module. They share `target` (a server or a data directory), `password` (prompts), `output`
//! (text or JSON) and `failure` (errors and exit codes).

mod accounts;
mod backup;
mod certificate;
mod cluster;
mod directory;
mod export;
mod failure;
mod import;
mod manual;
mod output;
mod password;
mod serve;
mod shell;
mod target;

use std::env;
use std::process::ExitCode;

use crate::config::{LogFormat, LogLevel};
use crate::{Builder, VERSION, logging};
use clap::error::ErrorKind;
use clap::{Parser, Subcommand};
use serde_json::json;

use failure::{EXIT_CODES, Failure};
use output::{Format, Output};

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
    /// Run database commands interactively, from the command line or from standard input
    #[command(after_help = shell::COMMANDS_HELP)]
    Shell(shell::ShellArgs),
    /// Import a CSV, TSV or JSON file into a collection
    Import(import::ImportArgs),
    /// Export a collection as JSON lines or CSV
    Export(export::ExportArgs),
    /// Back up a running node, or a stopped node's data directory, to a directory or an object store
    #[command(after_help = backup::LOCATIONS_HELP)]
    Backup(backup::BackupArgs),
    /// Restore a backup into a new data directory
    #[command(after_help = backup::LOCATIONS_HELP)]
    Restore(backup::RestoreArgs),
    /// Dump a stopped node's data directory as JSON lines
    Dump(directory::DumpArgs),
    /// Validate a dump, then load it into a data directory, which is created if missing
    Load(directory::LoadArgs),
    /// Check the integrity of a stopped node's data directory and report every fault
    #[command(after_help = "Exits with code 1 if it finds a fault.")]
    CheckData(directory::DataArgs),
    /// Re-encrypt a data directory's key with a new master key, without rewriting the data
    RotateMasterKey(directory::RotateArgs),
    /// Manage users
    #[command(subcommand)]
    User(accounts::UserCommand),
    /// Manage roles
    #[command(subcommand)]
    Role(accounts::RoleCommand),
    /// Manage API keys
    #[command(subcommand)]
    ApiKey(accounts::ApiKeyCommand),
    /// Show or renew a node's self-signed certificate
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    /// Manage a cluster through any of its nodes
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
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
        Command::Shell(args) => shell::run(args, out),
        Command::Import(args) => import::run(&args, out),
        Command::Export(args) => export::run(&args, out),
        Command::Backup(args) => backup::backup(&args, out),
        Command::Restore(args) => backup::restore(&args, out),
        Command::Dump(args) => Ok(directory::dump(&args)?),
        Command::Load(args) => directory::load(&args, out),
        Command::CheckData(args) => directory::check_data(&args, out),
        Command::RotateMasterKey(args) => directory::rotate_master_key(&args, out),
        Command::User(command) => accounts::user(&command, out),
        Command::Role(command) => accounts::role(&command, out),
        Command::ApiKey(command) => accounts::api_key(&command, out),
        Command::Certificate(command) => certificate::run(&command, out),
        Command::Cluster(command) => cluster::run(&command, out),
        Command::Completions(args) => Ok(manual::completions(&args)?),
        Command::Man(args) => Ok(manual::man(&args)?),
        Command::Version => out.result(&format!("pliant-node {VERSION}"), &json!({"version": VERSION})),
    }
}

/// Prints a clap error. `--help` and `--version` arrive as errors but exit successfully.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        // A closed standard output cannot be reported.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let message = error.render().to_string();
    let failure = Failure::usage(message.trim_start_matches("error: ").trim_end());
    if wants_json() {
        Output::new(Format::Json).failure(&failure);
    } else {
        let _ = error.print();
    }
    failure.exit_code()
}

/// Detects `--output json` even when the arguments failed to parse.
fn wants_json() -> bool {
    let arguments: Vec<_> = env::args().collect();
    let has_flag = arguments
        .windows(2)
        .any(|pair| matches!(pair, [flag, value] if flag == "--output" && value == "json"));
    has_flag
        || arguments.iter().any(|argument| argument == "--output=json")
        || env::var("PLIANT_OUTPUT").is_ok_and(|value| value == "json")
}
