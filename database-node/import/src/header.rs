//! Finds the header of a table below blank rows and titles.

use pliantdb_core::shorten;

use crate::dialect::{Candidate, Row};
use crate::{Error, numbers};

/// The number of rows that are searched for the header.
const MAX_TITLE_ROWS: usize = 50;

/// Returns the line of the header. Title rows are skipped only if they are set apart by a blank row or marked as
/// comments: otherwise they might be a header with missing names.
pub(crate) fn find(table: &Candidate) -> Result<u64, Error> {
    let rows = &table.rows;
    let Some(first) = rows.iter().position(|row| !row.is_blank()) else {
        return Ok(0);
    };
    if table.width == 1 || rows[first].cells.is_empty() || is_header(table, first) {
        return Ok(rows[first].line);
    }
    let mut below = first + 1..rows.len().min(MAX_TITLE_ROWS);
    let header = below.find(|at| is_header(table, *at) && !rows[*at].is_blank());
    let header = header.filter(|at| !has_data_values(&rows[*at].cells));
    let is_comment = |row: &Row| row.cells.first().is_some_and(|cell| cell.starts_with('#'));
    if let Some(at) = header
        && (rows[at - 1].is_blank() || rows[first..at].iter().all(is_comment))
    {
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
        shorten(&rows[first].cells.join(&delimiter.to_string())),
        table.width,
        rows[first].line - 1
    )))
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
        1 => names.len() == table.width && (1..table.width).any(is_named),
        _ => false,
    }
}

/// Whether a supposed header contains numbers other than years, or dates.
pub(crate) fn has_data_values(names: &[String]) -> bool {
    names.iter().any(|name| {
        let is_year = name.len() == 4 && name.parse().is_ok_and(|year: u16| (1800..2200).contains(&year));
        !is_year && (numbers::is_number(name) || name.parse::<jiff::civil::Date>().is_ok())
    })
}
