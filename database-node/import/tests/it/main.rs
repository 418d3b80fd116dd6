//! Reads whole files through the public interface.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod ambiguity;
mod dialects;
mod encodings;
mod json;
mod schema;
mod tables;

use std::io::{Cursor, Write};

use pliantdb_import::{ColumnTypes, Detected, Options, Reader, SchemaFields};

/// Everything that reading a file produced.
#[derive(Debug)]
struct Read {
    /// Each as `ID BODY`.
    documents: Vec<String>,
    /// Each as `LINE: REASON`.
    rejected: Vec<String>,
    warnings: Vec<String>,
    detected: Detected,
}

impl Read {
    /// The documents of a file that caused no rejection and no warning.
    #[track_caller]
    fn clean(self) -> Vec<String> {
        assert!(self.rejected.is_empty() && self.warnings.is_empty(), "{self:?}");
        self.documents
    }
}

fn read(name: &str, content: impl AsRef<[u8]>, options: &Options) -> Result<Read, String> {
    read_with_schema(name, content, options, &SchemaFields::new())
}

fn read_with_schema(
    name: &str,
    content: impl AsRef<[u8]>,
    options: &Options,
    fields: &SchemaFields,
) -> Result<Read, String> {
    let input = Cursor::new(content.as_ref().to_vec());
    let mut reader = Reader::open(input, name, options).map_err(|error| error.to_string())?;
    reader.apply_schema(fields).map_err(|error| error.to_string())?;
    let (mut documents, mut rejected) = (Vec::new(), Vec::new());
    while reader.advance().map_err(|error| error.to_string())? {
        match reader.document() {
            Ok(Some(document)) => documents.push(format!("{} {}", document.id, document.body.as_str())),
            Ok(None) => {}
            Err(reason) => rejected.push(format!("{}: {reason}", reader.record().line)),
        }
    }
    Ok(Read {
        documents,
        rejected,
        detected: reader.detected(),
        warnings: reader.finish(),
    })
}

/// The default options, with changes.
fn with(change: impl FnOnce(&mut Options)) -> Options {
    let mut options = Options::default();
    change(&mut options);
    options
}

fn typed(types: &str) -> Options {
    with(|options| options.types = types.parse::<ColumnTypes>().unwrap().0)
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

#[track_caller]
fn assert_mentions(messages: &[String], parts: &[&str]) {
    let [message] = messages else {
        panic!("expected one message: {messages:?}");
    };
    assert!(parts.iter().all(|part| message.contains(part)), "{message}");
}
