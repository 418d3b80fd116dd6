//! Command output: text and tables, or one JSON object per line.

use std::io::{IsTerminal, Write, stderr, stdout};

use clap::ValueEnum;
use comfy_table::presets::NOTHING;
use comfy_table::{ContentArrangement, Table};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use super::failure::Failure;

/// The value of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Format {
    /// Human-readable lines and tables; tab-separated when standard output is not a terminal
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// Prints results and errors in the selected format.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    format: Format,
}

/// A table row and its JSON form.
pub(crate) struct Row {
    cells: Vec<String>,
    json: String,
}

impl Row {
    pub(crate) fn new<const N: usize>(cells: [String; N], json: &impl Serialize) -> Result<Self, Failure> {
        Ok(Self {
            cells: cells.to_vec(),
            json: to_json(json)?,
        })
    }
    /// Drops the last cell, for a column that is empty in every row.
    pub(crate) fn without_last(mut self) -> Self {
        self.cells.pop();
        self
    }
}

fn to_json(value: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(value)
        .map_err(|error| anyhow::Error::from(error).context("cannot write JSON").into())
}

/// Safe because valid JSON has raw line breaks only between tokens, never inside strings.
pub(crate) fn one_line(json: &str) -> String {
    json.replace(['\n', '\r'], " ")
}

/// Escapes the control characters that a terminal would execute. Valid JSON keeps its value.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\r' => escaped.push(' '),
            c if c.is_control() && c != '\n' && c != '\t' => {
                escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            c => escaped.push(c),
        }
    }
    escaped
}

impl Output {
    /// Creates an output that prints in `format`.
    pub fn new(format: Format) -> Self {
        Self { format }
    }

    pub(crate) fn is_json(self) -> bool {
        self.format == Format::Json
    }

    pub(crate) fn shows_progress(self) -> bool {
        self.format == Format::Text && stderr().is_terminal()
    }

    /// A progress bar over `length` bytes, or a spinner. It is hidden unless standard error is a terminal.
    pub(crate) fn progress(self, length: Option<u64>) -> ProgressBar {
        if !self.shows_progress() {
            return ProgressBar::hidden();
        }
        let (bar, template) = match length {
            Some(length) => (
                ProgressBar::new(length),
                "{bar:30} {percent}% {decimal_bytes}/{decimal_total_bytes} {decimal_bytes_per_sec} {eta} {msg}",
            ),
            None => (
                ProgressBar::new_spinner(),
                "{spinner} {decimal_bytes} {decimal_bytes_per_sec} {msg}",
            ),
        };
        match ProgressStyle::with_template(template) {
            Ok(style) => bar.with_style(style),
            Err(_) => bar,
        }
    }

    /// Prints one result to standard output.
    pub fn result(self, text: &str, json: &impl Serialize) -> Result<(), Failure> {
        match self.format {
            Format::Text => print(text),
            Format::Json => print(&to_json(json)?),
        }
    }

    /// Like [`Output::result`], for a result that contains text or raw JSON from documents.
    pub(crate) fn untrusted_result(self, text: &str, json: &impl Serialize) -> Result<(), Failure> {
        match self.format {
            Format::Text => print(&printable(text)),
            Format::Json => print(&printable(&one_line(&to_json(json)?))),
        }
    }

    /// Prints a table, or one JSON object per row.
    pub(crate) fn rows<const N: usize>(
        self,
        headings: [&str; N],
        rows: impl IntoIterator<Item = Row>,
    ) -> Result<(), Failure> {
        let mut rows = rows.into_iter();
        match self.format {
            Format::Json => rows.try_for_each(|row| print(&row.json)),
            Format::Text if stdout().is_terminal() => {
                let mut table = Table::new();
                table.load_style(NOTHING);
                // Some terminals report no width, or a width of zero.
                if table.width().is_some_and(|width| width >= 40) {
                    table.set_content_arrangement(ContentArrangement::Dynamic);
                }
                table.set_header(headings);
                rows.for_each(|row| {
                    table.add_row(row.cells);
                });
                match table.row_count() {
                    0 => Ok(()),
                    _ => print(&table.trim_fmt()),
                }
            }
            Format::Text => rows.try_for_each(|row| print(&row.cells.join("\t"))),
        }
    }

    /// Prints an error to standard error.
    pub fn failure(self, failure: &Failure) {
        let line = match self.format {
            Format::Text => format!("pliant-node: {}", printable(&failure.message)),
            Format::Json => serde_json::json!({
                "error": failure.kind.name(),
                "message": failure.message,
                "exitCode": failure.kind.code(),
            })
            .to_string(),
        };
        // A closed standard error cannot be reported.
        let _ = writeln!(stderr(), "{line}");
    }

    /// Reports on standard error that the result may not be what the user intended.
    pub(crate) fn warning(self, text: &str) {
        self.note(&format!("warning: {text}"));
    }

    /// Prints an informational message to standard error.
    pub(crate) fn note(self, text: &str) {
        let line = match self.format {
            Format::Text => text.to_owned(),
            Format::Json => serde_json::json!({ "note": text }).to_string(),
        };
        let _ = writeln!(stderr(), "{line}");
    }
}

fn print(line: &str) -> Result<(), Failure> {
    let mut out = stdout().lock();
    writeln!(out, "{line}")
        .and_then(|()| out.flush())
        .map_err(|error| {
            anyhow::Error::from(error)
                .context("cannot write to standard output")
                .into()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_escapes_terminal_controls() {
        assert_eq!(
            printable("é\u{1b}[2J\u{9b}\u{7f}\r\n"),
            "é\\u001b[2J\\u009b\\u007f \n"
        );
    }
}
