//! Exporting a collection as JSON lines or CSV.

mod table;

use std::borrow::Cow;
use std::fs::File;
use std::io::{BufWriter, Write, stdout};
use std::path::PathBuf;

use anyhow::Context;
use clap::ValueEnum;
use pliantdb_core::{
    CollectionName, Connection, DatabaseName, Document, DocumentId, Error, Listing, Request, Response,
    TakeSnapshot,
};
use pliantdb_import::{BODY_FIELD, Fields, Format};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::failure::{Failure, Kind};
use super::import::counted;
use super::output::Output;
use super::output_file;
use super::target::{TargetArgs, execute};
use table::Table;

/// Documents per list request.
const PAGE_SIZE: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FileFormat {
    /// One JSON value per line
    Jsonl,
    /// Comma-separated values with a header (RFC 4180)
    Csv,
}

#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    /// The collection
    collection: CollectionName,

    /// Output file, which must not exist; - for standard output
    #[arg(long, value_name = "FILE")]
    to: PathBuf,

    /// File format [default: inferred from the extension: .csv, .jsonl or .ndjson]
    #[arg(long, value_name = "FORMAT")]
    format: Option<FileFormat>,

    /// The database
    #[arg(long, env = "PLIANT_DATABASE", value_name = "NAME", default_value = "default")]
    database: DatabaseName,

    /// Name of the field or column that holds the document id
    #[arg(long, value_name = "NAME", default_value = "_id")]
    id_column: String,

    /// CSV: export only these fields, in this order [default: all, in order of first appearance]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    columns: Option<Vec<String>>,

    /// CSV: put an apostrophe before strings that a spreadsheet would run as formulas; import removes it
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    escape_formulas: bool,

    /// During a migration: accept the old version, which lacks the values that only the new one has
    #[arg(long, value_name = "N")]
    schema_version: Option<u32>,

    /// Export only documents whose id starts with this prefix
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Export only documents whose id sorts after this one; use it to resume an interrupted export
    #[arg(long, value_name = "ID")]
    after: Option<DocumentId>,

    #[command(flatten)]
    target: TargetArgs,
}

/// Exports a collection from a consistent snapshot.
pub(crate) fn run(args: &ExportArgs, out: Output) -> Result<(), Failure> {
    let is_stdout = args.to.as_os_str() == "-";
    let by_name = Format::of_name(&args.to.to_string_lossy());
    let format = match (args.format, by_name) {
        (Some(format), _) => format,
        (None, Some(Format::Csv)) => FileFormat::Csv,
        (None, Some(Format::Jsonl)) => FileFormat::Jsonl,
        _ => {
            return Err(Failure::usage(format!(
                "the name {:?} does not end in .csv, .jsonl or .ndjson; pass --format csv or --format jsonl",
                args.to
            )));
        }
    };
    let target = args.target.open()?;
    let database = target.open_database(args.database.as_str())?;
    let snapshot = database.snapshot()?;
    crate::schema::check_exportable(&database, &args.collection, args.schema_version)?;
    let write_error = || format!("cannot write {}", args.to.display());
    let file: Option<File> = if is_stdout {
        None
    } else {
        let create = || format!("cannot create {}", args.to.display());
        Some(output_file::create_new(&args.to).with_context(create)?)
    };
    let mut to: Box<dyn Write> = match &file {
        Some(file) => Box::new(BufWriter::with_capacity(1 << 20, file)),
        None => Box::new(BufWriter::new(stdout().lock())),
    };
    let export = Export {
        args,
        connection: snapshot.clone(),
    };
    let progress = out.progress(None);
    let (mut exported, mut bytes) = (0u64, 0u64);
    let mut count = |document: &Document| {
        exported += 1;
        bytes += document.body.as_str().len() as u64;
        progress.set_position(bytes);
        progress.set_message(format!("{exported} documents"));
    };
    // The flags that `import` needs to restore the same documents.
    let mut flags = Vec::new();
    if args.id_column != "_id" {
        flags.push(flag("--id-column", &args.id_column));
    }
    let types = match format {
        FileFormat::Jsonl => {
            export.for_each_document(|document| {
                count(document);
                let line = json_line(document, &args.id_column)?;
                Ok(to.write_all(line.as_bytes()).with_context(write_error)?)
            })?;
            None
        }
        FileFormat::Csv => {
            let table = Table::scan(args, |visit| export.for_each_document(visit))?;
            let header = table.header(&args.id_column);
            // A single column cannot be recognised as CSV by its content.
            if by_name.map_or(table.columns.is_empty(), |format| format != Format::Csv) {
                flags.push(flag("--format", "csv"));
            }
            flags.extend(table.import_flags(&args.id_column));
            if table.escapes {
                let note = "strings that a spreadsheet would run as formulas start with an apostrophe";
                progress.suspend(|| out.note(note));
            }
            writeln!(to, "{header}").with_context(write_error)?;
            let mut csv = csv::Writer::from_writer(&mut to);
            export.for_each_document(|document| {
                count(document);
                let cells = table.cells(document)?;
                Ok(csv.write_record(cells).with_context(write_error)?)
            })?;
            csv.flush().with_context(write_error)?;
            Some(table.types())
        }
    };
    to.flush().with_context(write_error)?;
    drop(to);
    if let Some(file) = &file {
        file.sync_all().with_context(write_error)?;
    }
    progress.finish_and_clear();
    drop((export, snapshot, database));
    target.close()?;
    let mut text = format!("exported {}", counted(exported, "document"));
    let flags = flags.join(" ");
    if !flags.is_empty() {
        text.push_str(&format!("; to import them unchanged, use: {flags}"));
    }
    if is_stdout {
        out.note(&text);
    } else {
        out.result(&text, &json!({"exported": exported, "types": types}))?;
    }
    Ok(())
}

