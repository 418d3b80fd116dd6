//! The task that keeps one live result current.
//!
//! Evaluations are linearizable, so each reflects every change that was reported before it started. Any later report causes
//! another evaluation. The feed reports every collection as changed when it starts, skips or fails, so a gap loses no change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{ApiName, Body, CollectionName, Consistency, Error, Rejection};
use pliantdb_query::{Call, Endpoint, Schema};
use tokio::time::{sleep, timeout};

use super::shared::{Channels, Evaluation, Failure};
use crate::dispatch::response_cache::{ChangeWatch, etag};
use crate::dispatch::{Dispatcher, NotCalled};

/// The minimum time between evaluations that changes cause. It coalesces bursts.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// How often a result that depends on `now` is evaluated without a change.
const NOW_INTERVAL: Duration = Duration::from_secs(5);
/// How often any other is. The feed does not report the writes that a forced failover loses.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// How long transient errors are retried. Then the subscribers get the error, so that they leave a node that is cut off.
const RETRY_BUDGET: Duration = Duration::from_secs(120);

pub(super) struct Evaluator {
    dispatcher: Arc<Dispatcher>,
    database: DatabaseHandle,
    schema: Arc<Schema>,
    version: u32,
    endpoint: ApiName,
    call: Call,
    collections: Vec<CollectionName>,
    max_interval: Duration,
    channels: Channels,
    changes: ChangeWatch,
    /// When the last evaluation started.
    started: Instant,
    failing_since: Option<Instant>,
}

impl Evaluator {
    pub(super) fn new(
        dispatcher: &Arc<Dispatcher>,
        database: DatabaseHandle,
        (schema, endpoint): (&Arc<Schema>, &Endpoint),
        call: Call,
        channels: Channels,
    ) -> Self {
        Self {
            dispatcher: Arc::clone(dispatcher),
            changes: dispatcher.responses.watch(&database.name, schema.generation()),
            database,
            schema: Arc::clone(schema),
            version: endpoint.version(),
            endpoint: endpoint.name().clone(),
            call,
            collections: endpoint
                .actions()
                .into_iter()
                .map(|(_, name)| name.clone())
                .collect(),
            max_interval: if endpoint.reads_now() {
                NOW_INTERVAL
            } else {
                RESYNC_INTERVAL
            },
            channels,
            started: Instant::now(),
            failing_since: None,
        }
    }

    /// Runs until it is cancelled.
    pub(super) async fn run(mut self) {
        let dispatcher = Arc::clone(&self.dispatcher);
        let account = dispatcher.live.account(&self.database.name);
        loop {
            let slot = account.enter_window(&self.endpoint).await;
            let permit = dispatcher.live.evaluations.acquire(&self.database.name).await;
            self.started = Instant::now();
            // Boxed, so that an idle result does not keep the large future.
            let result = timeout(dispatcher.max_task_wait, Box::pin(self.evaluate())).await;
            drop(permit);
            let mut result = result.unwrap_or(Err(Failure::Call(Error::Busy)));
            match &result {
                Ok(body) => slot.finish(body.as_str().len()),
                Err(_) => drop(slot),
            }
            if let Err(Failure::Call(error)) = &mut result
                && is_transient(error)
            {
                tracing::debug!(database = %self.database.name, endpoint = %self.endpoint, %error, "Live evaluation failed");
                let failing = self.failing_since.get_or_insert(self.started).elapsed();
                if failing < RETRY_BUDGET {
                    dispatcher.live.metrics.retries.inc();
                    sleep(failing.clamp(MIN_BACKOFF, MAX_BACKOFF)).await;
                    continue;
                }
                *error = Error::Unavailable(format!(
                    "this node has failed to evaluate the endpoint {} for {RETRY_BUDGET:?}; subscribe again, on another node if possible",
                    self.endpoint
                ));
            }
            self.failing_since = None;
            self.publish(result);
            self.wait_until_due().await;
        }
    }

