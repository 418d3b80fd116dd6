//! Authorizes and executes the calls of declared endpoints, for every protocol.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_core::access::{Action, Need, Resource, administrator, anonymous, tenant};
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{ApiName, Body, Consistency, DatabaseName, Error, Position, Rejection, Response};
use pliantdb_query::definition::Method;
use pliantdb_query::{Call, Checked, Endpoint, Parameters, Schema, User, Violations, is_reserved};

use pliantdb_queue::{State, Task};
use pliantdb_storage::internal::workers;

use super::{Dispatcher, Outcome};
use crate::access::{Caller, network};
use crate::dispatch::idempotency::IdempotencyKey;
use crate::dispatch::response_cache::CacheReport;
use crate::execution::boxing::boxed;
use crate::limits::memory::Reservation;

/// How often a call is checked again because the schema changed, and the pause in between.
const MAX_ATTEMPTS: u32 = 40;
const BACKOFF: Duration = Duration::from_millis(25);

pub(crate) struct EndpointRequest {
    pub(crate) database: DatabaseHandle,
    /// The endpoint's name, or the segments of its path.
    pub(crate) path: Vec<String>,
    /// Chooses among the endpoints of one path. Only HTTP has one.
    pub(crate) method: Option<Method>,
    pub(crate) parameters: Parameters,
    /// Whether the request promises to change nothing.
    pub(crate) is_read_only: bool,
    /// Whether the caller refuses a cached response. A consistency other than the default does too.
    pub(crate) bypasses_cache: bool,
    pub(crate) consistency: Consistency,
    /// How long the caller of a queued endpoint waits, if it prefers an asynchronous response.
    pub(crate) wait: Option<Duration>,
    pub(crate) key: Option<IdempotencyKey>,
}

impl EndpointRequest {
    /// A request that sees every acknowledged write.
    pub(crate) fn new(database: DatabaseHandle, path: Vec<String>, parameters: Parameters) -> Self {
        Self {
            database,
            path,
            parameters,
            method: None,
            is_read_only: false,
            bypasses_cache: true,
            consistency: Consistency::default(),
            wait: None,
            key: None,
        }
    }
}

pub(crate) struct Called {
    pub(crate) body: Body,
    pub(crate) position: Option<Position>,
    /// Set if the endpoint declares `cache`.
    pub(crate) cache: Option<CacheReport>,
    /// What a read has reserved for the body. The callers that get one cached body share it.
    pub(crate) memory: Option<Arc<Reservation>>,
}

/// Why a call has no result.
pub(crate) enum NotCalled {
    Unknown,
    Parameters(Violations),
    /// The endpoint writes, but the request is read-only.
    ReadOnlyRequest,
    /// The caller must wait this many seconds.
    RateLimited(u64),
    /// The request has an idempotency key, but the endpoint only reads, or not every node supports receipts.
    UnsupportedKey,
    /// The call's task has not finished, or has not succeeded.
    Task(Box<Task>),
    Failed(Error),
}

impl NotCalled {
    /// The error for a caller that does not use HTTP.
    pub(super) fn into_error(self, name: &ApiName) -> Error {
        match self {
            Self::Unknown => Error::UnknownApi(name.clone()),
            Self::Parameters(violations) => {
                Error::Invalid(format!("the parameters of {name} are invalid:{violations}"))
            }
            Self::ReadOnlyRequest => {
                Error::Invalid(format!("the endpoint {name} writes, but this call may only read"))
            }
            Self::RateLimited(seconds) => Error::RateLimited { seconds },
            Self::UnsupportedKey => Error::unexpected_response(),
            Self::Task(task) => match (task.state, task.error) {
                (State::Failed, Some(error)) | (State::Dead, Some(error @ Error::Api { .. })) => error,
                (State::Queued | State::Running, _) => Error::UnknownOutcome(format!(
                    "the task {} has not finished yet, and continues; get its result from the HTTP route _tasks",
                    task.id
                )),
                (state, _) => Error::Api {
                    api: name.clone(),
                    reason: format!("its task {} is {state}; see pliant-node tasks list", task.id),
                },
            },
            Self::Failed(error) => error,
        }
    }
}

impl From<Error> for NotCalled {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Dispatcher {
    /// Whether this server has a custom API of this name, which then hides an endpoint.
    pub(crate) fn has_custom_api(&self, name: &str) -> bool {
        self.schemas.has_api(name)
    }

