//! Serves declared endpoints at `/api/{db}/…`, and those of the database `default` also at `/api/{name}` and `/…`.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{ALLOW, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, DatabaseName, Error};
use pliantdb_query::{Parameters, Schema, definition};

use super::{live, tasks};
use crate::access::Peer;
use crate::dispatch::{Called, EndpointRequest, NotCalled};
use crate::limits::memory::SMALL;
use crate::protocol::app::App;
use crate::protocol::connections;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, header, unexpected};
use crate::protocol::http::middleware::auth;
use crate::protocol::http::middleware::consistency;
use crate::protocol::http::request::{body, conditions, parameters};
use crate::protocol::http::response::{caching, problem};

/// A path that may belong to an endpoint.
pub(crate) struct Target {
    pub(crate) database: DatabaseName,
    path: Vec<String>,
}

impl Target {
    pub(crate) fn of(app: &App, request: &Request) -> Option<Self> {
        let path = request.uri().path();
        let under_api = path.strip_prefix("/api/");
        if under_api.is_none()
            && (path.starts_with("/v1/") || request.extensions().get::<MatchedPath>().is_some())
        {
            return None;
        }
        let decode = |segment| percent_decode_str(segment).decode_utf8().ok();
        let (database, rest) = match under_api.and_then(|rest| rest.split_once('/')) {
            Some((database, rest)) => (decode(database)?.parse().ok()?, rest),
            None => (
                DatabaseName::default_database(),
                under_api.or(path.strip_prefix('/'))?,
            ),
        };
        let mut path = Vec::new();
        for segment in rest.split('/') {
            path.push(decode(segment)?.into_owned());
        }
        let is_custom = matches!(path.as_slice(), [name] if app.dispatcher().has_custom_api(name));
        (!is_custom).then_some(Self { database, path })
    }

    /// Whether any version has such an endpoint.
    pub(crate) fn is_in(&self, schema: &Schema) -> bool {
        matches!(schema.route(None, &self.path), Ok(Some(_)))
    }

    /// The value of the `Allow` header.
    pub(crate) fn allow(&self, schema: &Schema, version: Option<u32>) -> String {
        let names = schema
            .methods(version, &self.path)
            .into_iter()
            .map(|method| match method {
                definition::Method::Get => "GET,HEAD",
                method => method.as_str(),
            });
        Vec::from_iter(names).join(",")
    }

    /// The problem for a request that reaches no endpoint: 405 if another method would.
    async fn unmatched(&self, app: &App, version: Option<u32>, method: Method, uri: Uri) -> Problem {
        let schema = app.dispatcher().cached_schema(&self.database);
        match schema.and_then(|schema| HeaderValue::try_from(self.allow(&schema, version)).ok()) {
            Some(allow) if !allow.is_empty() => problem::method_not_allowed(method)
                .await
                .with_header(ALLOW, allow),
            _ => problem::unknown_route(uri).await,
        }
    }
}

/// The middleware of the authenticated routes and of unknown paths. An endpoint authenticates by itself, because it can admit
/// anonymous callers.
pub(crate) async fn serve_or_authenticate(
    State(app): State<Arc<App>>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Some(target) = Target::of(&app, &request) {
        let database = DatabaseHandle::from(target.database.clone());
        let (parts, content) = request.into_parts();
        let consistency = consistency::from_headers(&parts).unwrap_or_default();
        request = Request::from_parts(parts, content);
        let finding = app
            .dispatcher()
            .schema_satisfies(&database, consistency, |schema| target.is_in(schema));
        match tokio::time::timeout(app.request_timeout, Box::pin(finding)).await {
            Ok(Ok(true)) => {
                let peer = request.extensions().get().copied();
                let position = request.extensions().get().cloned().unwrap_or_default();
                return Box::pin(serve(&app, target, peer, position, request))
                    .await
                    .into_response();
            }
            Ok(Ok(false)) => {}
            Ok(Err(error)) => return Problem::from(error).into_response(),
            Err(_) => return Problem::timed_out(app.request_timeout).into_response(),
        }
    }
    auth::authenticate(
        State(app.access().clone()),
        auth::move_stream_token(request),
        next,
    )
    .await
}

