//! The prompt before a command that deletes data.

use std::io::{self, BufRead, Write, stderr, stdin};

use pliantdb_core::DatabaseName;

use crate::failure::Failure;

/// Shows `warning`, prompts for the database's name and returns whether the input matches.
pub(crate) fn prompt(warning: &str, name: &DatabaseName) -> Result<bool, Failure> {
    let read = || {
        write!(stderr(), "{warning} Type its name to confirm: ")?;
        let mut line = String::new();
        stdin().lock().read_line(&mut line)?;
        Ok(line)
    };
    let input = read()
        .map_err(|error: io::Error| Failure::usage(format!("cannot read the confirmation: {error}")))?;
    Ok(input.trim() == name.as_str())
}
