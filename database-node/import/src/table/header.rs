//! Finds the header of a table below blank rows and titles.

use std::collections::HashSet;

use pliantdb_core::shorten;

use crate::Error;
use crate::table::dialect::{Candidate, DELIMITERS, Row};
use crate::values::{dates, numbers};

/// The number of rows that are searched for the header.
const MAX_TITLE_ROWS: usize = 50;
/// The number of skipped rows that a message quotes.
const MAX_QUOTED_ROWS: usize = 3;

/// Returns the line of the header. Title rows are skipped only if they are set apart by a blank row or marked as
/// comments: otherwise they might be a header with missing names.
pub(crate) fn find(table: &Candidate, warnings: &mut Vec<String>) -> Result<u64, Error> {
    let rows = &table.rows;
    let Some(first) = rows.iter().position(|row| !row.is_blank()) else {
        return Ok(0);
    };
    if table.width == 1 || rows[first].cells.is_empty() || is_header(table, first) {
        refuse_wide_title(table, first)?;
        return Ok(rows[first].line);
    }
    let mut below = first + 1..rows.len().min(MAX_TITLE_ROWS);
    let header = below.find(|at| is_header(table, *at) && !rows[*at].is_blank());
    let header = header.filter(|at| !has_data_values(&rows[*at].cells));
    if let Some(at) = header
        && (rows[at - 1].is_blank() || rows[first..at].iter().all(Row::is_comment))
    {
        warnings.push(check_skipped(table, first, at)?);
        refuse_wide_title(table, at)?;
        return Ok(rows[at].line);
    }
    let fix = match header {
        Some(at) => format!(
            "if it is a title and the header is on line {}, pass --skip-rows {}",
            rows[at].line,
            rows[at].line - 1
        ),
        None => "name every column, or skip title rows with --skip-rows N".to_owned(),
    };
    let delimiter = char::from(table.dialect.delimiter);
    Err(Error::Content(format!(
        "line {} ({:?}) does not name the {} columns that the rows below have with the delimiter {delimiter:?}; {fix}; \
         if it is the header, pass --skip-rows {} and check --delimiter",
        rows[first].line,
        text(table, &rows[first]),
        table.width,
        rows[first].line - 1
    )))
}

/// A row for a message, without trailing delimiters.
fn text(table: &Candidate, row: &Row) -> String {
    let delimiter = char::from(table.dialect.delimiter).to_string();
    shorten(&row.cells[..filled_width(row)].join(&delimiter)).to_string()
}

/// Spreadsheets pad titles with empty cells, which do not count.
fn filled_width(row: &Row) -> usize {
    row.cells
        .iter()
        .rposition(|cell| !cell.is_empty())
        .map_or(0, |at| at + 1)
}

/// Returns the warning about the rows from `first` up to the header, or refuses them if they look like a table.
fn check_skipped(table: &Candidate, first: usize, header: usize) -> Result<String, Error> {
    let skipped = || table.rows[first..header].iter().filter(|row| !row.is_blank());
    let mut quoted: Vec<String> = skipped()
        .take(MAX_QUOTED_ROWS)
        .map(|row| format!("{:?}", text(table, row)))
        .collect();
    if let more @ 1.. = skipped().count() - quoted.len() {
        quoted.push(format!("and {more} more"));
    }
    let quoted = quoted.join(", ");
    let (start, line) = (table.rows[first].line, table.rows[header].line);
    let fix = format!(
        "pass --skip-rows {} if the header is on line {line}, or --skip-rows {} if it is on line {start}",
        line - 1,
        start - 1
    );
    let mut widths = skipped().filter(|row| !row.is_comment()).map(filled_width);
    let mut seen = HashSet::new();
    if widths.any(|width| width > 1 && !seen.insert(width)) {
        Err(Error::Content(format!(
            "the rows above line {line} ({quoted}) may be titles or a table of their own; {fix}"
        )))
    } else {
        Ok(format!("skipped the title above line {line} ({quoted}); {fix}"))
    }
}

/// Refuses the row at `header` if it may be a title that happens to be as wide as the table.
fn refuse_wide_title(table: &Candidate, header: usize) -> Result<(), Error> {
    let rows = &table.rows;
    let is_likelier = |at: &usize| {
        let (row, above) = (&rows[*at], &rows[header..*at]);
        let titles = || above.iter().filter(|row| !row.is_blank());
        let is_next = titles().count() == 1;
        let follows_blank = rows[at - 1].is_blank();
        let has_names = filled_width(row) > 0 && !row.is_comment() && !has_data_values(&row.cells);
        // A single column of such values is reported when the delimiter is chosen.
        let has_delimiter = |cell: &String| cell.bytes().any(|byte| DELIMITERS.contains(&byte));
        let is_outranked = rows[header].has_known_name && !(row.has_known_name && is_next && follows_blank);
        has_names
            && !is_outranked
            && !(table.width == 1 && row.cells.iter().any(has_delimiter))
            && is_header(table, *at)
            && (row.has_known_name
                || titles().all(Row::is_comment)
                || (is_next && follows_blank)
                || ((is_next || follows_blank) && values_below(table, *at) > usize::from(!follows_blank)))
    };
    let Some(other) = (header + 1..rows.len().min(MAX_TITLE_ROWS)).find(is_likelier) else {
        return Ok(());
    };
    let other = &rows[other];
    Err(Error::Content(format!(
        "line {} ({:?}) may be a title; pass --skip-rows {} if the header is on line {} ({:?}), or --skip-rows {} if \
         it is the header itself",
        rows[header].line,
        text(table, &rows[header]),
        other.line - 1,
        other.line,
        text(table, other),
        rows[header].line - 1
    )))
}

/// The length of the longest column that has a name in the row `at`, and only numbers or dates below it.
pub(crate) fn values_below(table: &Candidate, at: usize) -> usize {
    let count = |(column, name): (usize, &String)| {
        let cells = table.rows[at + 1..]
            .iter()
            .filter_map(|row| row.cells.get(column));
        let mut filled = cells.filter(|cell| !cell.is_empty());
        (!name.is_empty() && !is_value(name)).then_some(())?;
        filled.try_fold(0, |count, cell| is_value(cell).then_some(count + 1))
    };
    table.rows[at]
        .cells
        .iter()
        .enumerate()
        .filter_map(count)
        .max()
        .unwrap_or(0)
}

fn is_value(cell: &str) -> bool {
    numbers::is_number(cell) || dates::is_date(cell)
}

/// Whether a row names the columns that have values below it.
fn is_header(table: &Candidate, at: usize) -> bool {
    let names = &table.rows[at].cells;
    let is_named = |column: usize| names.get(column).is_some_and(|name| !name.is_empty());
    let data = || {
        table.rows[at + 1..]
            .iter()
            .filter(|row| row.cells.len() == table.width)
    };
    let has_values = |column: usize| data().any(|row| !row.cells[column].is_empty());
    let unnamed = (0..table.width).filter(|column| !is_named(*column) && has_values(*column));
    match unnamed.count() {
        0 => true,
        // Data frames are written with an unnamed index column. A title has one cell, the first.
        1 => names.len() == table.width && (table.rows[at].has_known_name || (1..table.width).any(is_named)),
        _ => false,
    }
}

/// Whether a supposed header contains numbers other than years, or dates.
pub(crate) fn has_data_values(names: &[String]) -> bool {
    names.iter().any(|name| {
        let is_year = name.len() == 4 && name.parse().is_ok_and(|year: u16| (1800..2200).contains(&year));
        !is_year && is_value(name)
    })
}
