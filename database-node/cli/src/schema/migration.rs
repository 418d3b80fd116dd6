//! `pliant-node schema confirm`, `rollback` and `convert`.

use std::io::{IsTerminal, stdin};
use std::time::Duration;

use pliantdb_core::CollectionName;
use pliantdb_query::Schema;
use pliantdb_query::admin::{Command, Report, State, Status};

use super::{DatabaseArgs, render, wait};
use crate::builtin::{schema_command, schema_if_any};
use crate::confirmation;
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::target::TargetDatabase;

#[derive(Debug, clap::Args)]
pub struct EndArgs {
    /// Skip the confirmation prompt; required without a terminal
    #[arg(long)]
    yes: bool,

    /// Wait until the stored documents are converted, or the conversion is paused
    #[arg(long)]
    wait: bool,
}

pub(super) fn confirm(args: &EndArgs, at: &DatabaseArgs, out: Output) -> Result<(), Failure> {
    let consequence = "stops serving the old version and deletes dropped fields";
    ensure_consent(args, at, "confirm", consequence)?;
    at.with_database(|database| {
        wait::until(database, out, |status| status.state != State::Building)?;
        end(database, &Command::Confirm, args, out)
    })
}

pub(super) fn roll_back(args: &EndArgs, at: &DatabaseArgs, out: Output) -> Result<(), Failure> {
    let consequence = "stops serving the new version and deletes the values that only it has";
    ensure_consent(args, at, "rollback", consequence)?;
    at.with_database(|database| end(database, &Command::Rollback, args, out))
}

fn ensure_consent(
    args: &EndArgs,
    at: &DatabaseArgs,
    command: &str,
    consequence: &str,
) -> Result<(), Failure> {
    if args.yes {
        Ok(())
    } else if !stdin().is_terminal() {
        Err(Failure::usage(format!(
            "schema {command} {consequence}; add --yes to proceed"
        )))
    } else if confirmation::prompt(
        &format!("This {consequence} in the database {}.", at.database),
        &at.database,
    )? {
        Ok(())
    } else {
        Err(Failure::new(
            Kind::Failed,
            "the name does not match; nothing was changed",
        ))
    }
}

fn end(database: &TargetDatabase, command: &Command, args: &EndArgs, out: Output) -> Result<(), Failure> {
    render::print_report(&schema_command(database, command)?, false, out)?;
    if !args.wait {
        return Ok(());
    }
    let status = wait::until(database, out, |status| is_idle(status, wait::now()))?;
    out.untrusted_result(&render::status(&status, wait::now()), &status)?;
    wait::ensure_not_failed(&status)
}

/// Whether the state can only change by another command.
fn is_idle(status: &Status, now: u64) -> bool {
    match status.state {
        State::Building => false,
        State::Converting => status.convert_until.is_some_and(|until| until <= now),
        State::Undeclared | State::Failed | State::Migrating | State::Ready => true,
    }
}

pub(super) fn convert(
    database: &TargetDatabase,
    duration: Option<Duration>,
    pauses: bool,
    out: Output,
) -> Result<(), Failure> {
    let deadline =
        |duration: Duration| wait::now().saturating_add(duration.as_millis().try_into().unwrap_or(u64::MAX));
    let until = if pauses { Some(0) } else { duration.map(deadline) };
    schema_command::<Report>(database, &Command::Convert { until })?;
    let status = wait::status(database)?;
    out.untrusted_result(&render::status(&status, wait::now()), &status)
}

/// An export lists documents, which shows only the old version of an open migration. `version` is the one that the user asks for.
pub(crate) fn check_exportable(
    database: &TargetDatabase,
    collection: &CollectionName,
    version: Option<u32>,
) -> Result<(), Failure> {
    let schema = schema_if_any(database)?.unwrap_or_else(Schema::undeclared);
    let (old, new) = (schema.current().version(), schema.newest().version());
    let message = match version {
        Some(version) if version != old => format!(
            "an export has only the database's default version, which is not {version}; omit --schema-version"
        ),
        None if old != new && schema.is_migrating(collection) => format!(
            "{collection} is being migrated, and the export would lack the values that only version {new} has; end the migration, use dump, or accept that with --schema-version {old}"
        ),
        _ => return Ok(()),
    };
    Err(Failure::usage(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_when_the_conversion_is_paused() {
        let converting = |convert_until| Status {
            state: State::Converting,
            convert_until,
            ..Status::default()
        };
        assert_eq!(
            [None, Some(11), Some(0)].map(|until| is_idle(&converting(until), 10)),
            [false, false, true]
        );
    }
}
