//! Builds new and changed views from the existing documents.
//!
//! Builds take turns. Each turn reads a new snapshot, from where the previous one ended. A document that a write has changed meanwhile
//! needs no build: the write has added its eager entries, and a lazy view finds it in the change log.

mod documents;
mod eager;
mod lazy;
#[cfg(test)]
mod tests;
mod unique;

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pliantdb_core::{DatabaseName, Error, Operation};
use pliantdb_query::CONVERSION_VIEW;

pub(super) use self::documents::{SegmentBuild, SegmentDocuments};
pub(super) use self::eager::EagerBuild;
pub(super) use self::lazy::LazyBuild;
use super::{ResolvedView, Views, store_result};
use crate::error::StorageError;
use crate::layout::catalog::{StoredDatabase, ViewState};
use crate::store::{OrderedStore, StoreError};

/// How long the builds of one database run before those of the next.
pub const BUILD_TURN: Duration = Duration::from_millis(250);

/// The time that one build may take now.
pub(super) struct Turn<'a> {
    pub(super) start: Instant,
    pub(super) length: Duration,
    pub(super) keep_running: &'a dyn Fn() -> bool,
    has_begun: Cell<bool>,
}

impl<'a> Turn<'a> {
    fn new(length: Duration, keep_running: &'a dyn Fn() -> bool) -> Self {
        Self {
            start: Instant::now(),
            length,
            keep_running,
            has_begun: Cell::new(false),
        }
    }

    /// Must be called for each document.
    pub(super) fn count_document(&self) -> Result<(), Error> {
        self.has_begun.set(true);
        (self.keep_running)().then_some(()).ok_or(Error::Closed)
    }

    /// A turn has at least one document, so that every build makes progress.
    fn is_over(&self) -> bool {
        self.has_begun.get() && self.start.elapsed() >= self.length
    }
}

impl<S: OrderedStore> Views<'_, S> {
    /// Gives each database one turn to build the views whose map function this process has. Stops when `keep_running` returns
    /// `false`. Returns whether a build can continue at once.
    pub(crate) fn build_views(&self, turn: Duration, keep_running: &dyn Fn() -> bool) -> bool {
        let mut can_continue = false;
        for (name, state) in self.engine.databases() {
            // The earlier turns may have outdated the state.
            if state.metadata.builds().next().is_some()
                && let Ok(state) = self.engine.state(&name)
            {
                can_continue |= self.build_views_of(&name, &state, turn, keep_running);
            }
        }
        can_continue
    }

    fn build_views_of(
        &self,
        name: &DatabaseName,
        state: &StoredDatabase,
        turn: Duration,
        keep_running: &dyn Fn() -> bool,
    ) -> bool {
        let (conversions, mut views): (Vec<_>, Vec<_>) = self
            .declared_builds(state)
            .into_iter()
            .partition(|view| view.record.definition.name.as_str() == CONVERSION_VIEW);
        if let Err(error) = self.run_conversions(name, state, &conversions) {
            tracing::debug!(database = %name, %error, "Conversion of documents interrupted; retrying");
        }
        let known = self.known_views(state).into_iter();
        views.extend(known.filter(|view| view.record.state == ViewState::Building));
        let mut can_continue = false;
        for view in views.iter().take_while(|_| keep_running()) {
            match self.build(name, view, &Turn::new(turn / views.len() as u32, keep_running)) {
                Ok(is_finished) => can_continue |= !is_finished,
                Err(Error::Busy) => {
                    tracing::debug!(database = %name, view = %view.record.definition.name, "View build deferred");
                }
                Err(
                    error @ (Error::Closed
                    | Error::DiskFull(_)
                    | Error::UnknownOutcome(_)
                    | Error::Corrupt(_)
                    | Error::Storage(_)),
                ) => {
                    tracing::warn!(database = %name, view = %view.record.definition.name, %error, "View build interrupted; it resumes later");
                    // Each of the other views would wait for its own timeout, and delay the next database.
                    if matches!(error, Error::UnknownOutcome(_)) {
                        break;
                    }
                }
                // If this proposal fails, the next turn meets the same error.
                Err(error) => drop(self.engine.propose(Operation::FailView {
                    database: name.clone(),
                    view: view.id,
                    reason: error.to_string(),
                })),
            }
        }
        can_continue
    }

    /// Converts one collection at a time, so that they share the rate.
    fn run_conversions(
        &self,
        name: &DatabaseName,
        state: &StoredDatabase,
        views: &[ResolvedView],
    ) -> Result<(), Error> {
        for (view, schema) in views
            .iter()
            .filter_map(|view| Some((view, view.declared.as_ref()?)))
        {
            let runtime = self.runtimes.get(view.state.entry.id, view.id);
            if !runtime.is_built.load(Ordering::Acquire)
                && !self.convert(name, state, view, schema, &runtime)?
            {
                break;
            }
            runtime.is_built.store(true, Ordering::Release);
            // This fails until every shard has come this far.
            let _ = self.finish_build(name, view);
        }
        Ok(())
    }

    /// Returns whether the build has finished.
    fn build(&self, name: &DatabaseName, view: &ResolvedView, turn: &Turn<'_>) -> Result<bool, Error> {
        let runtime = self.runtimes.get(view.state.entry.id, view.id);
        if !runtime.is_built.load(Ordering::Acquire) {
            let is_built = if view.is_lazy() {
                self.continue_lazy_build(name, view, &runtime, turn)?
            } else {
                self.continue_eager_build(name, view, &runtime, turn)?
            };
            if !is_built {
                return Ok(false);
            }
            runtime.is_built.store(true, Ordering::Release);
        }
        self.finish_build(name, view).map(|()| true)
    }

    /// Fails until every shard of the database has processed its documents.
    fn finish_build(&self, name: &DatabaseName, view: &ResolvedView) -> Result<(), Error> {
        let finished = self.engine.propose(Operation::BuildView {
            database: name.clone(),
            view: view.id,
            documents: Vec::new(),
            is_last: true,
        });
        finished.map(drop).map_err(build_error)
    }

    /// Fails the view if a document is corrupt, because a retry would not help. A cluster repairs damaged files instead.
    fn fail_if_corrupt<T>(&self, view: &ResolvedView, read: Result<T, StoreError>) -> Result<T, Error> {
        let is_repaired = || {
            self.engine.scope.is_shard()
                && self
                    .engine
                    .store
                    .repair()
                    .is_some_and(|repair| repair.damage().is_some())
        };
        match read {
            Err(error @ StoreError::Corrupt(_)) if !is_repaired() => Err(view.failed(error)),
            read => store_result(read),
        }
    }
}

fn build_error(error: StorageError) -> Error {
    match error {
        // The build resumes once there is free space and writes are accepted again.
        StorageError::DiskFull { .. } => Error::Storage(error.to_string()),
        error => error.into(),
    }
}