    async fn evaluate(&mut self) -> Result<Body, Failure> {
        if self.changes.has_ended() || self.failing_since.is_some() {
            self.resume_watch().await?;
        }
        self.changes.subscribed().await;
        self.started = Instant::now();
        let (dispatcher, database) = (&self.dispatcher, &self.database);
        let model = self.schema.model(Some(self.version))?;
        let endpoint = model
            .endpoints()
            .find(|endpoint| *endpoint.name() == self.endpoint);
        let endpoint = endpoint.ok_or_else(Error::unexpected_response)?;
        let call = self.call.clone().at(dispatcher.databases.now_ms());
        let call = match dispatcher.open_cursor(database, endpoint, call).await {
            Ok(call) => call,
            Err(NotCalled::Parameters(violations)) => return Err(Failure::Cursor(violations)),
            Err(refusal) => return Err(refusal.into_error(&self.endpoint).into()),
        };
        dispatcher.live.metrics.evaluations.inc();
        let fetched = dispatcher
            .execute_call(database, endpoint, call, Consistency::Linearizable)
            .await?;
        Ok(fetched.body)
    }

    /// Updates this node's copy of the schema, and follows the database again if the schema is unchanged.
    async fn resume_watch(&mut self) -> Result<(), Error> {
        let generation = self.schema.generation();
        let current = self
            .dispatcher
            .declared_schema(&self.database, Consistency::Linearizable)
            .await?;
        if current.is_none_or(|schema| schema.generation() != generation) {
            // The subscribers wake up, and move to the results of the new schema.
            self.channels.latest.send_modify(|_| {});
            return Err(Schema::moved());
        }
        self.changes = self.dispatcher.responses.watch(&self.database.name, generation);
        Ok(())
    }

    fn publish(&self, result: Result<Body, Failure>) {
        let digest = result.as_ref().map_or_else(failure_digest, etag);
        let is_new = self
            .channels
            .latest
            .borrow()
            .as_ref()
            .is_none_or(|last| last.digest != digest);
        if is_new {
            let result = result.and_then(|body| {
                self.dispatcher
                    .live
                    .retain(&self.database.name, &body)
                    .map_err(Failure::Call)
            });
            let digest = result.as_ref().err().map_or(digest, failure_digest);
            self.channels
                .latest
                .send_replace(Some(Evaluation { digest, result }));
        }
        self.channels.confirmed.send_replace(Some(self.started));
    }

    async fn wait_until_due(&mut self) {
        let (started, max_interval) = (self.started, self.max_interval);
        let mut joined = self.channels.joined.subscribe();
        let joining = async {
            // It cannot fail, because `channels` owns the sender.
            let _ = joined.wait_for(|newest| *newest > started).await;
        };
        let changing = async {
            // Under constant writes, an expensive query runs at most half of the time.
            sleep(started.elapsed().max(MIN_INTERVAL)).await;
            self.changes.changed_since(&self.collections, started).await;
            if self.changes.has_ended() {
                sleep(MIN_BACKOFF).await;
            }
        };
        tokio::select! {
            () = joining => {}
            () = changing => {}
            () = sleep(max_interval) => {}
        }
    }
}

fn failure_digest(failure: &Failure) -> Arc<str> {
    format!("{failure:?}").into()
}

/// Whether a failover, a split, a schema change or an overload can cause the error.
fn is_transient(error: &Error) -> bool {
    matches!(
        error,
        Error::Busy
            | Error::Closed
            | Error::Disconnected(_)
            | Error::SnapshotExpired { .. }
            | Error::TimedOut
            | Error::Unavailable(_)
            | Error::UnknownOutcome(_)
            | Error::Unreachable(_)
            | Error::Rejected(
                Rejection::NotOfShard
                    | Rejection::SchemaMoved { .. }
                    | Rejection::ViewBuilding { .. }
                    | Rejection::WrongShard { .. }
            )
    )
}
