//! The `pliant-node` commands that are clients of a node or work on a data directory.
//!
//! `pliantdb_server::main` combines them with `serve`. This crate has no stable API.
//!
//! Each command has its own module. They share `target` (a server or a data directory), `builtin` (its built-in APIs),
//! `password` and `confirmation` (prompts), `output` (text or JSON) and `failure` (errors and exit codes).

mod accounts;
mod backup;
mod builtin;
pub mod cluster;
mod confirmation;
mod directory;
mod export;
mod failure;
mod function;
mod import;
pub mod manual;
mod output;
mod output_file;
mod parse_error;
mod password;
mod repack;
mod schema;
mod shell;
mod target;
mod tasks;

pub use failure::{EXIT_CODES, Failure, Kind};
pub use output::{Format, Output};
pub use parse_error::report_parse_error;

/// The commands that work on data and accounts.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Run database commands interactively, from the command line or from standard input
    #[command(after_help = shell::COMMANDS_HELP)]
    Shell(shell::ShellArgs),
    /// Manage a database's declared schema, endpoints and migrations
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// List, retry and cancel the calls of queued endpoints
    #[command(subcommand)]
    Tasks(tasks::TasksCommand),
    /// Manage the WebAssembly functions that back endpoints
    #[command(subcommand)]
    Function(function::FunctionCommand),
    /// Import a CSV, TSV or JSON file into a collection
    Import(import::ImportArgs),
    /// Export a collection as JSON lines or CSV
    Export(export::ExportArgs),
    /// Back up a running node, or a stopped node's data directory, to a directory or an object store
    #[command(after_help = backup::LOCATIONS_HELP)]
    Backup(backup::BackupArgs),
    /// Continuously archive a cluster's writes, so that its databases can be restored to any time
    #[command(after_help = backup::LOCATIONS_HELP)]
    Archive(backup::ArchiveArgs),
    /// List the backups in a location, and the times that its archives can restore
    Backups(backup::ListArgs),
    /// Restore a backup or a point in time into a new data directory or a running cluster
    #[command(after_help = backup::LOCATIONS_HELP)]
    Restore(backup::RestoreArgs),
    /// Delete backups, the files that no remaining backup needs, and the archive before the oldest remaining backup
    Prune(backup::PruneArgs),
    /// Dump a stopped node's data directory as JSON lines
    Dump(directory::DumpArgs),
    /// Validate a dump, then load it into a data directory, which is created if missing
    Load(directory::LoadArgs),
    /// Check the integrity of a stopped standalone node's data directory and report every fault
    #[command(after_help = "Exits with code 1 if it finds a fault.")]
    CheckData(directory::DataArgs),
    /// Rewrite a standalone node's databases as one segment each, which speeds up index lookups and listings
    #[command(after_help = repack::HELP)]
    Repack(repack::RepackArgs),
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
}

impl Command {
    /// Runs the command.
    pub fn run(self, out: Output) -> Result<(), Failure> {
        match self {
            Self::Shell(args) => shell::run(args, out),
            Self::Schema(command) => schema::run(&command, out),
            Self::Tasks(command) => tasks::run(&command, out),
            Self::Function(command) => function::run(&command, out),
            Self::Import(args) => import::run(&args, out),
            Self::Export(args) => export::run(&args, out),
            Self::Backup(args) => backup::backup(&args, out),
            Self::Archive(args) => backup::archive(&args, out),
            Self::Backups(args) => backup::list(&args, out),
            Self::Restore(args) => backup::restore(&args, out),
            Self::Prune(args) => backup::prune(&args, out),
            Self::Dump(args) => Ok(directory::dump(&args)?),
            Self::Load(args) => directory::load(&args, out),
            Self::CheckData(args) => directory::check_data(&args, out),
            Self::Repack(args) => repack::run(args, out),
            Self::RotateMasterKey(args) => directory::rotate_master_key(&args, out),
            Self::User(command) => accounts::user(&command, out),
            Self::Role(command) => accounts::role(&command, out),
            Self::ApiKey(command) => accounts::api_key(&command, out),
        }
    }
}