    pub(crate) async fn call_endpoint(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
    ) -> Result<Called, NotCalled> {
        let EndpointRequest {
            database,
            consistency,
            ..
        } = request;
        let (mut schema, mut is_counted) = (self.cached_schema(&database.name), false);
        for attempt in 0..MAX_ATTEMPTS {
            match self
                .check_call(caller, request, schema.as_ref(), &mut is_counted)
                .await
            {
                Ok((schema, endpoint, call)) => match self
                    .run_call(caller, request, (schema, endpoint), call)
                    .await
                {
                    // A shard can apply a schema change a moment after another.
                    Err(NotCalled::Failed(Error::Rejected(Rejection::SchemaMoved { .. }))) if attempt > 0 => {
                        tokio::time::sleep(BACKOFF).await;
                    }
                    Err(NotCalled::Failed(Error::Rejected(Rejection::SchemaMoved { .. }))) => {}
                    Err(NotCalled::Failed(error)) => {
                        return Err(conceal(caller, &database.name, error).into());
                    }
                    // The cursor may be of a newer schema than the copy.
                    Err(NotCalled::Parameters(_)) if attempt == 0 => {}
                    result => return result,
                },
                // The copy may be outdated.
                Err(_) if attempt == 0 => {}
                Err(refusal) => return Err(refusal),
            }
            schema = boxed(|| self.declared_schema(database, *consistency)).await?;
        }
        Err(Error::Busy.into())
    }

    pub(super) async fn check_call<'s>(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
        schema: Option<&'s Arc<Schema>>,
        is_counted: &mut bool,
    ) -> Result<(&'s Arc<Schema>, &'s Endpoint, Call), NotCalled> {
        let (schema, user, database) = (
            schema.ok_or(NotCalled::Unknown)?,
            caller.endpoint_user()?,
            &request.database.name,
        );
        let version = request.parameters.version().map_err(NotCalled::Parameters)?;
        let (endpoint, in_path) = schema
            .route_method(version, request.method, &request.path)?
            .ok_or(NotCalled::Unknown)?;
        authorize(caller, &user, database, endpoint)?;
        let user = as_seen_by(endpoint, caller, user, database);
        endpoint.check_usable()?;
        if endpoint.is_write() && request.is_read_only {
            return Err(NotCalled::ReadOnlyRequest);
        }
        if request.key.is_some() && !endpoint.definition().is_queued() && !endpoint.is_write() {
            return Err(NotCalled::UnsupportedKey);
        }
        let mut parameters = Cow::Borrowed(&request.parameters);
        for parameter in in_path {
            parameters.to_mut().text.push(parameter);
        }
        let now = self.databases.now_ms();
        let checked = match workers::try_inline(database, || endpoint.check(schema, &parameters, &user, now))
        {
            Some(checked) => checked?,
            None => {
                let (schema, parameters, user) = (Arc::clone(schema), parameters.into_owned(), user.clone());
                let (method, path) = (request.method, request.path.clone());
                let check = move || {
                    let (endpoint, _) = schema
                        .route_method(version, method, &path)?
                        .ok_or_else(Schema::moved)?;
                    endpoint.check(&schema, &parameters, &user, now)
                };
                Box::pin(workers::run(database, check)).await?
            }
        };
        let call = match checked {
            Checked::Permitted(call) => call,
            Checked::Invalid(violations) => return Err(NotCalled::Parameters(violations)),
            Checked::Denied => {
                return Err(deny(
                    caller,
                    database,
                    endpoint,
                    "its rule does not hold for this caller",
                )
                .into());
            }
        };
        if let Some(limit) = endpoint.definition().rate_limit.as_ref().filter(|_| !*is_counted) {
            let principal = if user.id.is_some() {
                caller.principal()
            } else {
                format!("{} at {}", caller.principal(), network(caller.peer().ip()))
            };
            self.rate_limits
                .admit(
                    (database.clone(), endpoint.name().clone(), principal),
                    limit,
                    Instant::now(),
                )
                .map_err(|wait| {
                    NotCalled::RateLimited(wait.as_secs() + u64::from(wait.subsec_nanos() > 0))
                })?;
            *is_counted = true;
        }
        Ok((schema, endpoint, call))
    }

    /// Whether a call is probably that of an endpoint that only reads. The copy of the schema may be outdated.
    pub(super) fn may_be_read_endpoint(&self, database: &DatabaseName, name: &ApiName) -> bool {
        let reads = |schema: Arc<Schema>| matches!(schema.route(None, &[name.to_string()]), Ok(Some((endpoint, _))) if !endpoint.is_write());
        !is_reserved(name.as_str())
            && !self.has_custom_api(name.as_str())
            && self.cached_schema(database).is_none_or(reads)
    }

