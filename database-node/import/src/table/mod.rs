//! Turns the rows of a table into documents.

pub(crate) mod cells;
pub(crate) mod column;
pub(crate) mod dialect;
pub(crate) mod extra_rows;
pub(crate) mod header;
mod json_columns;
pub(crate) mod one_column;

use std::collections::HashSet;

use pliantdb_core::{Body, DocumentId, shorten};

use crate::options::{find_id_names, find_name};
use crate::values::numbers::Marks;
use crate::{ColumnType, Error, ExtraRows, HeaderMarks, Options, SchemaFields, escaping, ids, matching};
use cells::{Cell, Dialect};
use column::Column;
use dialect::Candidate;

pub(crate) struct Table {
    pub(crate) dialect: Dialect,
    pub(crate) columns: Vec<Column>,
    options: Options,
    /// The first rows, which resolve ambiguous values, and whether each is the last.
    pub(crate) sample: Vec<(String, bool)>,
    /// The text of the header, to recognise concatenated files.
    header: String,
    id_columns: Vec<usize>,
    /// Whether a single id column is also a field, because the schema declares it.
    keeps_id: bool,
    /// The unnamed column whose values become the field `""`. Other unnamed columns must be empty.
    unnamed_column: Option<usize>,
    /// A width besides the header's that rows may have, because they differ from it by trailing delimiters.
    other_width: Option<usize>,
    pub(crate) unescapes: bool,
    /// Whether the header has the marks of an export, whose numbers are JSON.
    is_export: bool,
    /// `None` rejects them.
    extra_rows: Option<ExtraRows>,
    /// The first line whose apostrophe before a formula was kept.
    escaped_line: Option<u64>,
}

impl Table {
    /// `header` is `None` if [`Options::columns`] names the columns. `sample` supplies the rows below `line`.
    pub(crate) fn new(
        header: Option<&str>,
        line: u64,
        sample: &Candidate,
        options: &Options,
        warnings: &mut Vec<String>,
    ) -> Result<Self, Error> {
        let invalid = |reason: String| match header {
            Some(_) => Error::Content(format!("the header on line {line}: {reason}")),
            None => Error::Content(format!("--columns: {reason}")),
        };
        let marks = header.filter(|_| sample.dialect.quotes).and_then(HeaderMarks::of);
        let is_escaped = marks.as_ref().is_some_and(|marks| marks.escapes);
        let unescapes = options.unescape_formulas.unwrap_or(is_escaped);
        let name = |cell: &Cell<'_>| {
            if unescapes {
                escaping::unescape(&cell.text).to_owned()
            } else {
                cell.text.trim().to_owned()
            }
        };
        let names: Vec<String> = match header {
            Some(header) => sample
                .dialect
                .split(header)
                .map_err(invalid)?
                .iter()
                .map(name)
                .collect(),
            None => options.columns.clone(),
        };
        let mut distinct = HashSet::new();
        if let Some(name) = names
            .iter()
            .find(|name| !name.is_empty() && !distinct.insert(*name))
        {
            return Err(invalid(format!(
                "the column {:?} appears twice; rename one, or pass --skip-rows if this line is not the header",
                shorten(name)
            )));
        }
        let known = options.column_names();
        let is_known = |name: &String| name == ids::DEFAULT_COLUMN || known.contains(&name.to_lowercase());
        let is_confirmed = header.is_none() || options.skip_rows.is_some() || names.iter().any(is_known);
        if !is_confirmed && header::has_data_values(&names) {
            return Err(Error::Content(format!(
                "line {line} has numbers or dates, so it may be a record; if the file has no header, name the columns \
                 with --columns; if it is the header, pass --skip-rows {}",
                line - 1
            )));
        }

        let listed = || names.iter().map(String::as_str);
        let missing = |name: &str, flag: &str| {
            let known = listed().take(20).map(|name| format!("{:?}", shorten(name)));
            invalid(format!(
                "there is no column {:?}, which {flag} names; the columns are {}",
                shorten(name),
                known.collect::<Vec<_>>().join(", ")
            ))
        };
        let mut declared = vec![None; names.len()];
        for (name, kind) in &options.types {
            declared[find_name(listed(), name).ok_or_else(|| missing(name, "--types"))?] = Some(*kind);
        }
        let id_columns = match options.id_columns.as_slice() {
            [] => Vec::from_iter(listed().position(|name| name == ids::DEFAULT_COLUMN)),
            wanted => find_id_names(listed(), wanted).map_err(|name| missing(name, "--id-column"))?,
        };
        if id_columns.is_empty() {
            warnings.extend(matching::unused_id_warning(listed()));
        }

