//! Retries requests that a view build or a schema change has blocked.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{DatabaseName, Error, Rejection};

use crate::engine::Engine;
use crate::progress::{Progress, Watch};
use crate::store::OrderedStore;

/// Maximum wait for a view build between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The retry policy for transient rejections. It retries once if the schema changed after a write's view entries were
/// computed, and indefinitely while a view is being built.
pub struct Retry<'p> {
    progress: &'p Arc<Progress>,
    name: &'p DatabaseName,
    retried_schema_change: bool,
    watch: Option<Watch>,
}

impl<'p> Retry<'p> {
    pub(crate) fn new(progress: &'p Arc<Progress>, name: &'p DatabaseName) -> Self {
        Self {
            progress,
            name,
            retried_schema_change: false,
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

    /// Decides what follows an attempt: return its result, retry immediately, or retry after waiting on the returned
    /// watch.
    fn after<T>(&mut self, outcome: Result<T, Error>) -> ControlFlow<Result<T, Error>, Option<&mut Watch>> {
        match &outcome {
            Err(Error::Rejected(Rejection::SchemaMoved { .. })) if !self.retried_schema_change => {
                self.retried_schema_change = true;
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

impl<S: OrderedStore> Engine<S> {
    /// Retries `attempt` while a view is being built.
    pub(crate) fn retry_while_building<T>(
        &self,
        name: &DatabaseName,
        mut attempt: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut retry = Retry::new(&self.progress, name);
        loop {
            match retry.after(attempt()) {
                ControlFlow::Break(done) => return done,
                ControlFlow::Continue(None) => {}
                ControlFlow::Continue(Some(watch)) => {
                    watch.wait(POLL_INTERVAL);
                }
            }
        }
    }
}
