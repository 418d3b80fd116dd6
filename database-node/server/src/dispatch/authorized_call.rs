//! Runs an authorized call of an endpoint: from the response cache, as a task, or on the database.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pliantdb_core::access::Action;
use pliantdb_core::{CollectionName, Consistency, Error};
use pliantdb_query::{Call, Endpoint, Schema};
use pliantdb_queue::Task;

use super::Dispatcher;
use super::endpoints::{Called, EndpointRequest, NotCalled};
use crate::access::Caller;
use crate::dispatch::response_cache::{CacheReport, Cacheable, Fetched};
use crate::execution::boxing::boxed;

impl Dispatcher {
    /// Runs an authorized call. One that only reads runs again if its response had to wait for memory.
    pub(super) async fn run_call(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
        (schema, endpoint): (&Arc<Schema>, &Endpoint),
        call: Call,
    ) -> Result<Called, NotCalled> {
        let is_read = !endpoint.is_write() && !endpoint.definition().is_queued();
        let target = is_read.then(|| endpoint.name());
        let mut read = self.begin_read(caller, &request.database.name, target, request.consistency);
        let mut checked = Some(call);
        loop {
            let has_waited = read.start().await?;
            let call = match checked.take().filter(|_| !has_waited) {
                Some(call) => call,
                None => {
                    caller.await_accounts().await?;
                    Box::pin(self.check_call(caller, request, Some(schema), &mut true))
                        .await?
                        .2
                }
            };
            let mut called = self
                .run_once(caller, request, (schema.as_ref(), endpoint), call)
                .await?;
            if !is_read {
                return Ok(called);
            }
            let shared = called.cache.as_ref().and_then(|report| report.memory.as_deref());
            called.memory = shared.and_then(|memory| memory.lock().upgrade());
            if called.memory.is_some() {
                return Ok(called);
            }
            if read.finish(called.body.as_str().len()) {
                called.memory = read.into_memory().map(Arc::new);
                if let Some((shared, memory)) = shared.zip(called.memory.as_ref()) {
                    *shared.lock() = Arc::downgrade(memory);
                }
                return Ok(called);
            }
        }
    }

    /// Runs the call, or takes its response from the cache.
    async fn run_once(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
        (schema, endpoint): (&Schema, &Endpoint),
        call: Call,
    ) -> Result<Called, NotCalled> {
        let call = self.open_cursor(&request.database, endpoint, call).await?;
        let authorized = AuthorizedCall {
            dispatcher: self,
            caller,
            request,
            schema,
            endpoint,
            unsuccessful: OnceLock::new(),
        };
        let result = match authorized.max_age().filter(|_| authorized.may_use_cache()) {
            Some(max_age) => authorized.run_cached(call, max_age).await,
            None => authorized.run_uncached(call).await,
        };
        result.map_err(|error| authorized.refusal(error))
    }
}

struct AuthorizedCall<'c> {
    dispatcher: &'c Dispatcher,
    caller: &'c Caller,
    request: &'c EndpointRequest,
    schema: &'c Schema,
    endpoint: &'c Endpoint,
    /// The call's task, if it has no result. The cache passes only an [`Error`] through.
    unsuccessful: OnceLock<Box<Task>>,
}

impl AuthorizedCall<'_> {
    fn is_queued(&self) -> bool {
        self.endpoint.definition().is_queued()
    }

    /// Set if the endpoint declares `cache`.
    fn max_age(&self) -> Option<Duration> {
        self.endpoint.definition().cache.map(|period| period.0)
    }

    fn may_use_cache(&self) -> bool {
        let request = self.request;
        // A repeated key returns an old result, and an asynchronous caller must not wait for another's call.
        let needs_own_task = self.is_queued() && (request.key.is_some() || request.wait.is_some());
        !request.bypasses_cache && !needs_own_task && request.consistency == Consistency::Linearizable
    }

    /// The collections on which the endpoint performs a selected action.
    fn collections(&self, is_selected: fn(Action) -> bool) -> Vec<CollectionName> {
        let actions = self.endpoint.actions().into_iter();
        actions
            .filter(|(action, _)| is_selected(*action))
            .map(|(_, name)| name.clone())
            .collect()
    }

    async fn run_cached(&self, call: Call, max_age: Duration) -> Result<Called, Error> {
        let cacheable = Cacheable {
            key: self.endpoint.cache_key(&call),
            generation: self.schema.generation(),
            collections: self.collections(|action| action == Action::Read),
            max_age,
        };
        // Boxed only on a miss, because the future is large.
        let read = async { boxed(|| self.run(call)).await };
        let (responses, database) = (&self.dispatcher.responses, &self.request.database.name);
        let (fetched, report) = responses.get(database, cacheable, read).await?;
        Ok(called(fetched, Some(report)))
    }

    /// A call that writes must be admitted first, and invalidates cached responses when it ends.
    async fn run_uncached(&self, call: Call) -> Result<Called, Error> {
        let (dispatcher, database) = (self.dispatcher, &self.request.database.name);
        // The task queue has its own limit.
        let writes_now = self.endpoint.is_write() && !self.is_queued();
        let admitted = writes_now
            .then(|| dispatcher.admission.admit(database))
            .transpose()?;
        let written = || Some(self.collections(|action| action != Action::Read));
        let _invalidation = writes_now.then(|| dispatcher.responses.invalidate_after(database, written));
        let fetched = self.run(call).await?;
        if let Some(admitted) = admitted {
            admitted.succeed();
        }
        let report = self
            .max_age()
            .map(|max_age| dispatcher.responses.bypassed(&fetched.body, max_age));
        Ok(called(fetched, report))
    }

    async fn run(&self, call: Call) -> Result<Fetched, Error> {
        let (dispatcher, request, endpoint) = (self.dispatcher, self.request, self.endpoint);
        if self.is_queued() {
            boxed(|| self.run_as_task()).await
        } else if let Some(key) = &request.key {
            boxed(|| dispatcher.call_once(self.caller, request, key, endpoint, call)).await
        } else {
            dispatcher
                .execute_call(&request.database, endpoint, call, request.consistency)
                .await
        }
    }

    async fn run_as_task(&self) -> Result<Fetched, Error> {
        let mut task = self
            .dispatcher
            .submit(self.caller, self.request, self.schema, self.endpoint)
            .await?;
        if let Some(body) = task.result.take() {
            return Ok(Fetched { body, position: None });
        }
        // Concurrent callers of a cached endpoint get this error. The task is not theirs.
        Err(match &self.unsuccessful.get_or_init(|| Box::new(task)).error {
            Some(error @ (Error::Invalid(_) | Error::Refused(..))) => error.clone(),
            _ => Error::Unavailable(
                "this call shared the task of an identical one, which has no result; retry".to_owned(),
            ),
        })
    }

    fn refusal(&self, error: Error) -> NotCalled {
        self.unsuccessful
            .get()
            .map_or(NotCalled::Failed(error), |task| NotCalled::Task(task.clone()))
    }
}

fn called(Fetched { body, position }: Fetched, cache: Option<CacheReport>) -> Called {
    Called {
        body,
        position,
        cache,
        memory: None,
    }
}
