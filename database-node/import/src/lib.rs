//! Reads CSV, TSV and JSON files as documents, for `pliant-node import`.
//!
//! A [`Reader`] decompresses and decodes its input, detects the format and dialect from a sample at the start, and then
//! streams records in bounded memory. It opens no files and no connections. Messages name the command's flags, which
//! correspond to the fields of [`Options`].
//!
//! ```
//! use pliantdb_import::{Options, Reader};
//!
//! let mut reader = Reader::open(&b"_id;item\r\nk1;Tea\r\n"[..], "stock.csv", &Options::default()).unwrap();
//! assert!(reader.advance().unwrap());
//! let document = reader.document().unwrap().unwrap();
//! assert_eq!((document.id.as_str(), document.body.as_str()), ("k1", r#"{"item":"Tea"}"#));
//! ```

mod decoding;
mod detected;
pub mod escaping;
mod format;
mod header_marks;
mod ids;
mod json;
mod matching;
mod options;
mod reader;
mod records;
mod schema;
mod table;
mod values;

pub use detected::Detected;
pub use header_marks::HeaderMarks;
pub use json::{BODY_FIELD, Fields};
pub use options::{
    ColumnType, ColumnTypes, DateOrder, Decimal, Delimiter, Encoding, ExtraRows, Format, Options, Zone,
};
pub use reader::{Document, Reader};
pub use records::Record;
pub use schema::{FieldType, SchemaFields};
pub use table::extra_rows::is_total_label;

/// Why a file cannot be read any further. A single bad record is no such error: see [`Reader::document`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading or decompressing failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The content is malformed or ambiguous. The message names the cause and the fix.
    #[error("{0}")]
    Content(String),
}
