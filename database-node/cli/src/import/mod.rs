//! `pliant-node import`. The crate `pliantdb-import` reads the file; this module writes, resumes and reports.

mod args;
mod batches;
mod comparison;
mod schema;
mod state;
mod summary;
mod writer;

use std::fs::File;
use std::io::{Read, stdin};

use anyhow::Context;
use indicatif::ProgressBar;
use pliantdb_import::{Document, Reader};
use pliantdb_query::Schema;
use serde_json::json;
use serde_json::value::RawValue;

use super::failure::{Failure, Kind};
use super::output::{Output, printable};
use crate::builtin;
pub(crate) use args::ImportArgs;
use args::OnConflict;
use batches::{Batch, Origin, Stop};
use state::{Rejects, State, StateFile};
pub(crate) use summary::counted;
use summary::{Counts, Summary};
use writer::{Outcome, Writer};

const IMPORTED_BEFORE: &str = "has no id, and was imported before from a source with the same name";

/// Imports a file.
///
/// # Errors
/// Why the import stopped; [`Kind::Partial`] if it finished but rejected records.
pub(crate) fn run(args: &ImportArgs, out: Output) -> Result<(), Failure> {
    let writes = args.dry_run.is_none();
    let mut state = State {
        source: args.from.display().to_string(),
        database: args.database.to_string(),
        collection: args.collection.to_string(),
        ..State::default()
    };
    let state_file = StateFile::open(args.resume.clone().filter(|_| writes), &mut state)?;
    let (mut reader, progress) = open(args, out)?;
    for warning in reader.take_warnings() {
        progress.suspend(|| out.warning(&warning));
    }
    let rejects = Rejects::open(args.rejects.as_deref().filter(|_| writes), state.rejects_length)?;
    let mut import = Import {
        args,
        out,
        state,
        state_file,
        rejects,
        counts: Counts::default(),
        schema: None,
        has_prefixed_ids: false,
        has_written: false,
        progress,
    };
    if !writes {
        return import.run(reader, None);
    }
    let target = args.target.open()?;
    let database = target.open_database(args.database.as_str())?;
    let result = builtin::schema_if_any(&database).and_then(|schema| {
        let writer = Writer {
            database,
            collection: args.collection.clone(),
            on_conflict: args.on_conflict.unwrap_or(OnConflict::Reject),
            declared: schema::document(schema.as_ref(), &args.collection),
        };
        import.schema = schema;
        reader
            .apply_schema(&schema::column_types(&writer.declared))
            .map_err(|error| Failure::usage(format!("cannot import {}: {error}", args.source())))?;
        import.run(reader, Some(&writer))
    });
    result.and(target.close())
}

/// Opens the input. The progress bar follows the bytes read from it, before decompression.
fn open(args: &ImportArgs, out: Output) -> Result<(Reader, ProgressBar), Failure> {
    let unreadable =
        |error: pliantdb_import::Error| Failure::usage(format!("cannot read {}: {error}", args.source()));
    let open_file = || File::open(&args.from).map_err(|error| unreadable(error.into()));
    // Generated ids depend on the name but not the directory, so that the file can be moved.
    let name = args.from.file_name().unwrap_or_default().to_string_lossy();
    let options = args.options();
    let (input, length): (Box<dyn Read + Send>, _) = if args.is_stdin() {
        (Box::new(stdin()), None)
    } else {
        let file = open_file()?;
        let metadata = file.metadata().map_err(|error| unreadable(error.into()))?;
        (Box::new(file), metadata.is_file().then_some(metadata.len()))
    };
    let progress = out.progress(length);
    let mut reader = Reader::open(progress.wrap_read(input), &name, &options).map_err(unreadable)?;
    // A pipe cannot be read twice.
    if args.infer_types && length.is_some() {
        reader.infer_from(Reader::open(open_file()?, &name, &options).map_err(unreadable)?);
    }
    Ok((reader, progress))
}

struct Import<'a> {
    args: &'a ImportArgs,
    out: Output,
    state: State,
    state_file: StateFile,
    rejects: Rejects,
    counts: Counts,
    schema: Option<Schema>,
    has_prefixed_ids: bool,
    has_written: bool,
    progress: ProgressBar,
}

