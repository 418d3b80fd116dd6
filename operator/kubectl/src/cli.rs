//! The arguments, and who does what they say.

use std::env;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};

use crate::access::AccessArgs;
use crate::failure::{EXIT_CODES, Failure};
use crate::output::{Format, Output};
use crate::{
    cancel, decide, logs, placement, promote, rebalance, report, restart, shell, status, switch, windows,
};

/// What stands over the arguments that every command takes.
pub(crate) const EVERYWHERE: &str = "With every command";

/// Look after PliantDB clusters on Kubernetes.
#[derive(Debug, Parser)]
#[command(name = "kubectl-pliant", bin_name = "kubectl pliant", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(flatten)]
    access: AccessArgs,

    /// How results and errors are written: as a table, or as json, one object a line
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORMAT",
        default_value = "table",
        hide_possible_values = true,
        help_heading = EVERYWHERE
    )]
    output: Format,

    /// What to do.
    #[command(subcommand)]
    command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
enum Command {
    /// Show the mode, the leader, the nodes, what is wrong, and what waits
    Status(status::StatusArgs),
    /// Let another node lead
    #[command(after_help = promote::ABOUT_FORCE)]
    Promote(promote::PromoteArgs),
    /// Change between one leader and a quorum
    #[command(after_help = switch::ABOUT_MODES)]
    Switch(switch::SwitchArgs),
    /// Restart the nodes, one at a time
    #[command(after_help = restart::ABOUT)]
    Restart(restart::RestartArgs),
    /// Show the next maintenance windows, and what would begin in them
    Windows(windows::WindowsArgs),
    /// Show or follow the rebalancing plan
    #[command(subcommand)]
    Rebalance(rebalance::Command),
    /// Explain where the replicas of a database go
    #[command(subcommand)]
    Placement(placement::Command),
    /// Approve a pending operation, to start at once or in the next window
    Approve(decide::ApproveArgs),
    /// Let work wait longer
    Defer(decide::DeferArgs),
    /// Cancel a pending operation, a running rebalance or a mode switch
    Cancel(decide::OperationArgs),
    /// Work with the databases by hand: the shell of pliant-node, on a node that is ready
    Shell(shell::ShellArgs),
    /// Print what the nodes log
    Logs(logs::LogsArgs),
    /// Gather in a folder what helps to find out what is wrong
    #[command(after_help = report::CONTENTS)]
    Report(report::ReportArgs),
}

/// Does what the arguments say.
pub(crate) fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return misused(&error),
    };
    let out = Output::new(cli.output);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = match runtime {
        Ok(runtime) => runtime.block_on(run(cli.command, cli.access, out)),
        Err(error) => Err(Failure::failed(format!("cannot start: {error}"))),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            out.failure(&failure);
            failure.exit_code()
        }
    }
}

async fn run(command: Command, access: AccessArgs, out: Output) -> Result<(), Failure> {
    let access = access.open().await?;
    match command {
        Command::Status(args) => status::run(&args, &access, out).await,
        Command::Promote(args) => promote::run(&args, &access, out).await,
        Command::Switch(args) => switch::run(&args, &access, out).await,
        Command::Restart(args) => restart::run(&args, &access, out).await,
        Command::Windows(args) => windows::run(&args, &access, out).await,
        Command::Rebalance(command) => rebalance::run(&command, &access, out).await,
        Command::Placement(command) => placement::run(&command, &access, out).await,
        Command::Approve(args) => decide::approve(&args, &access, out).await,
        Command::Defer(args) => decide::defer(&args, &access, out).await,
        Command::Cancel(args) => cancel::run(&args, &access, out).await,
        Command::Shell(args) => shell::run(&args, &access).await,
        Command::Logs(args) => logs::run(&args, &access, out).await,
        Command::Report(args) => report::run(&args, &access, out).await,
    }
}

/// What clap says: help and the version are no failures.
fn misused(error: &clap::Error) -> ExitCode {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        // Nothing can be done if standard output is gone.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let message = error.render().to_string();
    let failure = Failure::usage(message.trim_start_matches("error: ").trim_end());
    match wants_json() {
        true => Output::new(Format::Json).failure(&failure),
        false => {
            let _ = error.print();
        }
    }
    failure.exit_code()
}

/// Whether errors are to be JSON although the arguments cannot be read.
fn wants_json() -> bool {
    let arguments: Vec<_> = env::args().collect();
    let mut pairs = arguments.windows(2);
    pairs.any(|pair| matches!(pair, [flag, value] if ["-o", "--output"].contains(&flag.as_str()) && value == "json"))
        || arguments.iter().any(|argument| ["-ojson", "-o=json", "--output=json"].contains(&argument.as_str()))
}
