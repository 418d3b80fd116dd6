//! Reading a dump.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use pliantdb_core::{
    Body, Change, ChangeAction, DatabaseName, Error, Expiry, KeyAction, KeyCondition, KeyStatus, Operation,
    Outcome, Precondition, Rejection, Request, shorten,
};
use pliantdb_query::Schema;

use super::line::{FORMAT, Line, Totals};
use crate::embedded::declared::record;
use crate::embedded::storage::Storage;
use crate::engine::{declared, writes};
use crate::error::StorageError;
use crate::machine::schema_records;

/// Maximum line length in bytes, which exceeds the largest document that a node accepts.
const MAX_LINE: u64 = 257 << 20;
/// Limits on the lines, and their bytes, that are in flight at once. Concurrent lines share an fsync.
const IN_FLIGHT: usize = 1024;
const BYTES_IN_FLIGHT: usize = 64 << 20;

/// Why loading a dump failed, possibly after part of it was stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The dump cannot be read.
    #[error("cannot read line {line} of the dump: {reason}")]
    Read {
        /// The line number, starting at 1.
        line: u64,
        /// The operating system's error message.
        reason: String,
    },
    /// A line is invalid.
    #[error("line {line} of the dump is invalid: {reason}")]
    Line {
        /// The line number, starting at 1.
        line: u64,
        /// What is wrong.
        reason: String,
    },
    /// A later version of PliantDB made the dump.
    #[error(
        "the dump has format {found}, but this version supports formats up to {FORMAT}; load it with the \
         version that made it, or a later one"
    )]
    Newer {
        /// The dump's format version.
        found: u32,
    },
    /// The end line is missing.
    #[error("the dump is incomplete: it ends after line {line} without the final \"end\" line")]
    Incomplete {
        /// The number of the last complete line.
        line: u64,
    },
    /// A line's content could not be stored.
    #[error("line {line} of the dump cannot be stored: {error}")]
    Store {
        /// The line number, starting at 1.
        line: u64,
        /// The write error.
        error: Error,
    },
}

/// Validates every line of a dump without storing anything.
///
/// # Errors
/// Any [`LoadError`] except [`LoadError::Store`].
pub fn check_dump(dump: impl BufRead) -> Result<Totals, LoadError> {
    read(dump, |_, _, _| Ok(()))
}

/// Loads a dump, creating databases as needed. Documents get new revisions, and expired values are skipped. A document
/// or value that already exists is an error. Lines before an invalid line are stored, so run [`check_dump`] first.
///
/// # Errors
/// Any [`LoadError`].
pub fn load(storage: &Storage, dump: impl BufRead) -> Result<Totals, LoadError> {
    let mut loader = Loader::new(storage);
    let totals = read(dump, |number, database, line| {
        loader.store(number, database, line)
    });
    // Wait for in-flight writes even after an error.
    let stored = loader.finish();
    let totals = totals?;
    stored?;
    Ok(totals)
}

/// Passes each line to `visit`, with its number and its database.
fn read(
    mut dump: impl BufRead,
    mut visit: impl FnMut(u64, Option<&DatabaseName>, Line) -> Result<(), LoadError>,
) -> Result<Totals, LoadError> {
    let (mut number, mut database, mut found) = (0, None, Totals::default());
    let mut bytes = Vec::new();
    let mut end = None;
    loop {
        number += 1;
        bytes.clear();
        let invalid = |reason: String| LoadError::Line { line: number, reason };
        let mut limited = dump.by_ref().take(MAX_LINE);
        limited
            .read_until(b'\n', &mut bytes)
            .map_err(|error| LoadError::Read {
                line: number,
                reason: error.to_string(),
            })?;
        if bytes.is_empty() {
            return end.ok_or(LoadError::Incomplete { line: number - 1 });
        }
        if bytes.pop_if(|byte| *byte == b'\n').is_none() {
            return Err(match bytes.len() as u64 {
                MAX_LINE => invalid(format!("it is longer than {MAX_LINE} bytes")),
                _ => LoadError::Incomplete { line: number - 1 },
            });
        }
        if end.is_some() {
            return Err(invalid("it follows the final \"end\" line".to_owned()));
        }
        let text = str::from_utf8(&bytes).map_err(|error| invalid(format!("it is not UTF-8: {error}")))?;
        if number == 1 {
            check_header(text)?;
            continue;
        }
        let line = Line::parse(text).map_err(invalid)?;
        match &line {
            Line::Header { .. } => return Err(invalid("it is a second header line".to_owned())),
            Line::Database { name, .. } => {
                found.databases += 1;
                database = Some(name.clone());
            }
            Line::Document { .. } | Line::Value { .. } if database.is_none() => {
                return Err(invalid("it comes before any database".to_owned()));
            }
            Line::Document { .. } => found.documents += 1,
            Line::Value { .. } => found.values += 1,
            Line::End(totals) if *totals == found => end = Some(found),
            Line::End(totals) => {
                return Err(invalid(format!(
                    "it declares {totals:?}, but the dump holds {found:?}"
                )));
            }
        }
        visit(number, database.as_ref(), line)?;
    }
}