        let data = || {
            sample
                .rows
                .iter()
                .filter(|row| row.line > line && !row.is_blank())
        };
        json_columns::declare(&names, marks.as_ref(), &Vec::from_iter(data()), &mut declared)
            .map_err(Error::Content)?;
        let has_values =
            |at: &usize| data().any(|row| row.cells.get(*at).is_some_and(|cell| !cell.is_empty()));
        let unnamed = || (0..names.len()).filter(|at| names[*at].is_empty());
        let unnamed_column = unnamed().find(has_values);
        if let Some(at) = unnamed_column.filter(|at| id_columns != [*at] && !unescapes) {
            warnings.push(format!(
                "column {} has values but no name, so they are imported as the field \"\"; if line {line} is a title, \
                 pass --skip-rows {line}",
                at + 1
            ));
        }
        // A single row with a surplus cell has an unquoted delimiter, which shifts its values.
        let named_width = names
            .iter()
            .rposition(|name| !name.is_empty())
            .map_or(0, |at| at + 1);
        let is_uniform = data().all(|row| row.cells.len() == sample.width);
        let other_width = if is_uniform && sample.width > names.len() {
            Some(sample.width)
        } else {
            Some(named_width).filter(|width| unnamed_column.is_none_or(|at| at < *width))
        };
        let unnamed_column = unnamed_column.or_else(|| unnamed().next());