    /// Serves a [`pliantdb_core::Request::Call`]. Returns `None` if the database has no such endpoint, or if that writes and the
    /// call `is_read_only`.
    pub(super) async fn call_by_name(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        (name, body): (&ApiName, &Body),
        consistency: Consistency,
        is_read_only: bool,
    ) -> Result<Option<Outcome>, Error> {
        let parameters = Parameters {
            text: Vec::new(),
            json: Some(body.clone()),
        };
        let request = EndpointRequest {
            consistency,
            is_read_only,
            ..EndpointRequest::new(database.clone(), vec![name.to_string()], parameters)
        };
        match self.call_endpoint(caller, &request).await {
            Ok(called) => {
                let served = (Response::Called(Ok(called.body)), called.position);
                // The call has bypassed the cache, so its memory is its own.
                Ok(Some(Outcome::of(served, called.memory.and_then(Arc::into_inner))))
            }
            // The permission check that follows keeps this from revealing which databases exist.
            Err(
                NotCalled::Unknown
                | NotCalled::ReadOnlyRequest
                | NotCalled::Failed(Error::UnknownDatabase(_)),
            ) => Ok(None),
            Err(refusal) => Err(refusal.into_error(name)),
        }
    }
}

fn authorize(
    caller: &Caller,
    user: &User,
    database: &DatabaseName,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    let access = &endpoint.definition().access;
    let call = Need::Action(Action::Call, Resource::Api(database, endpoint.name()));
    if access.anonymous {
        Ok(())
    } else if user.anonymous {
        Err(deny(
            caller,
            database,
            endpoint,
            "it does not admit anonymous callers",
        ))
    } else if !access.roles.is_empty() {
        let roles = || {
            access
                .roles
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let has_role = user
            .roles
            .iter()
            .any(|role| access.roles.contains(role) || *role == administrator());
        if has_role {
            Ok(())
        } else {
            Err(deny(
                caller,
                database,
                endpoint,
                &format!("it needs one of the roles {}", roles()),
            ))
        }
    } else if is_admitted_by_rule(caller, user, database, endpoint)
        || caller.may(&call)
        || may_perform_actions(caller, database, endpoint)
    {
        Ok(())
    } else if access.rule.is_some() && !endpoint.rule_admits_users() {
        let reason = "it lacks the permission call, and a rule admits other users only if it names them, as !user.anonymous does";
        Err(deny(caller, database, endpoint, reason))
    } else {
        caller.check_need(&call)
    }
}

/// A tenant is not signed in to the public endpoints of others.
fn as_seen_by(endpoint: &Endpoint, caller: &Caller, user: User, database: &DatabaseName) -> User {
    let is_public = endpoint.definition().access.anonymous;
    if is_public && user.roles.contains(&tenant()) && !caller.may(&Need::Any(database)) {
        return User {
            id: None,
            roles: vec![anonymous()],
            anonymous: true,
            claims: serde_json::Map::new(),
        };
    }
    user
}

/// An API key without a user is a service. Services and tenants reach only the databases that their roles name.
fn is_admitted_by_rule(caller: &Caller, user: &User, database: &DatabaseName, endpoint: &Endpoint) -> bool {
    let is_service = || user.id.as_ref().is_some_and(|id| id.starts_with("key:"));
    let is_confined = || is_service() || user.roles.contains(&tenant());
    endpoint.rule_admits_users() && (!is_confined() || caller.may(&Need::Any(database)))
}

/// Whether the caller has the permission for each action of the endpoint. A function does not declare its actions.
fn may_perform_actions(caller: &Caller, database: &DatabaseName, endpoint: &Endpoint) -> bool {
    endpoint.definition().function.is_none()
        && endpoint.actions().into_iter().all(|(action, collection)| {
            caller.may(&Need::Action(action, Resource::Collection(database, collection)))
        })
}

/// Removes what an error quotes of stored documents, unless the caller may read them.
pub(super) fn conceal(caller: &Caller, database: &DatabaseName, mut error: Error) -> Error {
    match &mut error {
        Error::Rejected(Rejection::NotUnique {
            collection, existing, ..
        }) if !caller.may(&Need::Action(
            Action::Read,
            Resource::Collection(database, collection),
        )) =>
        {
            if let Ok(hidden) = "(hidden)".parse() {
                *existing = hidden;
            }
        }
        // A step can copy a value from any collection.
        Error::OtherType { reason, .. }
            if !caller.may(&Need::Action(Action::Read, Resource::Database(database))) =>
        {
            *reason = Violations::parse(reason).map_or_else(
                || "it does not fit the schema".to_owned(),
                |violations| violations.without_values().to_string(),
            );
        }
        _ => {}
    }
    error
}

/// Audits the refusal.
fn deny(caller: &Caller, database: &DatabaseName, endpoint: &Endpoint, reason: &str) -> Error {
    let message = format!(
        "{} may not call the endpoint {}: {reason}",
        caller.name(),
        endpoint.name()
    );
    match caller.deny(&Need::Action(
        Action::Call,
        Resource::Api(database, endpoint.name()),
    )) {
        Error::Unauthenticated(_) => Error::Unauthenticated(message + "; provide credentials"),
        _ => Error::Denied(message),
    }
}
