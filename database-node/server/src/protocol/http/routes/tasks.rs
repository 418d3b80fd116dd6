//! The routes for tasks, and the responses of queued endpoints. Asynchronous calls follow RFC 7240.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, Request};
use axum::http::header::{CACHE_CONTROL, LOCATION};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router, routing};
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::{DatabaseName, DocumentId, Error};
use pliantdb_queue::{Command, State, Task, TaskSummary};
use serde::Serialize;
use serde_json::value::RawValue;

use super::accounts;
use crate::backend::queue::{QueueRequest, QueueResponse, unknown_task};
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::middleware::auth;
use crate::protocol::http::openapi::OpenApiRouter;
use crate::protocol::http::openapi::parameters::{TaskListing, TaskWait};
use crate::protocol::http::openapi::schema::AnyJson;
use crate::protocol::http::request::parameters::Parameters;
use crate::protocol::http::response::problem;

const MAX_WAIT: Duration = Duration::from_secs(60);
const MAX_PERIOD: Duration = Duration::from_secs(3600);

/// These routes admit callers without credentials, who may have called an anonymous endpoint.
pub(crate) fn routes() -> OpenApiRouter {
    let mut api = OpenApiRouter::new("tasks");
    api.get("/v1/{db}/_tasks", list, "listTasks")
        .summary("Lists tasks, oldest first. Only for administrators.")
        .query::<TaskListing>()
        .ok::<AnyJson>()
        .errors(&[404, 422]);
    api.get("/v1/{db}/_tasks/{id}", read, "getTask")
        .summary("Returns a task, with its result once it has succeeded. Only for its caller and for administrators.")
        .query::<TaskWait>()
        .ok::<AnyJson>()
        .errors(&[404, 422]);
    api.post(
        "/v1/{db}/_tasks/{id}/cancel",
        |exchange| change(exchange, |id| Command::Cancel { id }),
        "cancelTask",
    )
    .summary("Cancels an unfinished task, which then writes nothing, or discards a dead letter.")
    .ok::<AnyJson>()
    .errors(&[404, 422, 507]);
    api.post(
        "/v1/{db}/_tasks/{id}/retry",
        |exchange| change(exchange, |id| Command::Retry { id }),
        "retryTask",
    )
    .summary("Queues a failed, dead or cancelled task again. Only for administrators.")
    .ok::<AnyJson>()
    .errors(&[404, 422, 507]);
    api
}

/// The operator's routes.
pub(crate) fn admin_router() -> Router<Arc<App>> {
    let command = |exchange: Exchange, request: Request| async move {
        let command = accounts::read(&exchange.app, request).await?;
        run(&exchange, command).await
    };
    Router::new()
        .route("/admin/v1/databases/{db}/queue", routing::post(command))
        .route("/admin/v1/queue", routing::get(load))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

/// The database, if the path is that of a task.
pub(crate) fn database_of(path: &str) -> Option<DatabaseName> {
    let (database, route) = path.strip_prefix("/v1/")?.split_once('/')?;
    route.starts_with("_tasks/").then(|| database.parse().ok())?
}

/// How long to wait before responding with 202, if the request prefers that. Unknown preferences are ignored.
pub(crate) fn preferred_wait(headers: &HeaderMap) -> Option<Duration> {
    let values = headers
        .get_all(const { HeaderName::from_static("prefer") })
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    let preferences: Vec<_> = values
        .flat_map(|value| value.split([',', ';']))
        .map(|preference| preference.replace([' ', '\t', '"'], "").to_ascii_lowercase())
        .collect();
    let seconds = preferences
        .iter()
        .find_map(|preference| preference.strip_prefix("wait=")?.parse().ok());
    preferences
        .iter()
        .any(|preference| preference == "respond-async")
        .then(|| Duration::from_secs(seconds.unwrap_or(0)))
}

/// The response to a call whose task has no result.
pub(crate) fn response(database: &DatabaseName, task: &Task, is_async: bool) -> Result<Response, Problem> {
    let path = format!("/v1/{database}/_tasks/{}", task.id);
    let location = HeaderValue::try_from(&path).map_err(|_| unexpected())?;
    let problem = match (task.state, task.error.clone()) {
        (State::Queued | State::Running, _) if is_async => {
            let headers = [
                (LOCATION.as_str(), location),
                ("preference-applied", HeaderValue::from_static("respond-async")),
            ];
            return Ok((StatusCode::ACCEPTED, headers, Json(TaskSummary::from(task))).into_response());
        }
        (State::Queued | State::Running, _) => Problem::new(
            StatusCode::GATEWAY_TIMEOUT,
            "task-unfinished",
            "The task has not finished yet",
            format!("the call is queued and continues; get its result from {path}, instead of calling again"),
        ),
        (State::Failed, Some(error)) => error.into(),
        (State::Dead, Some(error)) => Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "task-dead",
            "The task is a dead letter",
            format!("{error}; nothing was written"),
        ),
        _ => Problem::new(
            StatusCode::CONFLICT,
            "task-cancelled",
            "The task was cancelled",
            "the task was cancelled, so nothing was written",
        ),
    };
    Err(problem
        .with("task", task.id.as_str())
        .with_header(LOCATION, location))
}

