//! Output: text and tables, or one JSON object per line.

use std::io::{IsTerminal, Write, stderr, stdout};

use clap::ValueEnum;
use comfy_table::presets::NOTHING;
use comfy_table::{ContentArrangement, Table};
use serde::Serialize;
use serde_json::json;

use crate::failure::Failure;

/// Tables are fitted only to terminals at least this wide, because some terminals report a bogus width.
const MIN_TERMINAL_WIDTH: u16 = 40;

/// Clears the terminal and moves the cursor to the top left.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// The format of results and errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text and tables
    #[default]
    Table,
    /// One JSON object per line
    Json,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    format: Format,
}

impl Output {
    pub(crate) fn new(format: Format) -> Self {
        Self { format }
    }

    pub(crate) fn result(self, text: &str, json: &impl Serialize) -> Result<(), Failure> {
        match self.format {
            Format::Table => print(&escape_control(text)),
            Format::Json => print(&to_json(json)?),
        }
    }

    /// Prints several results, as one text or as one JSON line each.
    pub(crate) fn results(self, text: &str, json: &[impl Serialize]) -> Result<(), Failure> {
        match self.format {
            Format::Table => print(&escape_control(text)),
            Format::Json => json.iter().try_for_each(|one| print(&to_json(one)?)),
        }
    }

    /// Prints an updated result. On a terminal it replaces the previous one.
    pub(crate) fn refresh(self, text: &str, json: &impl Serialize) -> Result<(), Failure> {
        match self.format {
            Format::Table if stdout().is_terminal() => print(&format!("{CLEAR}{}", escape_control(text))),
            Format::Table => print(&format!("\n{}", escape_control(text))),
            Format::Json => self.result(text, json),
        }
    }

    /// Prints an error to standard error.
    pub(crate) fn failure(self, failure: &Failure) {
        let line = match self.format {
            Format::Table => escape_control(&format!("kubectl pliant: {}", failure.message)),
            Format::Json => json!({
                "error": failure.kind.name(),
                "message": failure.message,
                "exitCode": failure.kind.code(),
            })
            .to_string(),
        };
        // A write error cannot be reported anywhere.
        let _ = writeln!(stderr(), "{line}");
    }

    /// Prints an informational message to standard error.
    pub(crate) fn note(self, text: &str) {
        let line = match self.format {
            Format::Table => escape_control(text),
            Format::Json => json!({ "note": text }).to_string(),
        };
        let _ = writeln!(stderr(), "{line}");
    }
}

pub(crate) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING);
    if table.width().is_some_and(|width| width >= MIN_TERMINAL_WIDTH) {
        table.set_content_arrangement(ContentArrangement::Dynamic);
    }
    table.set_header(headings).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

/// Escapes control characters, because messages can contain untrusted text such as a node's termination message.
fn escape_control(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && !matches!(c, '\n' | '\t') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

fn to_json(value: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::failed(format!("cannot write JSON: {error}")))
}

fn print(text: &str) -> Result<(), Failure> {
    let mut out = stdout().lock();
    writeln!(out, "{text}")
        .and_then(|()| out.flush())
        .map_err(|error| Failure::failed(format!("cannot write to standard output: {error}")))
}

#[cfg(test)]
mod tests {
    use super::escape_control;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_control("two\nlines\tof Grüße"), "two\nlines\tof Grüße");
        assert_eq!(escape_control("\x1b]0;title\x07"), "\\u{1b}]0;title\\u{7}");
    }
}
