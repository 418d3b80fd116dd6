//! Connects decoding, detection, framing and conversion.

use std::io::{BufReader, Read};

use pliantdb_core::{Body, DocumentId};

use crate::decoding::{ENCODING_HINT, Input, Text};
use crate::json::JsonDocuments;
use crate::records::{Framing, LONGEST, Records};
use crate::table::Table;
use crate::table::column::Column;
use crate::table::dialect::{self, Candidate};
use crate::table::header;
use crate::{ColumnType, Detected, Error, Format, HeaderMarks, Options, Record, SchemaFields, format, ids};

/// A document to import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// From the record, or generated.
    pub id: DocumentId,
    /// Whether the record has no id of its own.
    pub has_generated_id: bool,
    /// The content.
    pub body: Body,
}

enum Converter {
    Json(JsonDocuments),
    Table(Box<Table>),
}

/// Streams the records of a file.
pub struct Reader {
    records: Records<BufReader<Input>>,
    converter: Converter,
    /// The name that generated ids depend on.
    file_name: String,
    detected: Detected,
    warnings: Vec<String>,
    documents: u64,
}

impl Reader {
    /// Detects how to read `input`, and reads its header. `file_name` excludes the directory.
    ///
    /// # Errors
    /// If the start of the file is unreadable or ambiguous, or does not fit the options.
    pub fn open(
        input: impl Read + Send + 'static,
        file_name: &str,
        options: &Options,
    ) -> Result<Self, Error> {
        let mut warnings = Vec::new();
        let encoding = options.encoding.map(|encoding| encoding.0);
        let mut text = Text::open(Box::new(input), encoding)?;
        let by_name = Format::of_name(format::without_gz(file_name));
        let file_name = if text.is_gzip {
            format::without_gz(file_name)
        } else {
            file_name
        };
        let mut detected = Detected {
            gzip: text.is_gzip,
            encoding: text.encoding.name(),
            line_ends: line_ends(&text.sample),
            ..Detected::default()
        };
        text.skip_lines(options.skip_rows.unwrap_or(0))?;
        let (records, converter) = match format::json_framing(&text, options.format, by_name, &mut warnings)?
        {
            Some(framing) => {
                let is_lines = matches!(framing, Framing::Lines(_));
                detected.format = if is_lines { Format::Jsonl } else { Format::Json }.name();
                if !options.types.is_empty() || options.infer_types || !options.nulls.is_empty() {
                    warnings.push("--types, --infer-types and --null are ignored for JSON".to_owned());
                }
                let documents = JsonDocuments {
                    id_fields: options.id_columns.clone(),
                    minifies: !is_lines,
                    is_mongo: options.format == Some(Format::Mongoexport),
                    ..JsonDocuments::default()
                };
                (stream(text, framing), Converter::Json(documents))
            }
            None => {
                let sample = detect_dialect(&mut text, by_name, options, &mut warnings)?;
                let (records, table) = open_table(text, &sample, options, &mut warnings)?;
                let delimiter = table.dialect.delimiter;
                detected.format = if delimiter == b'\t' {
                    Format::Tsv
                } else {
                    Format::Csv
                }
                .name();
                detected.delimiter = Some(char::from(delimiter));
                detected.header_line = options.columns.is_empty().then_some(records.record.line);
                (detected.trim, detected.unescape_formulas) = (table.dialect.trim, table.unescapes);
                (records, Converter::Table(Box::new(table)))
            }
        };
        Ok(Self {
            records,
            converter,
            file_name: options.source_name.as_deref().unwrap_or(file_name).to_owned(),
            detected,
            warnings,
            documents: 0,
        })
    }

    /// Takes column names and types from the target collection's fields, and keeps an id column that is one of them.
    /// [`Options::types`] takes precedence. Call it before the first record.
    ///
    /// # Errors
    /// If a column matches several fields, or several columns match one.
    pub fn apply_schema(&mut self, fields: &SchemaFields) -> Result<(), Error> {
        match &mut self.converter {
            Converter::Json(documents) => documents.schema.clone_from(fields),
            Converter::Table(_) if fields.is_empty() => {}
            Converter::Table(table) => {
                table.apply_schema(fields)?;
                table.observe_sample();
            }
        }
        Ok(())
    }

    /// Infers column types from a whole file instead of its start. `second` is another reader of the same file.
    pub fn infer_from(&mut self, mut second: Self) {
        let Converter::Table(table) = &mut self.converter else {
            return;
        };
        // The import itself reports an error when it gets there.
        while second.advance().unwrap_or(false) {
            if let Ok(record) = str::from_utf8(&second.record().bytes) {
                table.observe(record, second.record().is_last);
            }
        }
        table.settle();
    }

