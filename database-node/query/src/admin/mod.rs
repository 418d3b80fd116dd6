//! Changes and inspects a database's declared schema.
//!
//! ```text
//!            apply a higher version           confirm
//! Ready ───── with a migration ────► Migrating ───────► Converting ───► Ready (new version)
//!                                        └─ rollback ─► Converting ───► Ready (old version)
//! ```

mod accepted;
mod access;
mod diff;
mod evolution;
mod find;
mod hazards;
mod inspection;
mod listing;
mod report;
mod status;

use std::sync::Arc;

use pliantdb_core::{APPLY_VERSION, Body, CollectionName, Error, Rejection, Request, Response};
use serde::{Deserialize, Serialize};

pub use self::accepted::AcceptedCall;
pub use self::find::{FIND_API, FindRequest, FindResponse};
pub use self::report::{Check, InvalidDocument, Report, Sample};
pub use self::status::{Progress, State, Status, ViewState};
use crate::error::{SchemaError, SchemaErrors, ensure};
use crate::execution::protocol::{Partial, Read};
use crate::schema::corrected::CORRECTED_SCHEMA_VERSION;
use crate::schema::definition::Definition;
use crate::schema::{Record, Schema};

/// A built-in API that takes a [`Command`]. Its error is [`SchemaErrors`].
pub const SCHEMA_API: &str = "pliantdb.schema";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Command {
    /// Applies a definition in YAML or JSON. Returns a [`Report`], as do the next three.
    Apply { source: String, dry_run: bool },
    /// Ends the open migration in favour of the new version.
    Confirm,
    /// Ends the open migration in favour of the old version.
    Rollback,
    /// Lets the conversion run until a time, in milliseconds since the Unix epoch, or to its end.
    Convert { until: Option<u64> },
    /// Returns the [`Status`].
    Status,
    /// Returns the [`Stored`] schema, or null.
    Get,
}

/// A schema as it is sent to other nodes and to tools.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Stored {
    pub generation: u64,
    pub record: Record,
}

impl Stored {
    #[must_use]
    pub fn of(schema: &Schema) -> Self {
        Self {
            generation: schema.generation(),
            record: schema.record().clone(),
        }
    }

    /// An error in an endpoint or a row rule only [disables endpoints](Schema::disabled_endpoints).
    ///
    /// # Errors
    /// [`Error::Invalid`] if a later release wrote the record.
    pub fn compile(&self) -> Result<Schema, Error> {
        Schema::load(&self.record, self.generation).map_err(|errors| {
            Error::Invalid(format!(
                "this release cannot use the database's schema; upgrade it ({errors})"
            ))
        })
    }
}

/// A database. Its methods can fail with any [`Error`].
#[allow(clippy::missing_errors_doc)]
pub trait Host {
    fn schema(&self) -> Result<Option<Arc<Schema>>, Error>;

    fn execute(&self, request: Request) -> Result<Response, Error>;

    fn has_rust_views(&self, collection: &CollectionName) -> Result<bool, Error>;

    /// As [`crate::Reader::read`], on a new snapshot. It is called only while a migration is open.
    fn read(&self, _read: &Read) -> Result<Vec<Partial>, Error> {
        Err(Error::unexpected_response())
    }

    /// The apply version that every node has.
    fn apply_version(&self) -> u16 {
        APPLY_VERSION
    }

