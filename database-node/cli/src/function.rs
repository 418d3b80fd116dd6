//! `pliant-node function`: deploys, lists and deletes WebAssembly functions.

use std::fs::File;
use std::io::{Read, stdin};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pliantdb_core::ApiName;
use pliantdb_core::units::parse_positive_duration;
use pliantdb_queue::{Command, Deployment, MAX_CODE_BYTES, Version};
use serde_json::json;

use crate::builtin::queue_command;
use crate::failure::{Failure, Kind};
use crate::output::{Output, Row, printable};
use crate::schema::DatabaseArgs;
use crate::target::TargetDatabase;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Subcommand)]
pub enum FunctionCommand {
    /// Deploy a version of a function, and wait until every worker has it
    Deploy {
        /// The name that endpoints give as their function
        name: ApiName,

        /// The WebAssembly component; - for standard input
        file: PathBuf,

        /// How long to wait; the deployment continues afterwards
        #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_positive_duration)]
        timeout: Duration,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// List the functions, with the start of each version's SHA-256
    List {
        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Delete a function; the endpoints that use it then fail
    Delete {
        /// The function
        name: ApiName,

        #[command(flatten)]
        at: DatabaseArgs,
    },
}

pub(crate) fn run(command: &FunctionCommand, out: Output) -> Result<(), Failure> {
    match command {
        FunctionCommand::Deploy {
            name,
            file,
            timeout,
            at,
        } => {
            let code = read(file)
                .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
            let version =
                Version::of(&code).map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
            at.with_database(|database| {
                let deployed = queue_command(
                    database,
                    &Command::Deploy {
                        name: name.clone(),
                        code: STANDARD.encode(&code),
                    },
                )?;
                let active = await_activation(database, deployed, &version, *timeout)?;
                out.untrusted_result(
                    &format!("version {} of {name} is active", version.short()),
                    &active,
                )
            })
        }
        FunctionCommand::List { at } => at.with_database(|database| {
            let functions: Vec<Deployment> = queue_command(database, &Command::Functions)?;
            out.rows(
                ["NAME", "ACTIVE", "PENDING", "REJECTED"],
                functions.iter().map(row).collect::<Result<Vec<_>, _>>()?,
            )
        }),
        FunctionCommand::Delete { name, at } => at.with_database(|database| {
            queue_command::<()>(database, &Command::DeleteFunction { name: name.clone() })?;
            out.result(&format!("deleted the function {name}"), &json!({"deleted": name}))
        }),
    }
}

/// Reads at most one byte beyond the limit.
fn read(file: &Path) -> std::io::Result<Vec<u8>> {
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(stdin())
    } else {
        Box::new(File::open(file)?)
    };
    let mut code = Vec::new();
    source.take(MAX_CODE_BYTES as u64 + 1).read_to_end(&mut code)?;
    Ok(code)
}

fn await_activation(
    database: &TargetDatabase,
    mut function: Deployment,
    version: &Version,
    timeout: Duration,
) -> Result<Deployment, Failure> {
    let (name, started) = (function.name.clone(), Instant::now());
    while function.pending.as_ref() == Some(version) && started.elapsed() < timeout {
        sleep(POLL_INTERVAL);
        let all: Vec<Deployment> = queue_command(database, &Command::Functions)?;
        function = all
            .into_iter()
            .find(|other| other.name == name)
            .unwrap_or_else(|| Deployment::empty(name.clone()));
    }
    let problem = match &function.rejected {
        _ if function.active.as_ref() == Some(version) => return Ok(function),
        Some((rejected, reason)) if rejected == version => format!("was rejected: {reason}"),
        _ if function.pending.as_ref() == Some(version) => "is stored, but not every worker has compiled it yet; check that a worker is running, and see pliant-node function list".to_owned(),
        _ => "was replaced or deleted meanwhile".to_owned(),
    };
    Err(Failure::new(
        Kind::Failed,
        format!("version {} of {name} {problem}", version.short()),
    ))
}

fn row(function: &Deployment) -> Result<Row, Failure> {
    let short = |version: &Option<Version>| version.as_ref().map_or("", Version::short).to_owned();
    let rejected = function.rejected.as_ref().map(|(version, reason)| {
        format!(
            "{}: {}",
            version.short(),
            printable(&reason.replace(['\n', '\t'], " "))
        )
    });
    Row::new(
        [
            function.name.to_string(),
            short(&function.active),
            short(&function.pending),
            rejected.unwrap_or_default(),
        ],
        function,
    )
}