    /// Moves to the next record; `false` at the end of the file.
    ///
    /// # Errors
    /// If reading fails, or the end of the record cannot be found.
    pub fn advance(&mut self) -> Result<bool, Error> {
        self.records.advance()
    }

    /// The current record.
    #[must_use]
    pub fn record(&self) -> &Record {
        &self.records.record
    }

    /// Converts the current record; `None` if it is blank.
    ///
    /// # Errors
    /// The reason to reject the record. Later records are unaffected.
    pub fn document(&mut self) -> Result<Option<Document>, String> {
        let record = &self.records.record;
        let text = text_of(record, self.detected.encoding)?;
        let converted = match &mut self.converter {
            Converter::Json(_) if text.trim_ascii_start().is_empty() => None,
            Converter::Json(documents) => Some(documents.read(text, record.line)?),
            Converter::Table(table) => table.read(text, record.line, record.is_last)?,
        };
        self.documents += u64::from(converted.is_some());
        Ok(converted.map(|(id, body)| Document {
            has_generated_id: id.is_none(),
            id: id.unwrap_or_else(|| ids::generate(&self.file_name, record)),
            body,
        }))
    }

    /// How the file has been read so far.
    #[must_use]
    pub fn detected(&self) -> Detected {
        let mut detected = self.detected.clone();
        match &self.converter {
            Converter::Json(documents) if documents.has_converted => {
                detected.format = Format::Mongoexport.name();
            }
            Converter::Json(_) => {}
            Converter::Table(table) => {
                let described = |column: &Column| {
                    let field = column.renamed_to.as_ref().map(|field| format!("field {field:?}"));
                    let parts = Vec::from_iter(field.into_iter().chain(describe(column)));
                    (!parts.is_empty()).then(|| (column.name.clone(), parts.join(", ")))
                };
                detected.columns = table.columns.iter().filter_map(described).collect();
            }
        }
        detected
    }

    /// Takes the warnings about how the file was opened.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Ends reading, and returns the remaining warnings, including those about the records.
    #[must_use]
    pub fn finish(mut self) -> Vec<String> {
        self.warnings.extend(self.records.stray_cr_line.map(|line| {
            format!(
                "line {line} has a carriage return inside a cell, which was kept; if it ends a row, convert the file \
                 to one kind of line end"
            )
        }));
        match &self.converter {
            Converter::Table(table) => self.warnings.extend(table.warnings()),
            Converter::Json(documents) => {
                self.warnings.extend(documents.name_warnings.iter().cloned());
                self.warnings.extend(documents.unconverted_line.map(|line| {
                    format!(
                        "line {line} has MongoDB wrappers such as $date, which were kept; pass --format mongoexport \
                         to convert them"
                    )
                }));
                let record = self.record().bytes.trim_ascii();
                let wraps_list = || {
                    let fields = str::from_utf8(record).ok().and_then(crate::Fields::of);
                    let is_list = |json: &str| {
                        json.strip_prefix('[')
                            .is_some_and(|rest| rest.trim_start().starts_with('{'))
                    };
                    fields.is_some_and(|fields| fields.0.iter().any(|(_, value)| is_list(value.get())))
                };
                if self.documents == 1 && wraps_list() {
                    self.warnings.push(
                        "the file is a single object, and was read as one document; to import an array inside it, \
                         extract the array first, for example with jq"
                            .to_owned(),
                    );
                }
            }
        }
        self.warnings
    }
}

fn stream(text: Text, framing: Framing) -> Records<BufReader<Input>> {
    let (offset, line) = (text.offset, text.line);
    Records::new(
        BufReader::with_capacity(256 << 10, text.into_input()),
        framing,
        offset,
        line,
    )
}

fn detect_dialect(
    text: &mut Text,
    by_name: Option<Format>,
    options: &Options,
    warnings: &mut Vec<String>,
) -> Result<Candidate, Error> {
    let announced = dialect::take_sep_line(text)?;
    let first_line = text.sample.split(|byte| matches!(byte, b'\n' | b'\r')).next();
    let is_exported =
        str::from_utf8(first_line.unwrap_or_default()).is_ok_and(|line| HeaderMarks::of(line).is_some());
    let announced = announced.or(is_exported.then_some(b','));
    let options = &Options {
        trim: options.trim.or(is_exported.then_some(false)),
        ..options.clone()
    };
    let by_format = (options.format == Some(Format::Tsv)).then_some(b'\t');
    let known = options
        .delimiter
        .map(|delimiter| delimiter.0)
        .or(by_format)
        .or(announced);
    let preferred = if by_name == Some(Format::Tsv) { b'\t' } else { b',' };
    let has_format = options.format.or(by_name).is_some();
    let sample = dialect::detect(text, known, has_format.then_some(preferred), options, warnings)?;
    if sample.width == 1 && known.is_none() && !has_format {
        return Err(Error::Content(
            "cannot detect the format from the name or the content; pass --format csv or --format jsonl"
                .to_owned(),
        ));
    }
    Ok(sample)
}