    /// Whether the database's store encrypts its values.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Replaces the schema of generation `base`, which is 0 if there is none. Fails with [`Schema::moved`] if it is another.
    fn install(&self, base: u64, schema: &Schema) -> Result<(), Error>;
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Refused(#[from] SchemaErrors),
    #[error(transparent)]
    Database(#[from] Error),
}

impl From<SchemaError> for Failure {
    fn from(error: SchemaError) -> Self {
        Self::Refused(error.into())
    }
}

/// Runs a command as the API [`SCHEMA_API`] does.
///
/// # Errors
/// The errors of `host`.
pub fn call(host: &dyn Host, command: &Body) -> Result<Result<Body, Body>, Error> {
    let command = command
        .read()
        .map_err(|error| Error::Invalid(format!("the request is not a schema command: {error}")))?;
    let response = match command {
        Command::Get => Body::of(&host.schema()?.as_deref().map(Stored::of)).map(Ok),
        Command::Status => Body::of(&status(host)?).map(Ok),
        command => match change(host, &command) {
            Ok(report) => Body::of(&report).map(Ok),
            Err(Failure::Refused(errors)) => Body::of(&errors).map(Err),
            Err(Failure::Database(error)) => return Err(error),
        },
    };
    response.map_err(Error::invalid)
}

/// Reports the builds, the migration and the invalid documents.
///
/// # Errors
/// The errors of `host`.
pub fn status(host: &dyn Host) -> Result<Status, Error> {
    let read = || {
        let schema = host.schema()?;
        let mut status = status::read(host, schema.as_deref())?;
        if let Some(schema) = schema {
            inspection::add_untracked(host, &schema, &mut status)?;
        }
        Ok(status)
    };
    retry_if_moved(read).map_err(|failure| match failure {
        Failure::Database(error) => error,
        Failure::Refused(errors) => Error::invalid(errors),
    })
}

/// Runs a command that changes the schema.
///
/// # Errors
/// [`Failure`]. The previous schema then keeps serving.
pub fn change(host: &dyn Host, command: &Command) -> Result<Report, Failure> {
    retry_if_moved(|| try_change(host, command))
}

fn retry_if_moved<T>(attempt: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    for _ in 0..8 {
        match attempt() {
            Err(Failure::Database(
                Error::Rejected(Rejection::SchemaMoved { .. }) | Error::UnknownView { .. },
            )) => {}
            result => return result,
        }
    }
    Err(Error::Busy.into())
}

fn try_change(host: &dyn Host, command: &Command) -> Result<Report, Failure> {
    let old = host.schema()?;
    let (old, status) = (old.as_deref(), status::read(host, old.as_deref())?);
    let existing = || {
        old.ok_or_else(|| SchemaError::new("schema", "the database has no declared schema; apply one first"))
    };
    let record = match command {
        Command::Apply { source, .. } => evolution::apply(old, &status, Definition::parse(source)?)?,
        Command::Confirm => evolution::confirm(existing()?.record.clone(), &status)?,
        Command::Rollback => evolution::roll_back(existing()?, hazards::fields_in_use(host, existing()?)?)?,
        Command::Convert { until } => evolution::permit(existing()?, &status, *until)?,
        Command::Status | Command::Get => return Err(Error::unexpected_response().into()),
    };
    let (is_migrating, apply_version) = (record.next.is_some(), host.apply_version());
    let new = match command {
        Command::Apply { .. } => Schema::load_applied(record, old, apply_version)?,
        _ => Schema::load(&record, u64::MAX)?,
    };
    if let Some(part) = new
        .corrected_part()
        .filter(|_| apply_version < CORRECTED_SCHEMA_VERSION)
    {
        let message = format!(
            "it needs apply version {CORRECTED_SCHEMA_VERSION}; upgrade all nodes, and unset PLIANT_MAX_APPLY_VERSION"
        );
        return Err(SchemaError::new(part, message).into());
    }
    new.refuse_new_faults(old)?;
    let stored_gaps = access::refuse_new_gaps(old, &new)?;
    new.check_shard_fields()?;
    if host.is_encrypted() {
        new.refuse_new_plaintext(old)?;
    }
    inspection::check_resharded_are_empty(host, old, &new)?;
    for collection in new.migrations.keys().filter(|_| is_migrating) {
        ensure(
            !host.has_rust_views(collection)?,
            format_args!("migration.steps.{collection}"),
            "the collection has views in Rust, which read the stored documents; replace them with indexes first",
        )?;
    }
    let is_dry_run = matches!(command, Command::Apply { dry_run: true, .. });
    let mut report = Report {
        version: new.newest().version(),
        changes: diff::describe(old, &new, &status),
        warnings: new
            .disabled_endpoints()
            .chain(new.newest().warnings.clone())
            .chain(stored_gaps.iter().map(ToString::to_string))
            .collect(),
        ..Report::default()
    };
    if matches!(command, Command::Apply { .. }) {
        inspection::run(host, (old, &status), &new, &mut report)?;
    }
    if !is_dry_run && !report.changes.is_empty() {
        host.install(old.map_or(0, Schema::generation), &new)?;
        report.applied = true;
    }
    Ok(report)
}
