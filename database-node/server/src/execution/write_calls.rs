//! Executes the calls of endpoints that write, in three steps: queue, plan, commit.
//!
//! A call plans its changes from documents that it has read, so concurrent calls on one document would conflict. They
//! queue instead. The calls that wait are planned one after another and commit together, so a contended document costs one
//! commit per round trip, however many callers it has.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pliantdb_core::backoff::Backoff;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Body, Change, Error, Position, Precondition, Rejection, Response};
use pliantdb_query::{Call, CombinedWrites, Conflicts, Schema};
use pliantdb_storage::AsyncDatabase;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::execution::work::{Output, Served};

/// How long a call waits for its turn, or is repeated while other writers change its documents.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_COMBINED_CALLS: usize = 64;

/// The database that calls run on: that of a standalone node, or one that a cluster node reaches through its router.
pub(crate) trait CallTarget: Send + Sync {
    /// Computes one transaction for the first of the calls. It writes nothing.
    fn plan(&self, calls: Vec<Call>) -> BoxFuture<'_, Result<CombinedWrites, Error>>;

    /// Commits a planned transaction. It is rejected if anything that the plan has read has changed.
    fn commit(&self, changes: Vec<Change>) -> BoxFuture<'_, Result<Option<Position>, Error>>;
}

type CallResult = Result<(Body, Option<Position>), Error>;

/// A database's number, and a [`Schema::contention_key`].
type Key = (u32, Vec<u8>);

struct Waiter {
    target: Arc<dyn CallTarget>,
    call: Call,
    deadline: Instant,
    result: oneshot::Sender<CallResult>,
}

/// A key has a queue while a task serves it.
#[derive(Default)]
pub(crate) struct WriteCalls(Mutex<HashMap<Key, VecDeque<Waiter>>>);

impl WriteCalls {
    /// Runs a call, and again after each conflict. `local` must have the current schema, and may be one shard of `target`.
    pub(crate) async fn run(
        self: &Arc<Self>,
        local: &AsyncDatabase,
        target: Arc<dyn CallTarget>,
        call: Call,
    ) -> Result<Served, Error> {
        let (mut key, deadline) = (contention_key(local, &call)?, Instant::now() + TIMEOUT);
        let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));
        let mut conflicts = Conflicts::of(&call);
        let stopped = || Error::UnknownOutcome("the node stopped while it ran the call".to_owned());
        loop {
            let result = match key.clone() {
                None => plan_and_commit(target.as_ref(), vec![call.clone()], &[])
                    .await
                    .pop(),
                Some(key) => {
                    let queued =
                        self.enqueue((local.number(), key), Arc::clone(&target), call.clone(), deadline);
                    queued.await.ok()
                }
            };
            match result.ok_or_else(stopped)? {
                Ok((body, position)) => return Ok((Output::Response(Response::Called(Ok(body))), position)),
                Err(Error::Rejected(rejection)) if conflicts.should_retry(&rejection) => {
                    // The contended document need not be the call's first.
                    if let Rejection::PreconditionFailed { id, .. } = rejection {
                        key = Some(id.as_str().into());
                    }
                }
                Err(error) => return Err(error),
            }
            sleep(backoff.next_delay().mul_f64(rand::random())).await;
        }
    }

    fn enqueue(
        self: &Arc<Self>,
        key: Key,
        target: Arc<dyn CallTarget>,
        call: Call,
        deadline: Instant,
    ) -> oneshot::Receiver<CallResult> {
        let (result, received) = oneshot::channel();
        let waiter = Waiter {
            target,
            call,
            deadline,
            result,
        };
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get_mut(&key) {
            queue.push_back(waiter);
        } else {
            queues.insert(key.clone(), [waiter].into());
            tokio::spawn(Arc::clone(self).serve(key));
        }
        received
    }

    async fn serve(self: Arc<Self>, key: Key) {
        while let Some((target, calls)) = self.next_calls(&key) {
            let results = plan_and_commit(target.as_ref(), calls, &key.1).await;
            if let Some(queue) = self.0.lock().get_mut(&key) {
                for (waiter, result) in queue.drain(..results.len()).zip(results) {
                    // Fails only if the caller has stopped waiting.
                    let _ = waiter.result.send(result);
                }
            }
        }
    }

    /// The first calls of a queue. After `None`, the queue is gone.
    fn next_calls(&self, key: &Key) -> Option<(Arc<dyn CallTarget>, Vec<Call>)> {
        let (mut queues, now) = (self.0.lock(), Instant::now());
        let is_waiting = |waiter: &Waiter| now < waiter.deadline && !waiter.result.is_closed();
        let (queue, late): (VecDeque<_>, VecDeque<_>) = queues.remove(key)?.into_iter().partition(is_waiting);
        for waiter in late {
            let _ = waiter.result.send(Err(Error::Busy));
        }
        let target = Arc::clone(&queue.front()?.target);
        let calls = queue
            .iter()
            .take(MAX_COMBINED_CALLS)
            .map(|waiter| waiter.call.clone())
            .collect();
        queues.insert(key.clone(), queue);
        Some((target, calls))
    }
}

/// `None` for a call that overwrites no document, and so needs no queue.
fn contention_key(local: &AsyncDatabase, call: &Call) -> Result<Option<Vec<u8>>, Error> {
    let schema = local.blocking().declared_schema()?;
    let schema = schema
        .filter(|schema| schema.generation() == call.generation())
        .ok_or_else(Schema::moved)?;
    Ok(schema.contention_key(call))
}

/// Returns the results of the first calls: at least one. If one call may have failed the transaction of all, it tries the
/// first half.
async fn plan_and_commit(target: &dyn CallTarget, mut calls: Vec<Call>, queue: &[u8]) -> Vec<CallResult> {
    loop {
        let (count, error) = match target.plan(calls.clone()).await {
            Ok(CombinedWrites { changes, responses }) => {
                let committed = if changes.is_empty() {
                    Ok(None)
                } else {
                    target.commit(changes).await
                };
                match committed {
                    Ok(position) => {
                        return responses
                            .into_iter()
                            .map(|response| Ok((response?, position)))
                            .collect();
                    }
                    Err(error) => (responses.len(), error),
                }
            }
            Err(error) => (calls.len(), error),
        };
        if count <= 1 || !may_concern_one_call(&error, queue) {
            return vec![Err(error); count];
        }
        calls.truncate(count / 2);
    }
}

/// Whether nothing was written, and the other calls may succeed without one of them.
fn may_concern_one_call(error: &Error, queue: &[u8]) -> bool {
    match error {
        Error::Rejected(Rejection::PreconditionFailed {
            id,
            wanted: Precondition::Revision(_),
            ..
        }) => id.as_str().as_bytes() != queue,
        error => matches!(
            error,
            Error::Rejected(_)
                | Error::Invalid(_)
                | Error::Refused(..)
                | Error::OtherType { .. }
                | Error::View { .. }
        ),
    }
}
