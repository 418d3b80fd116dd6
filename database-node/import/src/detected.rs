//! The report of how a file was read.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// How a file was read, whether detected or declared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Detected {
    /// The name of the [`crate::Format`].
    pub format: &'static str,
    /// Whether the file is compressed.
    pub gzip: bool,
    /// The name of the text encoding.
    pub encoding: &'static str,
    /// The first line end: `LF`, `CRLF` or `CR`.
    pub line_ends: Option<&'static str>,
    /// The delimiter of a table.
    pub delimiter: Option<char>,
    /// The line of a table's header.
    pub header_line: Option<u64>,
    /// Whether whitespace around cells is removed.
    pub trim: bool,
    /// Whether formula escapes are removed.
    pub unescape_formulas: bool,
    /// Matched fields, inferred types, decimal commas and date orders, by column.
    pub columns: BTreeMap<String, String>,
}

impl fmt::Display for Detected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title_rows = self.header_line.filter(|line| *line > 1);
        let parts = [
            Some(self.format.to_owned()),
            self.gzip.then(|| "gzip".to_owned()),
            Some(self.encoding.to_owned()),
            self.line_ends.map(|ends| format!("{ends} line ends")),
            self.delimiter.map(|delimiter| format!("delimiter {delimiter:?}")),
            title_rows.map(|line| format!("header on line {line}")),
            self.trim.then(|| "cells trimmed".to_owned()),
            self.unescape_formulas.then(|| "formulas unescaped".to_owned()),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))?;
        self.columns
            .iter()
            .try_for_each(|(name, what)| write!(f, "; {name:?}: {what}"))
    }
}
