//! Records the history during the run.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use load::Failure;
use pliantdb_core::sync::Mutex;
use pliantdb_testkit::shop::history::Call;
use serde::Serialize;

use crate::history::{
    ENTRIES, Entry, FAILURES, FEEDS, FeedRead, INCARNATIONS, IncarnationEvent, MESSAGES, MessageEvent,
    OPERATIONS, Operation, PERIODS, Period, SHOP,
};

type Lines = Mutex<BufWriter<File>>;

/// Writes the history files.
pub struct Recorder {
    start: Instant,
    operations: Lines,
    periods: Lines,
    feeds: Lines,
    messages: Lines,
    entries: Lines,
    incarnations: Lines,
    shop: Lines,
    failures: Lines,
    keys: Mutex<BTreeSet<String>>,
    count: AtomicU64,
    /// The first write error. An incomplete history proves nothing, so it fails the run.
    write_error: Mutex<Option<String>>,
}

impl Recorder {
    /// Creates the history files in `folder`.
    ///
    /// # Errors
    /// If they cannot be created.
    pub fn new(folder: &Path) -> Result<Self, Failure> {
        let file = |name| Ok::<_, Failure>(Mutex::new(BufWriter::new(File::create(folder.join(name))?)));
        Ok(Self {
            start: Instant::now(),
            operations: file(OPERATIONS)?,
            periods: file(PERIODS)?,
            feeds: file(FEEDS)?,
            messages: file(MESSAGES)?,
            entries: file(ENTRIES)?,
            incarnations: file(INCARNATIONS)?,
            shop: file(SHOP)?,
            failures: file(FAILURES)?,
            keys: Mutex::default(),
            count: AtomicU64::new(0),
            write_error: Mutex::default(),
        })
    }

    /// Nanoseconds since the start.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.at(Instant::now())
    }

    /// Converts an instant to nanoseconds since the start.
    #[must_use]
    pub fn at(&self, instant: Instant) -> u64 {
        u64::try_from(instant.saturating_duration_since(self.start).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Records an operation that finished or timed out.
    pub fn operation(&self, operation: &Operation) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut keys = self.keys.lock();
        if !keys.contains(&operation.key) {
            keys.insert(operation.key.clone());
        }
        drop(keys);
        self.line(&self.operations, operation);
    }

    /// The number of recorded operations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// The keys of all objects in the history.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        self.keys.lock().iter().cloned().collect()
    }

    /// Records a finished round of faults.
    pub fn period(&self, period: &Period) {
        self.line(&self.periods, period);
    }

    /// Records a transaction that a follower received.
    pub fn feed_read(&self, read: &FeedRead) {
        self.line(&self.feeds, read);
    }

    /// Records a publish/subscribe event.
    pub fn message_event(&self, event: &MessageEvent) {
        self.line(&self.messages, event);
    }

    /// Records a ledger document.
    pub fn entry(&self, entry: &Entry) {
        self.line(&self.entries, entry);
    }

    /// Records a step of a forced failover.
    pub fn incarnation_event(&self, event: &IncarnationEvent) {
        self.line(&self.incarnations, event);
    }

    /// Records a call of the shop.
    pub fn shop_call(&self, call: &Call) {
        self.line(&self.shop, call);
    }

    /// Records a failure that was detected during the run.
    pub fn failure(&self, failure: &str) {
        self.line(&self.failures, &failure);
    }

    fn line<T: Serialize>(&self, lines: &Lines, value: &T) {
        let written = serde_json::to_string(value)
            .map_err(std::io::Error::from)
            .and_then(|line| writeln!(lines.lock(), "{line}"));
        if let Err(error) = written {
            self.write_error
                .lock()
                .get_or_insert_with(|| format!("cannot write the history: {error}"));
        }
    }

    /// Flushes all files.
    ///
    /// # Errors
    /// If this or any earlier write failed.
    pub fn flush(&self) -> Result<(), Failure> {
        let all = [
            &self.operations,
            &self.periods,
            &self.feeds,
            &self.messages,
            &self.entries,
            &self.incarnations,
            &self.shop,
            &self.failures,
        ];
        for lines in all {
            lines.lock().flush()?;
        }
        match self.write_error.lock().take() {
            Some(reason) => Err(reason.into()),
            None => Ok(()),
        }
    }
}
