//! The flags of `pliant-node import`.

use std::path::PathBuf;

use clap::ValueEnum;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use pliantdb_core::{CollectionName, DatabaseName};
use pliantdb_import::{
    ColumnTypes, DateOrder, Decimal, Delimiter, Encoding, ExtraRows, Format, Options, Zone,
};

use crate::target::TargetArgs;

const TABLES: &str = "CSV and TSV";

/// What to do with a record whose id already exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum OnConflict {
    /// Replace the existing document
    Overwrite,
    /// Keep the existing document
    Skip,
    /// Reject the record, unless the existing document is identical
    Reject,
}

#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// The collection
    pub(super) collection: CollectionName,

    /// The file, which may be gzipped; - for standard input
    #[arg(long, value_name = "FILE")]
    pub(super) from: PathBuf,

    /// The file format [default: detected]
    #[arg(
        long,
        value_name = "FORMAT",
        value_parser = PossibleValuesParser::new(Format::NAMES).try_map(|name| name.parse::<Format>())
    )]
    format: Option<Format>,

    /// The text encoding of a file without a byte order mark, such as windows-1252 [default: UTF-8]
    #[arg(long, value_name = "NAME")]
    encoding: Option<Encoding>,

    /// Skip this many lines at the start of the file [default: title rows are detected]
    #[arg(long, value_name = "N")]
    skip_rows: Option<u64>,

    /// The database
    #[arg(long, env = "PLIANT_DATABASE", value_name = "NAME", default_value = "default")]
    pub(super) database: DatabaseName,

    /// The field or column that holds the id, or several whose values are joined with colons [default: _id if
    /// present, otherwise a generated id]
    #[arg(long, value_name = "NAME,…")]
    pub(super) id_column: Vec<String>,

    /// The name that generated ids derive from; give each of several files with the same name its own [default: the
    /// file's name]
    #[arg(long, value_name = "NAME")]
    source_name: Option<String>,

    /// What to do with a record whose id already exists [default: reject, and refuse a generated id that exists]
    #[arg(long, value_name = "ACTION")]
    pub(super) on_conflict: Option<OnConflict>,

    /// Check the whole file and print its first N documents, without connecting or writing
    #[arg(long, value_name = "N", num_args = 0..=1, require_equals = true, default_missing_value = "10")]
    pub(super) dry_run: Option<u64>,

    /// The maximum number of documents per transaction
    #[arg(long, value_name = "N", default_value_t = 4000, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) batch: u16,

    /// Record the progress in this file, and resume from it if it exists
    #[arg(long, value_name = "FILE")]
    pub(super) resume: Option<PathBuf>,

    /// Write rejected records, with line and reason, to this file as JSON lines [default: standard error]
    #[arg(long, value_name = "FILE")]
    pub(super) rejects: Option<PathBuf>,

    /// Stop when more than this many records are rejected [default: no limit]
    #[arg(long, value_name = "N")]
    pub(super) max_rejects: Option<u64>,

    /// The character between cells, or tab [default: detected among comma, semicolon, tab and |]
    #[arg(long, value_name = "CHARACTER", help_heading = TABLES)]
    delimiter: Option<Delimiter>,

    /// Treat double quotes as ordinary characters
    #[arg(long, help_heading = TABLES)]
    no_quotes: bool,

    /// Remove whitespace around unquoted cells [default: if a space follows every delimiter]
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        help_heading = TABLES
    )]
    trim: Option<bool>,

    /// The column names, for a file without a header
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', help_heading = TABLES)]
    columns: Vec<String>,

    /// What to do with rows of totals and repeated headers [default: reject them]
    #[arg(
        long,
        value_name = "ACTION",
        value_parser = PossibleValuesParser::new(ExtraRows::NAMES).try_map(|name| name.parse::<ExtraRows>()),
        help_heading = TABLES
    )]
    extra_rows: Option<ExtraRows>,

    /// Column types: number, bool, date, json or string [default: from the declared schema, otherwise string]
    #[arg(long, value_name = "COLUMN:TYPE,…", help_heading = TABLES)]
    types: Vec<ColumnTypes>,

    /// Import other columns as numbers or booleans if all their values are; codes such as 01067 stay strings
    #[arg(long, help_heading = TABLES)]
    pub(super) infer_types: bool,

    /// Values to treat as empty cells, such as NULL,n/a. An empty cell adds no field
    #[arg(long, value_name = "TEXT,…", value_delimiter = ',', help_heading = TABLES)]
    null: Vec<String>,

    /// The decimal mark of number columns [default: detected; ambiguous values are rejected]
    #[arg(
        long,
        value_name = "MARK",
        value_parser = PossibleValuesParser::new(Decimal::NAMES).try_map(|name| name.parse::<Decimal>()),
        help_heading = TABLES
    )]
    decimal: Option<Decimal>,

    /// The order of day, month and year in date columns [default: detected; ambiguous values are rejected]
    #[arg(
        long,
        value_name = "ORDER",
        value_parser = PossibleValuesParser::new(DateOrder::NAMES).try_map(|name| name.parse::<DateOrder>()),
        help_heading = TABLES
    )]
    date_order: Option<DateOrder>,

    /// The zone of times without an offset, such as Europe/Berlin or +01:00 [default: UTC]
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true, help_heading = TABLES)]
    time_zone: Option<Zone>,

    /// Remove the apostrophe before =, +, - or @ [default: in files that export wrote]
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        help_heading = TABLES
    )]
    unescape_formulas: Option<bool>,

    #[command(flatten)]
    pub(super) target: TargetArgs,
}

impl ImportArgs {
    pub(super) fn options(&self) -> Options {
        Options {
            format: self.format,
            encoding: self.encoding,
            skip_rows: self.skip_rows,
            id_columns: self.id_column.clone(),
            source_name: self.source_name.clone(),
            delimiter: self.delimiter,
            no_quotes: self.no_quotes,
            trim: self.trim,
            columns: self.columns.clone(),
            extra_rows: self.extra_rows,
            types: self.types.iter().flat_map(|types| types.0.clone()).collect(),
            infer_types: self.infer_types,
            nulls: self.null.clone(),
            decimal: self.decimal,
            date_order: self.date_order,
            time_zone: self.time_zone.clone(),
            unescape_formulas: self.unescape_formulas,
        }
    }

    /// The input, as messages name it.
    pub(super) fn source(&self) -> String {
        if self.is_stdin() {
            "standard input".to_owned()
        } else {
            self.from.display().to_string()
        }
    }

    pub(super) fn is_stdin(&self) -> bool {
        self.from.as_os_str() == "-"
    }
}
