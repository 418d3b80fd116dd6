//! Splits a CSV record into cells.
//!
//! The `csv` crate is not used here because it accepts malformed quoting without reporting it, and does not recognise
//! a quoted cell after padding.

use std::borrow::Cow;

/// The syntax of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dialect {
    pub(crate) delimiter: u8,
    /// Whether cells may be quoted.
    pub(crate) quotes: bool,
    /// Whether whitespace around cells is padding.
    pub(crate) trim: bool,
    /// Whether a CR without an LF ends a row. Otherwise it is part of a cell.
    pub(crate) cr_ends_rows: bool,
}

pub(crate) struct Cell<'r> {
    pub(crate) text: Cow<'r, str>,
    /// Whether a space precedes it.
    pub(crate) is_padded: bool,
    pub(crate) is_quoted: bool,
}

impl Cell<'_> {
    pub(crate) fn is_blank(&self) -> bool {
        self.text.trim_start().is_empty()
    }
}

impl Dialect {
    pub(crate) fn split(self, record: &str) -> Result<Vec<Cell<'_>>, String> {
        let mut rest = record.trim_end_matches('\r');
        let is_padding = |c: char| c == ' ' && self.delimiter != b' ';
        let mut cells = Vec::with_capacity(16);
        loop {
            let is_padded = rest.starts_with(is_padding);
            if self.trim {
                rest = rest.trim_start_matches(is_padding);
            }
            let quoted = rest.strip_prefix('"').filter(|_| self.quotes);
            let text = match quoted {
                Some(quoted) => {
                    let (text, after) = unquote(quoted).ok_or_else(|| bad_quotes(cells.len()))?;
                    rest = after.trim_start_matches(is_padding);
                    text
                }
                None => {
                    let end = rest.bytes().position(|byte| byte == self.delimiter);
                    let (text, after) = rest.split_at(end.unwrap_or(rest.len()));
                    rest = after;
                    Cow::Borrowed(if self.trim { text.trim() } else { text })
                }
            };
            cells.push(Cell {
                text,
                is_padded,
                is_quoted: quoted.is_some(),
            });
            match rest.bytes().next() {
                None => return Ok(cells),
                Some(byte) if byte == self.delimiter => rest = &rest[1..],
                Some(_) => return Err(bad_quotes(cells.len() - 1)),
            }
        }
    }
}

/// Given the text after an opening quote, returns the cell and the text after its closing quote.
fn unquote(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let mut end = text.find('"')?;
    let mut has_pairs = false;
    while text[end..].starts_with("\"\"") {
        has_pairs = true;
        end += 2 + text[end + 2..].find('"')?;
    }
    let cell = if has_pairs {
        Cow::Owned(text[..end].replace("\"\"", "\""))
    } else {
        Cow::Borrowed(&text[..end])
    };
    Some((cell, &text[end + 1..]))
}

fn bad_quotes(index: usize) -> String {
    format!(
        "field {} continues after its closing quote; double any quotes inside the cell, or pass --no-quotes",
        index + 1
    )
}