fn check_header(text: &str) -> Result<(), LoadError> {
    /// The only field that a later format's header is sure to have.
    #[derive(serde::Deserialize)]
    struct Format {
        #[serde(rename = "pliantdbDump")]
        format: u32,
    }
    match serde_json::from_str(text) {
        Ok(Format { format: FORMAT }) => Ok(()),
        Ok(Format { format: found }) if found > FORMAT => Err(LoadError::Newer { found }),
        _ => Err(LoadError::Line {
            line: 1,
            reason: format!(
                "expected {{\"pliantdbDump\":{FORMAT}, …}}, found {:?}",
                shorten(text)
            ),
        }),
    }
}

fn not_stored(line: u64, error: Error) -> LoadError {
    LoadError::Store { line, error }
}

/// A line's number, size in bytes and write result.
type Completion = (u64, usize, Result<(), Error>);

/// Stores lines concurrently.
struct Loader<'a> {
    storage: &'a Storage,
    done: (Sender<Completion>, Receiver<Completion>),
    /// Keyed by line number, so that the earliest failure is reported.
    failed: BTreeMap<u64, Error>,
    in_flight: usize,
    bytes: usize,
    /// Declared schemas with their lines. They are installed last, so that documents load as they were, valid or not.
    schemas: BTreeMap<DatabaseName, (u64, Schema)>,
}

impl<'a> Loader<'a> {
    fn new(storage: &'a Storage) -> Self {
        Self {
            storage,
            done: channel(),
            failed: BTreeMap::new(),
            in_flight: 0,
            bytes: 0,
            schemas: BTreeMap::new(),
        }
    }

    fn store(&mut self, line: u64, database: Option<&DatabaseName>, content: Line) -> Result<(), LoadError> {
        let request = match content {
            Line::Header { .. } | Line::End(_) => return Ok(()),
            Line::Database { name, slots } => {
                return match self.storage.create(&name, slots) {
                    Ok(_) | Err(StorageError::Rejected(Rejection::DatabaseExists { .. })) => Ok(()),
                    Err(error) => Err(not_stored(line, error.into())),
                };
            }
            Line::Document { collection, id, body } => {
                let precondition = Precondition::Absent;
                let action = ChangeAction::Put {
                    id,
                    body,
                    precondition,
                };
                Request::Transact(vec![Change { collection, action }])
            }
            Line::Value { namespace, value, .. } if namespace.as_str() == schema_records::NAME => {
                let declared = database.map_or(Ok(()), |database| self.declare(line, database, &value));
                return declared.map_err(|error| not_stored(line, error));
            }
            Line::Value {
                namespace,
                key,
                value,
                expires,
            } => {
                let now = self.storage.engine().log_clock.now_ms();
                let expiry = match expires.map(|expires| expires.saturating_sub(now)) {
                    None => Expiry::Never,
                    Some(0) => return Ok(()),
                    Some(millis) => Expiry::After(Duration::from_millis(millis)),
                };
                let action = KeyAction::Set {
                    value,
                    expiry,
                    condition: KeyCondition::Vacant,
                };
                Request::ChangeKey {
                    namespace,
                    key,
                    action,
                }
            }
        };
        match database {
            Some(database) => self.submit(line, database, request),
            None => Ok(()),
        }
    }

