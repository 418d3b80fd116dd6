//! Polls the status of a schema.

use std::thread::sleep;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use pliantdb_query::admin::{Command, State, Status, ViewState};

use super::render;
use crate::builtin::schema_command;
use crate::failure::{Failure, Kind};
use crate::output::{Output, printable};
use crate::target::TargetDatabase;

const FIRST_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// How often progress is logged when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Milliseconds since the Unix epoch.
pub(super) fn now() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or_default()
}

pub(super) fn status(database: &TargetDatabase) -> Result<Status, Failure> {
    schema_command(database, &Command::Status)
}

/// Reports progress until `is_done` holds, and returns that status.
pub(super) fn until(
    database: &TargetDatabase,
    out: Output,
    is_done: impl Fn(&Status) -> bool,
) -> Result<Status, Failure> {
    let spinner = if out.shows_progress() {
        ProgressBar::new_spinner()
    } else {
        ProgressBar::hidden()
    };
    let (mut interval, mut logged) = (FIRST_INTERVAL, Instant::now());
    loop {
        let result = status(database);
        let Some(pending) = result.as_ref().ok().filter(|status| !is_done(status)) else {
            spinner.finish_and_clear();
            return result;
        };
        let progress = render::views(pending, ViewState::Building).join("; ");
        if !out.shows_progress() && logged.elapsed() >= LOG_INTERVAL {
            out.note(&progress);
            logged = Instant::now();
        }
        spinner.set_message(progress);
        sleep(interval);
        interval = (interval * 2).min(MAX_INTERVAL);
    }
}

pub(super) fn ensure_not_failed(status: &Status) -> Result<(), Failure> {
    if status.state != State::Failed {
        return Ok(());
    }
    let failed = render::views(status, ViewState::Failed).join("; ");
    let message = format!("{failed}; fix the documents, then apply the schema again");
    Err(Failure::new(Kind::Failed, printable(&message)))
}
