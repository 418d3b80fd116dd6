//! HeaderMarks in the header of an exported CSV file, which tell import how to read the cells.
//!
//! A mark is a pair of quotes that the name does not need, so other CSV parsers ignore it. A quoted `"_id"` means that
//! formulas are [escaped](crate::escaping), and any other quoted name means that the column holds JSON. Only a header
//! that starts with `_id` has marks: other programs quote a leading `ID`, which Excel would take for a SYLK file.

use crate::table::cells::{Cell, Dialect};
use crate::values::numbers;
use crate::{escaping, ids};

/// How to read the cells of an exported file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderMarks {
    /// Whether strings, ids and names are escaped.
    pub escapes: bool,
    /// The positions of the columns that hold JSON, which includes numbers and booleans. The id is at 0.
    pub json_columns: Vec<usize>,
}

fn needs_quotes(name: &str) -> bool {
    name.contains([',', '"', '\r', '\n'])
}

impl HeaderMarks {
    /// The header, without a line end. Some names cannot carry a mark: compare with [`HeaderMarks::of`].
    #[must_use]
    pub fn header(&self, names: &[&str]) -> String {
        let cell = |(at, name): (usize, &&str)| {
            let name = if self.escapes {
                escaping::escape(name)
            } else {
                (*name).into()
            };
            if (at == 0 && self.escapes) || self.json_columns.contains(&at) || needs_quotes(&name) {
                format!("\"{}\"", name.replace('"', "\"\""))
            } else {
                name.into_owned()
            }
        };
        names.iter().enumerate().map(cell).collect::<Vec<_>>().join(",")
    }

    /// The marks of a header; `None` if it quotes all names, or as few as possible.
    #[must_use]
    pub fn of(header: &str) -> Option<Self> {
        let dialect = Dialect {
            delimiter: b',',
            quotes: true,
            trim: false,
            cr_ends_rows: false,
        };
        let cells = dialect.split(header).ok()?;
        let (id, others) = cells.split_first()?;
        let has_mark = |at: &usize| cells[*at].is_quoted && !needs_quotes(&cells[*at].text);
        let json_columns: Vec<usize> = (1..cells.len()).filter(has_mark).collect();
        // Other programs quote everything but numbers.
        let is_bare =
            |cell: &Cell<'_>| !cell.is_quoted && !cell.text.is_empty() && !numbers::is_number(&cell.text);
        let is_marked = if id.is_quoted {
            others.iter().any(is_bare)
        } else {
            !json_columns.is_empty()
        };
        (id.text == ids::DEFAULT_COLUMN && is_marked).then_some(Self {
            escapes: id.is_quoted,
            json_columns,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_read_back() {
        for (escapes, json_columns) in [(true, vec![]), (true, vec![2]), (false, vec![2, 3])] {
            let marks = HeaderMarks {
                escapes,
                json_columns,
            };
            assert_eq!(
                HeaderMarks::of(&marks.header(&["_id", "a,b", "=c", " d"])),
                Some(marks)
            );
        }
    }

    #[test]
    fn headers_of_other_programs_have_no_marks() {
        for header in [
            "_id,a",
            "_id,\"a,b\"",
            "\"ID\",phone",
            "\"_id\",\"a\"",
            "\"_id\"",
            "\"a b\",c",
            "\"_id\";a",
            "\"_id\",2024",
            "\"_id\",",
        ] {
            assert_eq!(HeaderMarks::of(header), None, "{header}");
        }
    }
}