impl Import<'_> {
    /// `writer` is `None` in a dry run.
    fn run(&mut self, reader: Reader, writer: Option<&Writer>) -> Result<(), Failure> {
        let resumed = self.args.resume.as_ref().map(|_| self.state.clone());
        let (batches, thread) = batches::start(reader, usize::from(self.args.batch), resumed)
            .context("cannot start the reader thread")?;
        let committed = batches.iter().try_for_each(|batch| self.commit(batch, writer));
        self.progress.finish_and_clear();
        // On failure the thread is not joined: it may be blocked on standard input.
        committed?;
        let source = self.args.source();
        match thread.join() {
            Ok(Ok(reader)) => self.report(reader),
            Ok(Err(Stop::Changed)) => Err(Failure::usage(format!(
                "{source} has changed since it was imported up to byte {}: restore it, or import it without \
                 --resume",
                self.state.offset
            ))),
            Ok(Err(Stop::Unreadable(error))) => Err(self.stopped(Failure::new(
                Kind::Failed,
                format!("cannot read {source}: {error}"),
            ))),
            Err(_) => Err(self.stopped(Failure::new(Kind::Failed, "the reader thread panicked"))),
        }
    }

    /// Writes a batch, then records that the file is imported up to its end.
    fn commit(&mut self, mut batch: Batch, writer: Option<&Writer>) -> Result<(), Failure> {
        self.prefix_ids(&mut batch);
        if let Some(writer) = writer.filter(|_| !self.has_written && !self.state_file.existed) {
            self.check_generated_ids(&batch, writer)?;
            // The next run then knows that it may repeat this batch.
            self.state_file.save(&self.state)?;
        }
        for (origin, reason) in &batch.rejected {
            self.reject(&batch, origin, reason)?;
        }
        match writer {
            Some(writer) => self.write(&batch, writer)?,
            None => batch
                .documents
                .iter()
                .try_for_each(|(_, document)| self.preview(document))?,
        }
        (self.state.offset, self.state.digest) = (batch.end, batch.digest);
        self.state.rejects_length = self.rejects.sync()?;
        self.state_file.save(&self.state)?;
        self.progress.set_message(counted(self.state.imported, "record"));
        Ok(())
    }

    /// Completes the ids of a collection with `shardBy`, unless the user has chosen them or they have a prefix.
    fn prefix_ids(&mut self, batch: &mut Batch) {
        let collection = &self.args.collection;
        let Some((schema, field)) = self
            .schema
            .as_ref()
            .and_then(|schema| Some((schema, schema.shard_field(collection)?)))
        else {
            return;
        };
        for (_, Document { id, body, .. }) in &mut batch.documents {
            if !self.args.id_column.is_empty() || id.as_str().contains(':') {
                continue;
            }
            let prefixed = schema.complete_id(collection, id.clone(), body);
            if prefixed != *id && !std::mem::replace(&mut self.has_prefixed_ids, true) {
                let warning = format!(
                    "{collection} has shardBy: {field}, so ids get that field as a prefix: {id:?} becomes {prefixed:?}"
                );
                self.progress.suspend(|| self.out.warning(&warning));
            }
            *id = prefixed;
        }
    }

    /// Refuses the file before its first write if a generated id exists. Either the file was imported before, or another
    /// one with its name has the same record at the same offset. Only the user knows which.
    fn check_generated_ids(&self, batch: &Batch, writer: &Writer) -> Result<(), Failure> {
        let generated = || {
            batch
                .documents
                .iter()
                .filter(|(_, document)| document.has_generated_id)
        };
        let documents = Vec::from_iter(generated().map(|(_, document)| document));
        if documents.is_empty() || self.args.on_conflict.is_some() {
            return Ok(());
        }
        let stored = writer.stored(&documents)?;
        match generated().find(|(_, document)| stored.contains_key(&document.id)) {
            None => Ok(()),
            Some((origin, _)) => Err(Failure::usage(format!(
                "cannot import {}: the record on line {} {IMPORTED_BEFORE}; if this is the same data, pass \
                 --on-conflict skip; if it is other data, name it with --source-name NAME",
                self.args.source(),
                origin.line
            ))),
        }
    }

    fn write(&mut self, batch: &Batch, writer: &Writer) -> Result<(), Failure> {
        let documents = Vec::from_iter(batch.documents.iter().map(|(_, document)| document));
        let outcomes = writer
            .write(&documents)
            .map_err(|error| self.stopped(error.into()))?;
        // An interrupted run may have written one batch more than its resume file says.
        let may_repeat = self.args.on_conflict.is_some() || (self.state_file.existed && !self.has_written);
        self.has_written = true;
        for ((origin, document), mut outcome) in batch.documents.iter().zip(outcomes) {
            if matches!(outcome, Outcome::Unchanged) && document.has_generated_id && !may_repeat {
                outcome = Outcome::Rejected(format!(
                    "it {IMPORTED_BEFORE}; if it is other data, import the rejected records with --source-name NAME"
                ));
            }
            self.state.imported += u64::from(!matches!(outcome, Outcome::Skipped | Outcome::Rejected(_)));
            match outcome {
                Outcome::Created => self.counts.created += 1,
                Outcome::Replaced => self.counts.replaced += 1,
                Outcome::Unchanged => self.counts.unchanged += 1,
                Outcome::Skipped => self.state.skipped += 1,
                Outcome::Rejected(reason) => self.reject(batch, origin, &reason)?,
            }
        }
        Ok(())
    }

    fn preview(&mut self, Document { id, body, .. }: &Document) -> Result<(), Failure> {
        self.state.imported += 1;
        if Some(self.state.imported) > self.args.dry_run {
            return Ok(());
        }
        let line = format!("{{\"id\":{},\"body\":{}}}", json!(id.as_str()), body.as_str());
        let json = RawValue::from_string(line.replace(['\n', '\r'], " ")).context("cannot write JSON")?;
        self.progress.suspend(|| self.out.result(json.get(), &json))
    }

    fn reject(&mut self, batch: &Batch, origin: &Origin, reason: &str) -> Result<(), Failure> {
        self.state.rejected += 1;
        let reject = batch.reject(origin, reason);
        if !self.rejects.add(&reject)? {
            let note = format!("line {} was rejected: {reason}", reject.line);
            self.progress.suspend(|| self.out.note(&printable(&note)));
        }
        match self.args.max_rejects {
            Some(limit) if self.state.rejected > limit => Err(self.stopped(Failure::new(
                Kind::Failed,
                format!(
                    "rejected more records than --max-rejects {limit} allows, last on line {}: {reason}",
                    reject.line
                ),
            ))),
            _ => Ok(()),
        }
    }

    /// Adds to a failure how far the import got.
    fn stopped(&self, Failure { kind, mut message }: Failure) -> Failure {
        if self.args.dry_run.is_none() {
            message.push_str(&match self.state.offset {
                0 => "; the import stopped in its first batch".to_owned(),
                offset => format!("; everything before byte {offset} is imported"),
            });
            if let Some(path) = &self.args.resume {
                message.push_str(&format!(
                    "; run the same command to resume from {}",
                    path.display()
                ));
            }
        }
        Failure::new(kind, message)
    }

    fn report(&self, reader: Reader) -> Result<(), Failure> {
        let summary = Summary {
            imported: self.state.imported,
            counts: self.counts,
            skipped: self.state.skipped,
            rejected: self.state.rejected,
            bytes: self.state.offset,
            dry_run: self.args.dry_run.is_some(),
            detected: reader.detected(),
        };
        let mut warnings = reader.finish();
        if summary.imported + summary.skipped + summary.rejected == 0 {
            warnings.push(format!("{} has no records", self.args.source()));
        }
        if self.counts.created > 0 && self.counts.replaced > 0 && !self.args.id_column.is_empty() {
            warnings.push(format!(
                "{} replaced a document with the same id; if --id-column is not unique in the file, name several \
                 columns, as in --id-column a,b",
                counted(self.counts.replaced, "record")
            ));
        }
        for warning in warnings {
            self.out.warning(&warning);
        }
        self.out.result(&summary.to_string(), &summary)?;
        if summary.rejected == 0 {
            return Ok(());
        }
        let mut message = format!("rejected {}", counted(summary.rejected, "record"));
        if let Some(path) = self.args.rejects.as_ref().filter(|_| !summary.dry_run) {
            message.push_str(&format!(": see {}", path.display()));
        }
        Err(Failure::new(Kind::Partial, message))
    }
}
