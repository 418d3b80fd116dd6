//! Retries requests that a view build or a schema change has blocked.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{DatabaseName, Error, Rejection, Response};
use pliantdb_query::{Additions, Conclusion};

use crate::engine::progress::{Progress, Watch};

/// Maximum wait for a view build between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const MAX_SCHEMA_CHANGES: u32 = 8;
/// Each conflict means that another write succeeded.
const MAX_CONFLICTS: u32 = 256;

/// The retry policy for transient rejections. It retries a few times if the schema changed after a write was
/// prepared or a related document did, and indefinitely while a view is being built.
pub struct Retry<'p> {
    progress: &'p Arc<Progress>,
    name: &'p DatabaseName,
    schema_changes: u32,
    conflicts: u32,
    watch: Option<Watch>,
}

impl<'p> Retry<'p> {
    pub(crate) fn new(progress: &'p Arc<Progress>, name: &'p DatabaseName) -> Self {
        Self {
            progress,
            name,
            schema_changes: 0,
            conflicts: 0,
            watch: None,
        }
    }

    /// Returns an attempt's result if it is final. Otherwise waits until the next attempt is due.
    pub async fn settle<T>(&mut self, outcome: Result<T, Error>) -> Option<Result<T, Error>> {
        match self.after(outcome) {
            ControlFlow::Break(done) => return Some(done),
            ControlFlow::Continue(Some(watch)) => drop(watch.wait_async(POLL_INTERVAL).await),
            ControlFlow::Continue(None) => {}
        }
        None
    }

    /// Whether a change that the declared schema added to the write has failed.
    #[must_use]
    pub(crate) fn has_conflicted(&self) -> bool {
        self.conflicts > 0
    }

    /// Like [`Retry::settle`], for a write that was prepared with `additions`.
    pub async fn settle_write(
        &mut self,
        additions: &Additions,
        outcome: Result<Response, Error>,
    ) -> Option<Result<Response, Error>> {
        let outcome = self.conclude(additions, outcome)?;
        self.settle(outcome).await
    }

    pub(crate) fn settle_write_blocking(
        &mut self,
        additions: &Additions,
        outcome: Result<Response, Error>,
    ) -> Option<Result<Response, Error>> {
        let outcome = self.conclude(additions, outcome)?;
        self.settle_blocking(outcome)
    }

    pub(crate) fn settle_blocking<T>(&mut self, outcome: Result<T, Error>) -> Option<Result<T, Error>> {
        match self.after(outcome) {
            ControlFlow::Break(done) => return Some(done),
            ControlFlow::Continue(Some(watch)) => {
                watch.wait(POLL_INTERVAL);
            }
            ControlFlow::Continue(None) => {}
        }
        None
    }

    fn conclude(
        &mut self,
        additions: &Additions,
        outcome: Result<Response, Error>,
    ) -> Option<Result<Response, Error>> {
        match additions.conclude(outcome) {
            Conclusion::Done(result) => Some(result),
            Conclusion::Conflict => {
                self.conflicts += 1;
                (self.conflicts > MAX_CONFLICTS).then_some(Err(Error::Busy))
            }
        }
    }

    /// Decides what follows an attempt: return its result, retry immediately, or retry after waiting on the returned
    /// watch.
    fn after<T>(&mut self, outcome: Result<T, Error>) -> ControlFlow<Result<T, Error>, Option<&mut Watch>> {
        match &outcome {
            Err(Error::Rejected(Rejection::SchemaMoved { .. }))
                if self.schema_changes < MAX_SCHEMA_CHANGES =>
            {
                self.schema_changes += 1;
                ControlFlow::Continue(None)
            }
            Err(Error::Rejected(Rejection::ViewBuilding { .. })) if self.progress.is_closed() => {
                ControlFlow::Break(Err(Error::Closed))
            }
            Err(Error::Rejected(Rejection::ViewBuilding { .. })) => {
                if self.watch.is_some() {
                    ControlFlow::Continue(self.watch.as_mut())
                } else {
                    // The build may have finished before the watch started.
                    self.watch = Some(self.progress.watch(self.name));
                    ControlFlow::Continue(None)
                }
            }
            _ => ControlFlow::Break(outcome),
        }
    }
}