async fn list(exchange: Exchange, query: RawQuery) -> Result<Response, Problem> {
    let query = Parameters::read(query, &["state", "after", "limit"])?;
    run(
        &exchange,
        Command::Tasks {
            state: query.parsed("state")?,
            after: query.parsed("after")?,
            limit: query.limit()?,
        },
    )
    .await
}

async fn read(exchange: Exchange, query: RawQuery) -> Result<Response, Problem> {
    #[derive(Serialize)]
    struct TaskBody<'t> {
        #[serde(flatten)]
        summary: TaskSummary,
        result: Option<&'t RawValue>,
    }
    let wait = Parameters::read(query, &["wait"])?.duration("wait", MAX_WAIT)?;
    let task = find(&exchange, wait.unwrap_or_default()).await?;
    let result = task
        .result
        .as_ref()
        .map(|result| serde_json::from_str(result.as_str()))
        .transpose();
    let body = TaskBody {
        summary: TaskSummary::from(&task),
        result: result.map_err(Error::invalid)?,
    };
    let body = exchange.json(serde_json::to_vec(&body).map_err(Error::invalid)?)?;
    Ok(([(CACHE_CONTROL, "no-store")], body).into_response())
}

async fn find(exchange: &Exchange, wait: Duration) -> Result<Task, Problem> {
    let (database, id, timeout) = (
        exchange.database_name()?,
        exchange.id()?,
        exchange.app.request_timeout,
    );
    let reading = exchange.track("task").observe(exchange.app.dispatcher().task(
        &exchange.caller,
        &database,
        &id,
        wait,
    ));
    match tokio::time::timeout(timeout, reading)
        .await
        .map_err(|_| Problem::timed_out(timeout))??
    {
        Some(task) => Ok(task),
        None if exchange.caller.is_anonymous() => Err(Problem::unauthorized(
            "there is no such task of an anonymous caller; provide credentials",
            auth::CHALLENGE,
        )),
        None => Err(Problem::not_found(
            "unknown-task",
            "There is no such task",
            unknown_task(&id).to_string(),
        )),
    }
}

async fn change(exchange: Exchange, command: fn(DocumentId) -> Command) -> Result<Response, Problem> {
    let task = find(&exchange, Duration::ZERO).await?;
    run(&exchange, command(task.id)).await
}

async fn run(exchange: &Exchange, command: Command) -> Result<Response, Problem> {
    let database = exchange.database_name()?;
    let running = exchange
        .track("task")
        .observe(
            exchange
                .app
                .dispatcher()
                .queue_command(&exchange.caller, &database, &command),
        );
    let body = tokio::time::timeout(exchange.app.request_timeout, running)
        .await
        .map_err(|_| Problem::unknown_outcome())??;
    exchange.json(body.into_bytes())
}

/// `GET /admin/v1/queue?period=5m`
async fn load(exchange: Exchange, query: RawQuery) -> Result<Response, Problem> {
    exchange
        .caller
        .check_need(&Need::Action(Action::Monitor, Resource::Server))?;
    let period = Parameters::read(query, &["period"])?.duration("period", MAX_PERIOD)?;
    match exchange
        .app
        .databases
        .queue(QueueRequest::Load(period.unwrap_or_default()))
        .await?
    {
        QueueResponse::Load(load) => Ok(Json(load).into_response()),
        _ => Err(unexpected()),
    }
}
