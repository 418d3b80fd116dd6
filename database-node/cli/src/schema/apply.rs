//! `pliant-node schema apply` and `diff`.

use std::io::{self, stdin};
use std::path::Path;
use std::sync::Arc;

use pliantdb_core::{CollectionName, Error, Page, Request, Response, StorageConnection};
use pliantdb_query::Schema;
use pliantdb_query::admin::{self, Command, Host, Report, State};

use super::{DatabaseArgs, render, wait};
use crate::builtin::{refusal, schema_command};
use crate::failure::Failure;
use crate::output::Output;
use crate::target::TargetDatabase;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Apply {
        waits: bool,
    },
    DryRun,
    /// A dry run that also shows sample documents.
    Diff,
}

pub(super) fn run(file: &Path, mode: Mode, at: &DatabaseArgs, out: Output) -> Result<(), Failure> {
    let (source, name) = (read(file)?, at.database.as_str());
    let dry_run = !matches!(mode, Mode::Apply { .. });
    at.with_target(|target| {
        let database = match target.database::<()>(name) {
            Err(Error::UnknownDatabase(_)) => {
                // An invalid file must not leave an empty database behind.
                let report = check_locally(&source)?;
                if dry_run {
                    out.note(&format!(
                        "there is no database {name}; apply would create it and add the whole schema"
                    ));
                    return render::print_report(&report, false, out);
                }
                let database = target.create_database::<()>(name)?;
                out.note(&format!("created the database {name}"));
                database
            }
            database => database?,
        };
        let report: Report = schema_command(&database, &Command::Apply { source, dry_run })?;
        render::print_report(&report, mode == Mode::Diff, out)?;
        match mode {
            Mode::Apply { waits: true } => wait_for_builds(&database, &report, out),
            _ => Ok(()),
        }
    })
}

fn read(file: &Path) -> Result<String, Failure> {
    let (source, name) = if file.as_os_str() == "-" {
        (io::read_to_string(stdin()), "standard input".to_owned())
    } else {
        (std::fs::read_to_string(file), file.display().to_string())
    };
    source.map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))
}

fn wait_for_builds(database: &TargetDatabase, report: &Report, out: Output) -> Result<(), Failure> {
    let status = wait::until(database, out, |status| status.state != State::Building)?;
    let mut news = status.clone();
    news.invalid.retain(|check| {
        let mut shown = report.invalid.iter();
        !shown.any(|shown| shown.complete && shown.collection == check.collection)
    });
    out.untrusted_result(&render::status(&news, wait::now()), &status)?;
    wait::ensure_not_failed(&status)
}

/// A dry run on an empty database, without a server.
fn check_locally(source: &str) -> Result<Report, Failure> {
    let command = Command::Apply {
        source: source.to_owned(),
        dry_run: true,
    };
    admin::change(&EmptyDatabase, &command).map_err(|failure| match failure {
        admin::Failure::Refused(errors) => refusal(&errors),
        admin::Failure::Database(error) => error.into(),
    })
}

struct EmptyDatabase;

impl Host for EmptyDatabase {
    fn schema(&self) -> Result<Option<Arc<Schema>>, Error> {
        Ok(None)
    }

    fn execute(&self, request: Request) -> Result<Response, Error> {
        match request {
            Request::List { .. } => Ok(Response::Page(Page::default())),
            Request::Get { .. } => Ok(Response::Documents(Vec::new())),
            _ => Err(Error::unexpected_response()),
        }
    }

    fn has_rust_views(&self, _: &CollectionName) -> Result<bool, Error> {
        Ok(false)
    }

    fn install(&self, _: u64, _: &Schema) -> Result<(), Error> {
        Err(Error::invalid("a dry run cannot install a schema"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Kind;

    #[test]
    fn local_check_reports_additions_and_errors() {
        let report = check_locally("{version: 1, collections: {a: {fields: {n: {type: integer}}}}}").unwrap();
        assert!(!report.applied);
        assert!(report.changes.contains(&"add collections.a.fields.n".to_owned()));

        let failure =
            check_locally("{version: 1, collections: {a: {fields: {n: {type: int}}}}}").unwrap_err();
        assert_eq!(failure.kind, Kind::Usage);
        assert!(
            failure.message.contains("collections.a.fields.n.type"),
            "{failure:?}"
        );
    }
}