/// A flag and its value, quoted for a POSIX shell.
fn flag(name: &str, value: &str) -> String {
    // A separate value that starts with a hyphen would be parsed as a flag.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    let is_plain = |c: char| c.is_alphanumeric() || "-_.,:".contains(c);
    if !value.is_empty() && value.chars().all(is_plain) {
        format!("{name}{separator}{value}")
    } else {
        format!("{name}{separator}'{}'", value.replace('\'', "'\\''"))
    }
}

struct Export<'a, C> {
    args: &'a ExportArgs,
    connection: C,
}

impl<C> Export<'_, C>
where
    C: Connection<Output<Response> = Result<Response, Error>>,
{
    fn for_each_document(
        &self,
        mut visit: impl FnMut(&Document) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut listing = Listing {
            prefix: self.args.prefix.clone(),
            after: self.args.after.clone(),
            limit: PAGE_SIZE,
            ..Listing::default()
        };
        loop {
            let (collection, page_listing) = (self.args.collection.clone(), listing.clone());
            let request = Request::List {
                collection,
                listing: page_listing,
            };
            let page = match execute(&self.connection, request) {
                Ok(Response::Page(page)) => page,
                Ok(_) => return Err(Error::unexpected_response().into()),
                Err(error) => {
                    let failure = Failure::from(error);
                    return Err(match &listing.after {
                        Some(last) => failure.context(format!("the export stopped after document {last:?}")),
                        None => failure,
                    });
                }
            };
            page.documents.iter().try_for_each(&mut visit)?;
            match page.next {
                Some(next) => listing.after = Some(next),
                None => return Ok(()),
            }
        }
    }
}

fn fields(document: &Document) -> Result<Vec<(Cow<'_, str>, &RawValue)>, Failure> {
    let fields = Fields::of(document.body.as_str());
    fields.map(|fields| fields.0).ok_or_else(|| {
        Failure::new(
            Kind::Failed,
            format!(
                "the document {:?} is not an object, which CSV needs: use --format jsonl",
                document.id
            ),
        )
    })
}

/// A document as a line of JSON, with its id as a field.
fn json_line(document: &Document, id_column: &str) -> Result<String, Failure> {
    let id = format!("{}:{}", Value::from(id_column), Value::from(document.id.as_str()));
    // In valid JSON, raw line breaks occur only between tokens.
    let body = document.body.as_str().replace(['\n', '\r'], " ");
    let body = body.trim();
    let inner = body.strip_prefix('{').map(str::trim_start);
    let names = match inner {
        Some(_) => fields(document)?,
        None => Vec::new(),
    };
    let is_ambiguous = names.iter().any(|(name, _)| name == id_column)
        || matches!(names.as_slice(), [(name, _)] if name == BODY_FIELD);
    Ok(match inner {
        Some("}") => format!("{{{id}}}\n"),
        Some(inner) if !is_ambiguous => format!("{{{id},{inner}\n"),
        _ => format!("{{{id},{}:{body}}}\n", Value::from(BODY_FIELD)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pliantdb_core::{Body, Revision, Timestamp};

    #[test]
    fn json_line_adds_id_and_preserves_body() {
        for (body, line) in [
            ("{\n \"a\": 1.50}", r#"{"_id":"x","a": 1.50}"#),
            ("{ }", r#"{"_id":"x"}"#),
            ("[1,\n2]", r#"{"_id":"x","_body":[1, 2]}"#),
            (r#"{"_id":7}"#, r#"{"_id":"x","_body":{"_id":7}}"#),
            (r#"{"_body":7}"#, r#"{"_id":"x","_body":{"_body":7}}"#),
        ] {
            let document = Document {
                id: "x".parse().unwrap(),
                revision: Revision::at(Timestamp::from_bits(1)),
                body: Body::try_from(body.to_owned()).unwrap(),
            };
            assert_eq!(json_line(&document, "_id").unwrap(), format!("{line}\n"));
        }
    }
}
