//! Repacks a standalone node's databases in the background. They take turns, because each needs space for a second copy.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::admin::repack::{DatabaseRepack, RepackReport, RepackState};
use pliantdb_core::{DatabaseName, Error};
use pliantdb_storage::Storage;
use tokio::task::spawn_blocking;

use crate::protocol::app::App;

/// A shutdown waits for the sleep between two steps.
const MAX_SLEEP: Duration = Duration::from_millis(250);

/// The latest repack of each database.
#[derive(Default)]
pub(crate) struct RepackQueue {
    repacks: Vec<DatabaseRepack>,
    has_worker: bool,
}

impl RepackQueue {
    /// The repacks of the databases that `names` contains.
    pub(crate) fn report(&self, names: &[DatabaseName]) -> RepackReport {
        let repacks = self
            .repacks
            .iter()
            .filter(|repack| names.contains(&repack.database));
        RepackReport {
            databases: repacks.cloned().collect(),
        }
    }

    /// Adds the databases that are not pending or running. Returns whether the caller must start a worker.
    fn push(&mut self, names: &[DatabaseName]) -> bool {
        self.repacks
            .retain(|repack| !(repack.state.has_ended() && names.contains(&repack.database)));
        for name in names {
            if !self.repacks.iter().any(|repack| repack.database == *name) {
                self.repacks.push(DatabaseRepack {
                    database: name.clone(),
                    state: RepackState::Pending,
                    bytes_repacked: 0,
                    message: None,
                });
            }
        }
        !std::mem::replace(&mut self.has_worker, true)
    }

    /// The worker ends when this returns `None`.
    fn start_next(&mut self) -> Option<DatabaseName> {
        self.has_worker = self.first(RepackState::Pending).is_some();
        let repack = self.first(RepackState::Pending)?;
        repack.state = RepackState::Running;
        Some(repack.database.clone())
    }

    fn finish(&mut self, result: Result<u64, Error>) {
        let Some(repack) = self.first(RepackState::Running) else {
            return;
        };
        match result {
            Ok(bytes) => (repack.state, repack.bytes_repacked) = (RepackState::Done, bytes),
            Err(error) => (repack.state, repack.message) = (RepackState::Failed, Some(error.to_string())),
        }
    }

    fn first(&mut self, state: RepackState) -> Option<&mut DatabaseRepack> {
        self.repacks.iter_mut().find(|repack| repack.state == state)
    }
}

/// Queues the databases, and reports their repacks.
pub(crate) fn start(app: &Arc<App>, storage: &Storage, names: &[DatabaseName]) -> RepackReport {
    let mut queue = app.repacks.lock();
    if queue.push(names) {
        tokio::spawn(work(Arc::clone(app), storage.clone()));
    }
    queue.report(names)
}

async fn work(app: Arc<App>, storage: Storage) {
    while !app.is_stopping() {
        let Some(database) = app.repacks.lock().start_next() else {
            return;
        };
        let (server, storage, name) = (Arc::clone(&app), storage.clone(), database.clone());
        let result = spawn_blocking(move || repack(&server, &storage, &name)).await;
        let result = result.unwrap_or_else(|error| Err(Error::Storage(error.to_string())));
        match &result {
            Ok(bytes) => tracing::info!(%database, bytes, "Repacked the database"),
            Err(error) => {
                tracing::warn!(%database, %error, "Repack did not finish; run `pliant-node repack` again");
            }
        }
        app.repacks.lock().finish(result);
    }
}

fn repack(app: &App, storage: &Storage, name: &DatabaseName) -> Result<u64, Error> {
    let mut step_started = Instant::now();
    let report = storage.get(name)?.repack_with(|bytes| {
        if let Some(repack) = app.repacks.lock().first(RepackState::Running) {
            repack.bytes_repacked = bytes;
        }
        // Steps run on the writer thread. This leaves at least half of its time to clients.
        thread::sleep(step_started.elapsed().min(MAX_SLEEP));
        step_started = Instant::now();
        if app.is_stopping() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    Ok(report.bytes)
}

#[cfg(test)]
mod tests {
    use RepackState::{Done, Failed, Pending, Running};

    use super::*;

    #[test]
    fn repeated_requests_join_unfinished_repacks_and_repeat_ended_ones() {
        let names: [DatabaseName; 2] = ["a", "b"].map(|name| name.parse().unwrap());
        let states = |queue: &RepackQueue| {
            Vec::from_iter(queue.report(&names).databases.iter().map(|repack| repack.state))
        };
        let mut queue = RepackQueue::default();
        assert!(queue.push(&names));
        assert_eq!(queue.start_next().as_ref(), names.first());
        assert!(!queue.push(&names));
        assert_eq!(states(&queue), [Running, Pending]);

        queue.finish(Err(Error::Closed));
        assert_eq!(queue.start_next().as_ref(), names.last());
        queue.finish(Ok(7));
        assert_eq!(states(&queue), [Failed, Done]);

        assert_eq!(queue.start_next(), None);
        assert!(queue.push(&names[..1]));
        assert_eq!(states(&queue), [Done, Pending]);
    }
}
