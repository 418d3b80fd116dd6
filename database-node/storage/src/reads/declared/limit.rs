//! Bounds the work of a query. A budget in documents does not bound the cost of large documents or of empty seeks.

use std::cell::Cell;
use std::time::{Duration, Instant};

use pliantdb_core::Error;
use pliantdb_query::meter;

use crate::resources::workers::Job;

/// A seek, or a document apart from its size, costs as much as this many bytes.
const STEP_BYTES: usize = 256;
const BYTES_PER_CLOCK_READ: usize = 4 << 10;
/// How much a thread that must not block may read.
pub const INLINE_BYTES: usize = 96 << 10;

pub(crate) struct Limit {
    started: Instant,
    /// [`Job::time_waited`] at the start. Waiting for other queries does not count.
    waited: Duration,
    time: Duration,
    max_bytes: usize,
    bytes: Cell<usize>,
}

impl Limit {
    /// For one shard's part of a query.
    pub(crate) fn blocking() -> Self {
        Self::new(Duration::from_secs(30), usize::MAX)
    }

    /// For a whole call on a thread that must not block.
    pub(crate) fn inline() -> Self {
        Self::new(Duration::from_millis(5), INLINE_BYTES)
    }

    /// For the state machine, whose results must not depend on its speed.
    pub(crate) fn none() -> Self {
        Self::new(Duration::MAX, usize::MAX)
    }

    fn new(time: Duration, max_bytes: usize) -> Self {
        Self {
            started: Instant::now(),
            waited: Job::time_waited(),
            time,
            max_bytes,
            bytes: Cell::new(0),
        }
    }

    pub(crate) fn has_exceeded_bytes(&self) -> bool {
        self.bytes.get() > self.max_bytes
    }

    /// Accounts for a seek or a document, before the work on it.
    pub(super) fn charge(&self, bytes: usize) -> Result<(), Error> {
        let before = self.bytes.get();
        let after = before.saturating_add(STEP_BYTES + bytes);
        self.bytes.set(after);
        let reads_clock = before / BYTES_PER_CLOCK_READ != after / BYTES_PER_CLOCK_READ;
        if reads_clock && self.time != Duration::MAX {
            meter::checkpoint()?;
        }
        let elapsed = || {
            self.started
                .elapsed()
                .saturating_sub(Job::time_waited().saturating_sub(self.waited))
        };
        if self.has_exceeded_bytes() || (reads_clock && elapsed() > self.time) {
            return Err(Error::Invalid(format!(
                "the query was stopped after {:?}; add an index, or simplify its conditions",
                self.time
            )));
        }
        Ok(())
    }
}