    /// Installs only `shardBy` for now, because it decides the slots of the documents that follow.
    fn declare(&mut self, line: u64, name: &DatabaseName, stored: &Body) -> Result<(), Error> {
        let (database, schema) = (self.storage.get(name)?, declared::compile(stored, 0)?);
        if database.declared_schema()?.is_some() || self.schemas.contains_key(name) {
            return Err(Error::Invalid(format!(
                "the database {name} already has a declared schema; load into an empty directory"
            )));
        }
        if self.storage.engine().store.is_encrypted() {
            schema.refuse_new_plaintext(None).map_err(|refused| {
                let problems: Vec<_> = refused.errors.iter().map(ToString::to_string).collect();
                Error::Invalid(format!(
                    "in the schema of the database {name}, {}. Apply the changed schema to the dump's source, or to an \
                     unencrypted directory that you load this dump into; then dump that, and load it into an empty directory",
                    problems.join(". ")
                ))
            })?;
        }
        if let Some(shard_fields) = schema.only_shard_fields() {
            record::install(&database, 0, &shard_fields)?;
        }
        self.schemas.insert(name.clone(), (line, schema));
        Ok(())
    }

    fn operation(&self, name: &DatabaseName, request: Request) -> Result<Operation, Error> {
        let engine = self.storage.engine();
        let (Some((_, schema)), Request::Transact(changes)) = (self.schemas.get(name), &request) else {
            return engine.operation(name, request, None);
        };
        for Change { collection, action } in changes {
            if let ChangeAction::Put { id, body, .. } = action {
                schema.check_id(collection, id, body)?;
            }
        }
        let (state, schematic) = engine.state_and_schematic(name)?;
        writes::operation(
            name,
            &state,
            (&schematic, engine.declared_at(&state)?.as_deref()),
            request,
            None,
        )
    }

    fn submit(&mut self, line: u64, database: &DatabaseName, request: Request) -> Result<(), LoadError> {
        let operation = self.operation(database, request);
        let operation = operation.map_err(|error| not_stored(line, error))?;
        let bytes = operation.size();
        while self.in_flight > 0 && (self.in_flight >= IN_FLIGHT || self.bytes + bytes > BYTES_IN_FLIGHT) {
            self.receive();
        }
        self.first_failure()?;
        let done = self.done.0.clone();
        let submitted = self.storage.submit(operation, move |result| {
            let stored = match result {
                Ok(Outcome::Key(outcome)) if outcome.status == KeyStatus::Unchanged => {
                    Err(Error::Invalid("the key already has a value".to_owned()))
                }
                result => result.map(|_| ()).map_err(Error::from),
            };
            // The receiver lives until all writes have completed.
            let _ = done.send((line, bytes, stored));
        });
        submitted.map_err(|error| not_stored(line, error.into()))?;
        self.in_flight += 1;
        self.bytes += bytes;
        Ok(())
    }

    /// Waits for one in-flight write.
    fn receive(&mut self) {
        if let Ok((line, bytes, result)) = self.done.1.recv() {
            self.in_flight -= 1;
            self.bytes -= bytes;
            if let Err(error) = result {
                self.failed.insert(line, error);
            }
        }
    }

    fn first_failure(&self) -> Result<(), LoadError> {
        match self.failed.first_key_value() {
            Some((line, error)) => Err(not_stored(*line, error.clone())),
            None => Ok(()),
        }
    }

    fn finish(mut self) -> Result<(), LoadError> {
        while self.in_flight > 0 {
            self.receive();
        }
        self.first_failure()?;
        for (name, (line, schema)) in &self.schemas {
            let install = || {
                let database = self.storage.get(name)?;
                record::install(
                    &database,
                    database
                        .declared_schema()?
                        .map_or(0, |partial| partial.generation()),
                    schema,
                )
            };
            install().map_err(|error| not_stored(*line, error))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{LoadError, check_dump};

    const PARTS: [&[u8]; 8] = [
        b"{\"pliantdbDump\":1}\n",
        b"{\"database\":\"a\",\"slots\":1}\n",
        b"{\"collection\":\"c\",\"id\":\"i\",\"body\":[]}\n",
        b"{\"end\":{\"databases\":1,\"documents\":1,\"values\":0}}\n",
        b"{",
        b"\n",
        b"\xff",
        b"\"body\":",
    ];

    proptest! {
        #[test]
        fn reading_never_panics(lines in prop::collection::vec(prop::sample::select(&PARTS[..]), 0..8)) {
            match check_dump(&*lines.concat()) {
                Ok(totals) => prop_assert_eq!((totals.databases, totals.documents), (1, 1)),
                Err(LoadError::Line { line, .. } | LoadError::Incomplete { line }) => prop_assert!(line <= 9),
                Err(error) => prop_assert!(false, "{}", error),
            }
        }
    }
}
