//! `pliant-node schema get`, `explain` and `export`, which work on a local copy of the schema.

use std::fs;
use std::path::Path;

use anyhow::Context;
use pliantdb_core::ApiName;
use pliantdb_query::admin::{Command, Stored};
use pliantdb_query::{Model, Schema, export};
use serde_json::json;

use super::DatabaseArgs;
use crate::builtin::{self, schema_command};
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::target::TargetDatabase;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Language {
    /// Types and a fetch client in TypeScript
    Typescript,
    /// The same in JavaScript, with JSDoc comments
    Jsdoc,
    /// A JSON Schema document
    JsonSchema,
}

fn fetch(database: &TargetDatabase) -> Result<Schema, Failure> {
    match schema_command::<Option<Stored>>(database, &Command::Get)? {
        Some(stored) => Ok(stored.compile()?),
        None => Err(Failure::new(
            Kind::Failed,
            "the database has no declared schema; draft one with schema infer, then run schema apply",
        )),
    }
}

fn model(schema: &Schema, version: Option<u32>) -> Result<&Model, Failure> {
    let Some(version) = version else {
        return Ok(schema.newest());
    };
    let found = schema.models().find(|model| model.version() == version);
    found.ok_or_else(|| {
        let versions: Vec<_> = schema.models().map(|model| model.version().to_string()).collect();
        Failure::usage(format!(
            "the database has no version {version}; pass --schema-version {}",
            versions.join(" or ")
        ))
    })
}

pub(super) fn get(database: &TargetDatabase, version: Option<u32>, out: Output) -> Result<(), Failure> {
    let schema = fetch(database)?;
    let definition = model(&schema, version)?.definition();
    out.untrusted_result(definition.to_yaml().trim_end(), definition)
}

pub(super) fn explain(
    database: &TargetDatabase,
    name: &ApiName,
    version: Option<u32>,
    out: Output,
) -> Result<(), Failure> {
    let schema = fetch(database)?;
    let explanation = builtin::endpoint(&schema, version, name)?.explain(builtin::shard_count(database));
    out.untrusted_result(&explanation.to_string(), &explanation)
}

pub(super) fn export(
    at: &DatabaseArgs,
    language: Language,
    version: Option<u32>,
    to: &Path,
    out: Output,
) -> Result<(), Failure> {
    at.with_database(|database| {
        let schema = fetch(database)?;
        let model = model(&schema, version)?;
        let source = match language {
            Language::Typescript => export::typescript(&at.database, model),
            Language::Jsdoc => export::javascript(&at.database, model),
            Language::JsonSchema => format!("{:#}\n", export::json_schema(model)),
        };
        let version = model.version();
        if to.as_os_str() == "-" {
            return out.untrusted_result(source.trim_end(), &json!({"version": version, "source": source}));
        }
        let file = to.display().to_string();
        fs::write(to, source).with_context(|| format!("cannot write {file}"))?;
        out.result(
            &format!("exported version {version} to {file}"),
            &json!({"version": version, "file": file}),
        )
    })
}
