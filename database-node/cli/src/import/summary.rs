//! The result of an import, as text and as JSON.

use std::fmt;

use pliantdb_import::Detected;
use serde::Serialize;

/// The documents that this run imported. The resume file holds only their sum, so that older versions can read it.
#[derive(Default, Clone, Copy, Serialize)]
pub(super) struct Counts {
    pub(super) created: u64,
    pub(super) replaced: u64,
    pub(super) unchanged: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Summary {
    /// Includes earlier runs of a resumed import, as do `skipped` and `rejected`.
    pub(super) imported: u64,
    #[serde(flatten)]
    pub(super) counts: Counts,
    pub(super) skipped: u64,
    pub(super) rejected: u64,
    pub(super) bytes: u64,
    pub(super) dry_run: bool,
    pub(super) detected: Detected,
}

/// Formats a count with its noun, such as `1 record` or `2 records`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts {
            created,
            replaced,
            unchanged,
        } = self.counts;
        writeln!(f, "read as {}", self.detected)?;
        let records = counted(self.imported, "record");
        if self.dry_run {
            return write!(f, "dry run: would import {records}; {} rejected", self.rejected);
        }
        write!(f, "imported {records}: {created} created, {replaced} replaced")?;
        if replaced > 0 {
            f.write_str(" an earlier one with the same id")?;
        }
        let earlier = self.imported - created - replaced - unchanged;
        for (count, what) in [(unchanged, "unchanged"), (earlier, "in earlier runs")] {
            if count > 0 {
                write!(f, ", {count} {what}")?;
            }
        }
        if self.skipped > 0 {
            write!(f, "; {} skipped", self.skipped)?;
        }
        write!(f, "; {} rejected", self.rejected)
    }
}
