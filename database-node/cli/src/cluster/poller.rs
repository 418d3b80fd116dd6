//! Polls the cluster until an operation completes, and shows its progress.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use pliantdb_core::admin::ClusterStatus;

use super::connection::AdminClient;
use super::status::describe_progress;
use crate::failure::{Failure, Kind};
use crate::output::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the polled node may be unreachable before the wait fails.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Poller<'a> {
    admin: &'a AdminClient,
    deadline: Option<Instant>,
    interval: Duration,
    out: Output,
    /// The spinner, if standard error is a terminal.
    bar: Option<ProgressBar>,
    last_message: String,
}

impl<'a> Poller<'a> {
    pub(crate) fn new(admin: &'a AdminClient, timeout: Option<Duration>, out: Output) -> Self {
        let bar = out.shows_progress().then(|| {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {msg}") {
                bar.set_style(style);
            }
            bar
        });
        Self {
            admin,
            deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
            interval: POLL_INTERVAL,
            out,
            bar,
            last_message: String::new(),
        }
    }

    /// Sets the time between two requests.
    pub(crate) fn with_interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Polls the cluster status until `check` returns a result or the deadline passes.
    pub(super) fn until<T>(
        &mut self,
        check: impl FnMut(&ClusterStatus) -> Result<Option<T>, Failure>,
    ) -> Result<T, Failure> {
        self.poll(AdminClient::status, describe_progress, check)
    }

    /// Like [`Self::until`], for any kind of status.
    pub(crate) fn poll<S, T>(
        &mut self,
        fetch: impl Fn(&AdminClient) -> Result<S, Failure>,
        describe: impl Fn(&S) -> String,
        mut check: impl FnMut(&S) -> Result<Option<T>, Failure>,
    ) -> Result<T, Failure> {
        let mut last_contact = Instant::now();
        loop {
            match fetch(self.admin) {
                Ok(status) => {
                    last_contact = Instant::now();
                    if let Some(done) = check(&status)? {
                        return Ok(done);
                    }
                    self.report(describe(&status));
                }
                // The node may be restarting.
                Err(failure)
                    if failure.kind == Kind::Unreachable && last_contact.elapsed() < UNREACHABLE_TIMEOUT =>
                {
                    self.report(failure.message);
                }
                Err(failure) => return Err(failure),
            }
            self.sleep()?;
        }
    }

    /// Sleeps for one interval, or fails if the deadline has passed.
    pub(super) fn sleep(&mut self) -> Result<(), Failure> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let message = format!(
                "timed out waiting; the operation continues in the cluster: {}",
                self.last_message
            );
            return Err(Failure::new(Kind::Failed, message));
        }
        std::thread::sleep(self.interval);
        if let Some(bar) = &self.bar {
            bar.tick();
        }
        Ok(())
    }

    fn report(&mut self, text: String) {
        if text == self.last_message {
            return;
        }
        match &self.bar {
            Some(bar) => bar.set_message(text.clone()),
            None if !self.out.is_json() => self.out.note(&text),
            None => {}
        }
        self.last_message = text;
    }
}

impl Drop for Poller<'_> {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