pub(crate) async fn serve(
    app: &Arc<App>,
    target: Target,
    peer: Option<Peer>,
    position: consistency::ResponsePosition,
    request: Request,
) -> Result<Response, Problem> {
    let (parts, content) = request.into_parts();
    let caller = auth::caller_or_anonymous(app.access(), &parts, peer).await?;
    // Without path parameters, `exchange.database()` would be the default database. Use `target` instead.
    let exchange = Exchange::new(app, caller, Vec::new(), &parts, position)?;
    let (method, uri) = (parts.method.clone(), parts.uri.clone());
    let mut text = parameters::decode_all(uri.query())?;
    let version: Option<u32> = header(&parts, "Schema-Version", "a version such as 1")?;
    text.extend(version.map(|version| ("schemaVersion".to_owned(), version.to_string())));
    let accepted = live::Accepted::of(&method, &parts.headers);
    let wait = tasks::preferred_wait(&parts.headers);
    let (bypasses_cache, mut conditions) = (caching::bypasses_cache(&parts.headers), None);
    let is_read_only = matches!(method, Method::GET | Method::HEAD);
    let name = if is_read_only { "GET" } else { method.as_str() };
    let Some(declared) = definition::Method::ALL
        .into_iter()
        .find(|known| known.as_str() == name)
    else {
        return Err(target.unmatched(app, version, method, uri).await);
    };
    let (json, _memory) = if is_read_only {
        conditions = Some(parts.headers);
        (None, None)
    } else {
        conditions::reject_on_call(&parts.headers)?;
        let uploader = body::Uploader::new(app, Some(&exchange.caller), Some(target.database.clone()));
        body::optional_document(uploader, Request::from_parts(parts, content))
            .await?
            .unzip()
    };
    let request = EndpointRequest {
        method: Some(declared),
        is_read_only,
        bypasses_cache,
        wait,
        ..EndpointRequest::new(
            exchange.pin(target.database.clone()),
            target.path.clone(),
            Parameters { text, json },
        )
    };
    let version = request.parameters.version().ok().flatten();
    let result = match live::subscribe_or_call(&exchange, request, accepted).await? {
        ControlFlow::Break(stream) => return Ok(stream),
        ControlFlow::Continue(result) => result,
    };
    match result {
        Ok(mut called) => {
            let length = called.body.as_str().len();
            if called.memory.is_none() && length > SMALL {
                called.memory = Some(exchange.hold_response(&target.database, length, None)?);
            }
            response(called, conditions.as_ref())
        }
        Err(NotCalled::Task(task)) => tasks::response(&target.database, &task, wait.is_some()),
        Err(NotCalled::UnsupportedKey) => exchange.refuse_key().and_then(|()| Err(unexpected())),
        Err(NotCalled::Unknown | NotCalled::ReadOnlyRequest) => {
            Err(target.unmatched(app, version, method, uri).await)
        }
        Err(NotCalled::Parameters(violations)) => {
            let detail = violations
                .0
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; ");
            let field = violations.0.first().map(|violation| violation.field.clone());
            Err(Problem::new(
                StatusCode::BAD_REQUEST,
                "invalid-parameter",
                "A parameter of the endpoint is invalid",
                detail,
            )
            .with("field", field)
            .with("errors", serde_json::json!(violations)))
        }
        Err(NotCalled::RateLimited(seconds)) => Err(Error::RateLimited { seconds }.into()),
        Err(NotCalled::Failed(Error::Unauthenticated(detail))) if exchange.caller.is_anonymous() => {
            Err(Problem::unauthorized(&detail, auth::CHALLENGE))
        }
        Err(NotCalled::Failed(error)) => Err(error.into()),
    }
}

/// `conditions` are the headers of a GET or HEAD.
fn response(called: Called, conditions: Option<&HeaderMap>) -> Result<Response, Problem> {
    let mut response = match called.cache.as_ref().zip(conditions) {
        Some((report, headers)) if conditions::is_unmodified(headers, &report.etag)? => {
            StatusCode::NOT_MODIFIED.into_response()
        }
        _ => {
            let body = match called.memory {
                Some(memory) => memory.attach(SharedBody(called.body), connections::disconnect().as_ref()),
                None => Bytes::from_owner(SharedBody(called.body)),
            };
            let mut response = Response::new(body.into());
            let json = const { HeaderValue::from_static("application/json") };
            response.headers_mut().insert(CONTENT_TYPE, json);
            response
        }
    };
    if let Some(report) = &called.cache {
        caching::add_headers(report, response.headers_mut());
    }
    Ok(response)
}

/// Lets a response share a cached body.
struct SharedBody(Body);

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        self.0.as_str().as_bytes()
    }
}