        let column =
            |(at, (name, declared))| Column::new(name, declared, options.infer_types && id_columns != [at]);
        Ok(Self {
            dialect: sample.dialect,
            columns: names.into_iter().zip(declared).enumerate().map(column).collect(),
            options: options.clone(),
            sample: Vec::new(),
            header: header.unwrap_or_default().to_owned(),
            id_columns,
            keeps_id: false,
            unnamed_column,
            other_width,
            unescapes,
            is_export: marks.is_some(),
            // Every row of an export is a document.
            extra_rows: options.extra_rows.or(marks.map(|_| ExtraRows::Keep)),
            escaped_line: None,
        })
    }

    pub(crate) fn apply_schema(&mut self, fields: &SchemaFields) -> Result<(), Error> {
        let names = Vec::from_iter(self.columns.iter().map(|column| column.name.as_str()));
        let matched = matching::fields_of(&names, fields).map_err(Error::Content)?;
        for (at, (column, field)) in self.columns.iter_mut().zip(matched).enumerate() {
            if let Some(field) = field {
                column.apply_schema(field, fields[field]);
                self.keeps_id |= self.id_columns == [at];
            }
        }
        Ok(())
    }

    /// Whether any column's interpretation depends on its values.
    fn needs_observations(&self) -> bool {
        self.options.infer_types
            || self
                .columns
                .iter()
                .any(|column| column.kind != ColumnType::String)
    }

    pub(crate) fn observe_sample(&mut self) {
        if self.needs_observations() {
            let sample = std::mem::take(&mut self.sample);
            for (record, is_last) in &sample {
                self.observe(record, *is_last);
            }
            self.sample = sample;
        }
        self.settle();
    }

    /// Records what a row shows about types, decimal marks and date orders. [`Table::settle`] applies it.
    pub(crate) fn observe(&mut self, record: &str, is_last: bool) {
        let Ok(Some(cells)) = self.cells(record, is_last) else {
            return;
        };
        for (column, cell) in self.columns.iter_mut().zip(&cells) {
            if !cell.is_blank() && !is_null(&cell.text, &self.options) {
                column.observe(cell.text.trim(), &self.options);
            }
        }
    }

    pub(crate) fn settle(&mut self) {
        let any_column = |has: fn(&Marks) -> bool| {
            let mut numeric = self.columns.iter().filter(|column| column.holds_numbers());
            numeric.any(|column| has(&column.marks))
        };
        // Spreadsheets choose the semicolon where the comma is the decimal mark. There, 31.01 is a date.
        let suggests_comma = self.dialect.delimiter == b';' || any_column(Marks::suggests_decimal_comma);
        let uses_point = self.is_export || (any_column(Marks::has_decimal_point) && !suggests_comma);
        for column in &mut self.columns {
            if uses_point {
                column.marks.adopt_decimal_point();
            }
            column.infer(&self.options);
        }
    }

    /// The cells of a row of the right width; `None` for a blank or skipped row.
    fn cells<'r>(&self, record: &'r str, is_last: bool) -> Result<Option<Vec<Cell<'r>>>, String> {
        let cells = self.dialect.split(record)?;
        let is_blank = |cell: &Cell<'_>| cell.text.is_empty() || (!self.unescapes && cell.is_blank());
        if cells.iter().all(is_blank) {
            return Ok(None);
        }
        match (self.extra_rows, self.describe_extra(record, &cells, is_last)) {
            (Some(ExtraRows::Keep), _) | (_, None) => {}
            (Some(ExtraRows::Skip), _) => return Ok(None),
            (None, Some(what)) => {
                return Err(format!(
                    "it {what}; pass --extra-rows skip to ignore such rows, or --extra-rows keep to import them; if you repeat an import of rows without ids, add --on-conflict skip"
                ));
            }
        }
        let (found, expected) = (cells.len(), self.columns.len());
        if found == expected || (Some(found) == self.other_width && cells.iter().skip(expected).all(is_blank))
        {
            return Ok(Some(cells));
        }
        let hint = if found > expected {
            format!(
                "; quote cells that contain {:?}",
                char::from(self.dialect.delimiter)
            )
        } else {
            String::new()
        };
        Err(format!(
            "it has {found} fields, and the header has {expected}{hint}"
        ))
    }

    fn describe_extra(&self, record: &str, cells: &[Cell<'_>], is_last: bool) -> Option<&'static str> {
        // In concatenated files, each header can start with a byte order mark.
        if record.trim_start_matches('\u{feff}') == self.header {
            Some("repeats the header")
        } else {
            extra_rows::is_total(cells, is_last).then_some("looks like a row of totals")
        }
    }

    /// Reads a row; `None` for a blank or skipped one.
    pub(crate) fn read(
        &mut self,
        record: &str,
        line: u64,
        is_last: bool,
    ) -> Result<Option<(Option<DocumentId>, Body)>, String> {
        let Some(cells) = self.cells(record, is_last)? else {
            return Ok(None);
        };
        let id = self.id(&cells)?;
        let mut object = String::with_capacity(record.len() + 16 * cells.len());
        object.push('{');
        for (at, (column, cell)) in self.columns.iter_mut().zip(&cells).enumerate() {
            if (self.id_columns == [at] && !self.keeps_id) || is_null(&cell.text, &self.options) {
                continue;
            }
            if column.name.is_empty() && self.unnamed_column != Some(at) {
                if cell.is_blank() {
                    continue;
                }
                return Err(format!(
                    "column {} has the value {:?} but no name; name it in the header",
                    at + 1,
                    shorten(&cell.text)
                ));
            }
            let text = if self.unescapes {
                escaping::unescape(&cell.text)
            } else {
                &cell.text
            };
            column.write(text, &self.options, &mut object)?;
        }
        object.push('}');
        // Only embedded JSON can make the object invalid, by its depth or its escapes.
        let body = if self.columns.iter().any(|column| column.kind == ColumnType::Json) {
            Body::try_from(object).map_err(|error| error.to_string())?
        } else {
            Body::from_checked(object)
        };
        self.note_escapes(&cells, line);
        Ok(Some((id, body)))
    }

    fn id(&self, cells: &[Cell<'_>]) -> Result<Option<DocumentId>, String> {
        let part = |at: &usize| match cells.get(*at).map(|cell| &*cell.text) {
            Some(text) if !text.is_empty() && !is_null(text, &self.options) => Ok(if self.unescapes {
                escaping::unescape(text)
            } else {
                text
            }),
            _ => Err(format!(
                "the id column {:?} is empty",
                shorten(&self.columns[*at].name)
            )),
        };
        match self.id_columns.as_slice() {
            [] => Ok(None),
            [at] => ids::parse(part(at)?).map(Some),
            several => ids::join(&several.iter().map(part).collect::<Result<Vec<_>, _>>()?).map(Some),
        }
    }

    fn note_escapes(&mut self, cells: &[Cell<'_>], line: u64) {
        let is_escaped = |cell: &Cell<'_>| escaping::unescape(&cell.text).len() < cell.text.len();
        if !self.unescapes && self.options.unescape_formulas.is_none() && cells.iter().any(is_escaped) {
            self.escaped_line.get_or_insert(line);
        }
    }

    /// Warnings about the rows read so far.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.escaped_line.map(|line| {
            format!(
                "line {line} has an apostrophe before a formula character, which was kept; pass --unescape-formulas \
                 to remove it"
            )
        }));
        for column in &self.columns {
            let findings = [
                (
                    column.holds_numbers() && column.kind == ColumnType::String,
                    "has ambiguous numbers, and was left as strings; pass --decimal point or --decimal comma",
                ),
                (
                    column.dates.assumed_utc,
                    "has times without an offset, which were read as UTC; pass --time-zone to confirm or change that",
                ),
                (
                    column.dates.assumed_century,
                    "has two-digit years, which were read as 1969 to 2068",
                ),
            ];
            let found = findings.into_iter().filter(|(applies, _)| *applies);
            warnings.extend(found.map(|(_, text)| format!("the column {:?} {text}", shorten(&column.name))));
        }
        warnings
    }
}

fn is_null(cell: &str, options: &Options) -> bool {
    options.nulls.iter().any(|marker| marker == cell.trim())
}
