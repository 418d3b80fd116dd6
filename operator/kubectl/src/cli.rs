//! Argument parsing and dispatch.

use std::env;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};

use crate::access::AccessArgs;
use crate::commands::{
    backup, cancel, capacity, dashboard, decision, logs, placement, promote, rebalance, report, restart,
    shards, shell, status, store, switch, windows,
};
use crate::failure::{EXIT_CODES, Failure};
use crate::output::{Format, Output};

pub(crate) const GLOBAL_OPTIONS: &str = "Global options";

/// Manage PliantDB clusters on Kubernetes.
#[derive(Debug, Parser)]
#[command(name = "kubectl-pliant", bin_name = "kubectl pliant", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(flatten)]
    access: AccessArgs,

    /// The format of results and errors: table, or json (one object per line)
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORMAT",
        default_value = "table",
        hide_possible_values = true,
        help_heading = GLOBAL_OPTIONS
    )]
    output: Format,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the mode, leader, nodes, unhealthy conditions and pending operations
    Status(status::StatusArgs),
    /// Promote a node to leader
    #[command(after_help = promote::ABOUT_FORCE)]
    Promote(promote::PromoteArgs),
    /// Switch between one-leader and quorum mode
    #[command(after_help = switch::ABOUT_MODES)]
    Switch(switch::SwitchArgs),
    /// Restart the nodes, one at a time
    #[command(after_help = restart::ABOUT)]
    Restart(restart::RestartArgs),
    /// List upcoming maintenance windows and the operations scheduled in them
    Windows(windows::WindowsArgs),
    /// Show or follow the rebalancing plan
    #[command(subcommand)]
    Rebalance(rebalance::Command),
    /// Explain where the replicas of a database go
    #[command(subcommand)]
    Placement(placement::Command),
    /// Show which nodes hold each shard, with its size and load, or split a shard
    Shards(shards::ShardsArgs),
    /// Show the disk use and the load, their forecast, and the next or recommended change of the size
    Capacity(capacity::CapacityArgs),
    /// Approve a pending operation, to start at once or in the next window
    Approve(decision::ApproveArgs),
    /// Postpone a pending operation
    Defer(decision::DeferArgs),
    /// Cancel a pending operation, a running rebalance or a mode switch
    Cancel(decision::OperationArgs),
    /// Back up a cluster now, or show the times that it can be restored to
    Backup(backup::BackupArgs),
    /// List the backups and the archive in the destination of a schedule, or delete backups from it
    Backups(store::StoreArgs),
    /// Open the dashboard in a browser
    #[command(after_help = dashboard::ABOUT)]
    Dashboard(dashboard::DashboardArgs),
    /// Open the interactive database shell on a ready node
    Shell(shell::ShellArgs),
    /// List, retry and cancel the calls of queued endpoints
    #[command(subcommand)]
    Tasks(shell::TasksCommand),
    /// Print the nodes' logs
    Logs(logs::LogsArgs),
    /// Collect diagnostics into a directory
    #[command(after_help = report::CONTENTS)]
    Report(report::ReportArgs),
}

pub(crate) fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return handle_parse_error(&error),
    };
    let out = Output::new(cli.output);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = match runtime {
        Ok(runtime) => runtime.block_on(run(cli.command, cli.access, cli.output)),
        Err(error) => Err(Failure::failed(format!("cannot start: {error}"))),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            out.failure(&failure);
            failure.exit_code()
        }
    }
}

async fn run(command: Command, access: AccessArgs, format: Format) -> Result<(), Failure> {
    let (access, out) = (access.open().await?, Output::new(format));
    match command {
        Command::Status(args) => status::run(&args, &access, out).await,
        Command::Promote(args) => promote::run(&args, &access, out).await,
        Command::Switch(args) => switch::run(&args, &access, out).await,
        Command::Restart(args) => restart::run(&args, &access, out).await,
        Command::Windows(args) => windows::run(&args, &access, out).await,
        Command::Rebalance(command) => rebalance::run(&command, &access, out).await,
        Command::Placement(command) => placement::run(&command, &access, out).await,
        Command::Shards(args) => shards::run(&args, &access, out).await,
        Command::Capacity(args) => capacity::run(&args, &access, out).await,
        Command::Approve(args) => decision::approve(&args, &access, out).await,
        Command::Defer(args) => decision::defer(&args, &access, out).await,
        Command::Cancel(args) => cancel::run(&args, &access, out).await,
        Command::Backup(args) => backup::run(&args, &access, out).await,
        Command::Backups(args) => store::run(&args, &access, format).await,
        Command::Dashboard(args) => dashboard::run(args, access, out).await,
        Command::Shell(args) => shell::run(&args, &access).await,
        Command::Tasks(command) => shell::tasks(command, &access, format).await,
        Command::Logs(args) => logs::run(&args, &access, out).await,
        Command::Report(args) => report::run(&args, &access, out).await,
    }
}

/// Prints clap's output. `--help` and `--version` exit successfully.
fn handle_parse_error(error: &clap::Error) -> ExitCode {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        // A write error cannot be reported anywhere.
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

/// Whether the raw arguments request JSON output. Used when parsing them has failed.
fn wants_json() -> bool {
    let arguments: Vec<_> = env::args().collect();
    let mut pairs = arguments.windows(2);
    pairs.any(|pair| matches!(pair, [flag, value] if ["-o", "--output"].contains(&flag.as_str()) && value == "json"))
        || arguments.iter().any(|argument| ["-ojson", "-o=json", "--output=json"].contains(&argument.as_str()))
}
