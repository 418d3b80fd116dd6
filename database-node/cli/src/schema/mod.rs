//! `pliant-node schema`: changes and inspects a database's declared schema.

mod apply;
mod definition;
mod infer;
mod migration;
mod render;
mod wait;

use std::path::PathBuf;
use std::time::Duration;

use pliantdb_core::units::parse_positive_duration;
use pliantdb_core::{ApiName, CollectionName, DatabaseName};

use crate::failure::Failure;
use crate::output::Output;
use crate::target::{Target, TargetArgs, TargetDatabase};
use apply::Mode;
pub(crate) use migration::check_exportable;

#[derive(Debug, clap::Args)]
pub struct DatabaseArgs {
    /// The database
    #[arg(long, env = "PLIANT_DATABASE", value_name = "NAME", default_value = "default")]
    database: DatabaseName,

    #[command(flatten)]
    target: TargetArgs,
}

impl DatabaseArgs {
    fn with_target(&self, run: impl FnOnce(&Target) -> Result<(), Failure>) -> Result<(), Failure> {
        let target = self.target.open()?;
        let result = run(&target);
        result.and(target.close())
    }

    pub(crate) fn with_database(
        &self,
        run: impl FnOnce(&TargetDatabase) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.with_target(|target| run(&target.open_database(self.database.as_str())?))
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum SchemaCommand {
    /// Apply a schema file, and create the database if it is missing
    Apply {
        /// The schema in YAML or JSON; - for standard input
        file: PathBuf,

        /// Check the schema and the stored documents, but change nothing
        #[arg(long)]
        dry_run: bool,

        /// Do not wait until indexes are built and stored documents are checked
        #[arg(long)]
        no_wait: bool,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Show what applying a schema file would change, with sample documents for a migration
    Diff {
        /// The schema in YAML or JSON; - for standard input
        file: PathBuf,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Show index builds, the migration, and the documents that do not fit
    Status {
        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Print the schema as YAML
    Get {
        /// The version of the schema [default: the newest]
        #[arg(long, value_name = "N")]
        schema_version: Option<u32>,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Draft a schema from stored documents
    Infer {
        /// The collections [default: all]
        #[arg(value_name = "COLLECTION")]
        collections: Vec<CollectionName>,

        /// The number of documents to read from each collection
        #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
        sample: u32,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Show an endpoint's index, residual filter and shards
    Explain {
        /// The endpoint
        endpoint: ApiName,

        /// The version of the schema [default: the one that serves clients that name none]
        #[arg(long, value_name = "N")]
        schema_version: Option<u32>,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Generate client types for the collections and endpoints
    Export {
        /// The language
        #[arg(long, value_name = "FORMAT", default_value = "typescript")]
        format: definition::Language,

        /// The version of the schema [default: the newest]
        #[arg(long, value_name = "N")]
        schema_version: Option<u32>,

        /// The file to create or replace; - for standard output
        #[arg(long, value_name = "FILE", default_value = "-")]
        to: PathBuf,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// End the open migration in favour of the new version, which deletes dropped fields
    Confirm {
        #[command(flatten)]
        end: migration::EndArgs,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// End the open migration in favour of the old version, which deletes values that only the new one has
    Rollback {
        #[command(flatten)]
        end: migration::EndArgs,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Resume or pause the conversion of stored documents after a migration
    Convert {
        /// Pause again after this time, such as 30m [default: run to the end]
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_positive_duration)]
        duration: Option<Duration>,

        /// Pause the conversion now
        #[arg(long, conflicts_with = "duration")]
        pause: bool,

        #[command(flatten)]
        at: DatabaseArgs,
    },
}

pub(crate) fn run(command: &SchemaCommand, out: Output) -> Result<(), Failure> {
    use SchemaCommand::*;
    match command {
        Apply {
            file,
            dry_run: true,
            at,
            ..
        } => apply::run(file, Mode::DryRun, at, out),
        Apply {
            file, no_wait, at, ..
        } => apply::run(file, Mode::Apply { waits: !no_wait }, at, out),
        Diff { file, at } => apply::run(file, Mode::Diff, at, out),
        Status { at } => at.with_database(|database| {
            let status = wait::status(database)?;
            out.untrusted_result(&render::status(&status, wait::now()), &status)
        }),
        Get { schema_version, at } => {
            at.with_database(|database| definition::get(database, *schema_version, out))
        }
        Infer {
            collections,
            sample,
            at,
        } => at.with_database(|database| infer::run(database, collections, *sample as usize, out)),
        Explain {
            endpoint,
            schema_version,
            at,
        } => at.with_database(|database| definition::explain(database, endpoint, *schema_version, out)),
        Export {
            format,
            schema_version,
            to,
            at,
        } => definition::export(at, *format, *schema_version, to, out),
        Confirm { end, at } => migration::confirm(end, at, out),
        Rollback { end, at } => migration::roll_back(end, at, out),
        Convert { duration, pause, at } => {
            at.with_database(|database| migration::convert(database, *duration, *pause, out))
        }
    }
}
