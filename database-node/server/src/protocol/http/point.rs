//! A shortcut for reading and writing one document or key, and for reading an endpoint. It calls the same middleware and handlers as
//! the router, but directly, without the router's boxed layers and extractors.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::extract::{RawQuery, Request};
use axum::http::Method;
use axum::http::header::ORIGIN;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;

use super::Problem;
use super::exchange::{Exchange, SCHEMA_VERSION, Segments};
use super::middleware::consistency::ResponsePosition;
use super::middleware::observe::{self, Route};
use super::middleware::{auth, framing, unread_body};
use super::routes::endpoints::{self, Target};
use super::routes::{documents, key_values};
use crate::access::Peer;
use crate::execution::boxing::boxed;
use crate::protocol::app::App;
use crate::protocol::connections::Shortcut;

const DOCUMENT: &str = "/v1/{db}/{collection}/{id}";
const KEY: &str = "/v1/{db}/_kv/{namespace}/{key}";
const ENDPOINT: &str = "/api/{db}/{name}";

enum Resource {
    Point(Segments),
    Endpoint(Target),
}

pub(crate) fn shortcut(app: Arc<App>) -> Shortcut {
    Arc::new(move |request, peer| {
        let found = parse(request.method(), request.uri().path())
            .map(|(route, segments)| (route, Resource::Point(segments)))
            .filter(|_| !request.headers().contains_key(SCHEMA_VERSION))
            .or_else(|| Some((ENDPOINT, Resource::Endpoint(endpoint(&app, &request)?))));
        match found {
            Some((route, resource)) => ControlFlow::Break(Box::pin(respond(
                Arc::clone(&app),
                peer,
                route,
                resource,
                request,
            ))),
            None => ControlFlow::Continue(request),
        }
    })
}

/// Leaves to the router cross-origin requests, longer and shorter paths, and schemas that must be fetched.
fn endpoint(app: &App, request: &Request) -> Option<Target> {
    let (_, name) = request.uri().path().strip_prefix("/api/")?.split_once('/')?;
    if request.method() != Method::GET
        || name.is_empty()
        || name.contains('/')
        || request.headers().contains_key(ORIGIN)
    {
        return None;
    }
    let target = Target::of(app, request)?;
    let schema = app.dispatcher().cached_schema(&target.database)?;
    target.is_in(&schema).then_some(target)
}

/// Returns the route and its parameters. Leaves to the router any path that needs decoding or could match another route,
/// all of which have a segment that starts with an underscore.
fn parse(method: &Method, path: &str) -> Option<(&'static str, Segments)> {
    if !matches!(*method, Method::GET | Method::PUT) || path.contains('%') {
        return None;
    }
    let mut parts = path.strip_prefix("/v1/")?.split('/');
    let (route, segments): (_, &[_]) = match std::array::from_fn(|_| parts.next()) {
        [Some(db), Some(collection), Some(id), None, None] => {
            (DOCUMENT, &[("db", db), ("collection", collection), ("id", id)])
        }
        [Some(db), Some("_kv"), Some(namespace), Some(key), None] => {
            (KEY, &[("db", db), ("namespace", namespace), ("key", key)])
        }
        _ => return None,
    };
    let is_plain = segments
        .iter()
        .all(|(_, value)| !value.is_empty() && !value.starts_with('_'));
    let owned = segments
        .iter()
        .map(|(name, value)| ((*name).into(), (*value).to_owned()));
    is_plain.then(|| (route, owned.collect()))
}

async fn respond(
    app: Arc<App>,
    peer: Peer,
    route: &'static str,
    resource: Resource,
    request: Request,
) -> Response {
    let (app, position) = (&app, &ResponsePosition::default());
    let handled = |request: Request| {
        let response = match resource {
            Resource::Point(segments) => {
                boxed(|| handle(app, peer, route, segments, position, request)).left_future()
            }
            Resource::Endpoint(target) => {
                boxed(|| endpoints::serve(app, target, Some(peer), position.clone(), request)).right_future()
            }
        };
        response.map(IntoResponse::into_response)
    };
    let checked = |request| framing::check(framing::Unprotected(app.access().is_open()), request, handled);
    let read = |request| unread_body::discard_unread(request, checked);
    let mut response = observe::observe(&app.metrics, Route::Point(route), request, read).await;
    position.add_to(&mut response);
    response
}

async fn handle(
    app: &Arc<App>,
    peer: Peer,
    route: &str,
    segments: Segments,
    position: &ResponsePosition,
    request: Request,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let caller = auth::caller(app.access(), &parts.headers, peer).await?;
    let exchange = Exchange::new(app, caller, segments, &parts, position.clone())?;
    match (route == KEY, parts.method == Method::GET) {
        (false, true) => boxed(|| documents::read(exchange, parts.headers)).await,
        (false, false) => boxed(|| documents::write(exchange, Request::from_parts(parts, body))).await,
        (true, true) => boxed(|| key_values::read(exchange)).await,
        (true, false) => {
            let query = RawQuery(parts.uri.query().map(str::to_owned));
            boxed(|| key_values::set(exchange, query, Request::from_parts(parts, body))).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::openapi::operations;
    use super::*;

    #[test]
    fn takes_exactly_the_point_routes() {
        let mut taken = Vec::new();
        for (path, method, id) in operations() {
            let method = method.to_uppercase().parse().unwrap();
            let Some((route, segments)) = parse(&method, &path.replace(['{', '}'], "")) else {
                continue;
            };
            assert_eq!(route, path);
            assert!(segments.iter().all(|(name, value)| name == value));
            taken.push(id);
        }
        taken.sort_unstable();
        assert_eq!(taken, ["getDocument", "getKey", "putDocument", "setKey"]);
    }

    #[test]
    fn leaves_encoded_and_incomplete_paths_to_the_router() {
        for path in [
            "/v1/a/b/c%2F",
            "/v1/a/b/",
            "/v1//b/c",
            "/v1/a/b/c/",
            "/v1/a/_kv/n/k/",
            "/v1/a/_kv/_views/v",
        ] {
            assert!(parse(&Method::GET, path).is_none(), "{path}");
        }
    }
}