/// Reads up to and including the header, and lets the table observe the rest of the sample.
fn open_table(
    text: Text,
    sample: &Candidate,
    options: &Options,
    warnings: &mut Vec<String>,
) -> Result<(Records<BufReader<Input>>, Table), Error> {
    let framing = Framing::Table(sample.dialect);
    let (start, first_line, encoding) = (text.whole_lines().to_vec(), text.line, text.encoding.name());
    let mut records = stream(text, framing);
    let mut table = if options.columns.is_empty() {
        let line = match options.skip_rows {
            Some(_) => sample
                .rows
                .iter()
                .find(|row| !row.is_blank())
                .map_or(0, |row| row.line),
            None => header::find(sample, warnings)?,
        };
        while records.record.line < line || records.record.bytes.trim_ascii().is_empty() {
            if !records.advance()? {
                return Err(Error::Content("the file is empty: it has no header".to_owned()));
            }
        }
        let line = records.record.line;
        let header = text_of(&records.record, encoding)
            .map_err(|reason| Error::Content(format!("the header on line {line}: {reason}")))?;
        Table::new(Some(header), line, sample, options, warnings)?
    } else {
        Table::new(None, 0, sample, options, warnings)?
    };
    let mut ahead = Records::new(start.as_slice(), framing, 0, first_line);
    while ahead.advance().unwrap_or(false) {
        if ahead.record.line > records.record.line
            && let Ok(record) = str::from_utf8(&ahead.record.bytes)
        {
            table.sample.push((record.to_owned(), ahead.record.is_last));
        }
    }
    table.observe_sample();
    Ok((records, table))
}

fn text_of<'r>(record: &'r Record, encoding: &str) -> Result<&'r str, String> {
    if record.is_truncated {
        return Err(format!(
            "it is longer than {LONGEST} bytes; check for a missing quote or line end"
        ));
    }
    str::from_utf8(&record.bytes).map_err(|_| {
        format!(
            "it is not valid {encoding}; correct it or, if the file has no byte order mark, {ENCODING_HINT}"
        )
    })
}

fn line_ends(sample: &[u8]) -> Option<&'static str> {
    Some(match sample[memchr::memchr2(b'\n', b'\r', sample)?..] {
        [b'\r', b'\n', ..] => "CRLF",
        [b'\r', ..] => "CR",
        _ => "LF",
    })
}

/// What was deduced about a column from its values.
fn describe(column: &Column) -> Option<String> {
    match column.kind {
        ColumnType::String => None,
        ColumnType::Number if column.marks.has_decimal_comma() => {
            Some("number with decimal comma".to_owned())
        }
        ColumnType::Date => column
            .dates
            .order()
            .map(|order| format!("date in {} order", order.name())),
        kind => column.is_inferred().then(|| kind.name().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No input causes a panic, an endless loop, an invalid document or an unbounded message.
    #[test]
    fn any_file() {
        let seeds = [
            "Title\n\n_id;n;ok;d;j\n1;2,5;true;31.01.2024 1:02 PM +01;\"[1,\n\"\"x\"\"]\"\n\n2;;;;\n",
            "{\"_id\": {\"$oid\": \"a\"}, \"b\": [{\"$date\": 1}]}\r\n7\n{\"_id\": 7, \"_body\": null}\n",
            "[\n {\"a\": \"]\"},\n [1]\n]",
        ];
        let seeds = seeds.map(|seed| seed.as_bytes().to_vec());
        let crate::ColumnTypes(types) = "d:date,j:json".parse().unwrap();
        let options = Options {
            types,
            infer_types: true,
            ..Options::default()
        };
        bolero::check!()
            .with_iterations(pliantdb_fuzzing::RUNS / 4)
            .with_type()
            .for_each(|input| {
                let bytes = std::io::Cursor::new(pliantdb_fuzzing::bytes(input, &seeds));
                let Ok(mut reader) = Reader::open(bytes, "file", &options) else {
                    return;
                };
                let mut end = 0;
                while reader.advance().unwrap_or(false) {
                    assert!(end <= reader.record().offset && reader.record().offset < reader.record().end);
                    end = reader.record().end;
                    match reader.document() {
                        Ok(None) => {}
                        Ok(Some(document)) => drop(Body::parse(document.body.into_bytes()).unwrap()),
                        Err(reason) => assert!(reason.len() < 4000, "{reason}"),
                    }
                }
            });
    }
}
