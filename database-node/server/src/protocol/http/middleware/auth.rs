//! `Authorization: Bearer TOKEN`, or `Basic` with a user's name and password.

use std::net::SocketAddr;

use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::{Credentials, Secret};
use pliantdb_core::{DatabaseName, Error};

use crate::access::Peer;
use crate::access::{Access, Caller};
use crate::protocol::http::Problem;

pub(crate) const CHALLENGE: &str = "Bearer realm=\"pliantdb\"";

/// The headers that reverse proxies and tunnels add.
const PROXY_HEADERS: [&str; 6] = [
    "X-Forwarded-For",
    "X-Forwarded-Host",
    "X-Forwarded-Proto",
    "X-Real-IP",
    "Forwarded",
    "Via",
];

/// The address that a request is attributed to. Without authentication, it refuses a proxied request, because the node trusts
/// only local callers.
pub(crate) fn client_address(
    access: &Access,
    peer: Peer,
    headers: &HeaderMap,
) -> Result<SocketAddr, Problem> {
    if access.is_open()
        && let Some(name) = PROXY_HEADERS.into_iter().find(|name| headers.contains_key(*name))
    {
        let detail = format!(
            "the request has the header {name}, so it came through a proxy, but this node has no authentication and \
             serves only local callers: set tokenFile, configure JWTs, or create a user"
        );
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            "proxied-request",
            "A node without authentication refuses proxied requests",
            detail,
        )
        .with("field", name));
    }
    Ok(access.client_address(peer, headers))
}

/// Authenticates a request and attaches the [`Caller`] as an extension.
pub(crate) async fn authenticate(State(access): State<Access>, request: Request, next: Next) -> Response {
    let peer = request
        .extensions()
        .get::<Peer>()
        .map_or(Peer::UNKNOWN, |peer| *peer);
    let (mut parts, body) = request.into_parts();
    match caller(&access, &parts.headers, peer).await {
        Ok(caller) => {
            parts.extensions.insert(caller);
            next.run(Request::from_parts(parts, body)).await
        }
        Err(problem) => problem.into_response(),
    }
}

pub(crate) async fn caller(access: &Access, headers: &HeaderMap, peer: Peer) -> Result<Caller, Problem> {
    let credentials = parse_credentials(headers);
    let client = client_address(access, peer, headers)?;
    access.authenticate(credentials.as_ref(), client).await.map_err(|error| match error {
  Error::Unauthenticated(_) if credentials.is_none() => Problem::unauthorized(
   "authentication is required: send the header \"Authorization: Bearer TOKEN\", or Basic credentials",
   CHALLENGE,
  ),
  error => error.into(),
 })
}

/// Like [`caller`], but a request without credentials is not refused.
pub(crate) async fn caller_or_anonymous(
    access: &Access,
    parts: &Parts,
    peer: Option<Peer>,
) -> Result<Caller, Problem> {
    let peer = peer.unwrap_or(Peer::UNKNOWN);
    if parts.headers.contains_key(AUTHORIZATION) {
        caller(access, &parts.headers, peer).await
    } else {
        access.await_accounts(false).await?;
        Ok(access.unauthenticated_caller(client_address(access, peer, &parts.headers)?))
    }
}

/// Like [`authenticate`], but a request without credentials is not refused.
pub(crate) async fn identify(
    State(access): State<Access>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let caller = caller_or_anonymous(&access, &parts, parts.extensions.get().copied()).await?;
    parts.extensions.insert(caller);
    Ok(next.run(Request::from_parts(parts, body)).await)
}

/// The database, if the path is that of an event stream.
pub(crate) fn stream_database(path: &str) -> Option<DatabaseName> {
    let (database, route) = path.strip_prefix("/v1/")?.split_once('/')?;
    matches!(route, "_changes" | "_subscribe").then(|| database.parse().ok())?
}

/// A browser's `EventSource` cannot set headers, so an event stream also takes its token from the query parameter
/// `access_token` (RFC 6750). This moves it to the header, so that no error or log can repeat it.
pub(crate) fn move_stream_token(mut request: Request) -> Request {
    let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
    let (tokens, others): (Vec<_>, Vec<_>) = match stream_database(path) {
        Some(_) => query
            .split('&')
            .partition(|parameter| parameter.starts_with("access_token=")),
        None => return request,
    };
    let values = tokens.iter().filter_map(|parameter| parameter.split_once('='));
    let headers: Vec<_> = values
        .filter_map(|(_, token)| {
            HeaderValue::try_from(format!(
                "Bearer {}",
                percent_decode_str(token).decode_utf8_lossy()
            ))
            .ok()
        })
        .collect();
    if let (false, Ok(uri)) = (
        tokens.is_empty(),
        format!("{path}?{}", others.join("&"))
            .trim_end_matches('?')
            .parse(),
    ) {
        *request.uri_mut() = uri;
        for header in headers {
            request.headers_mut().append(AUTHORIZATION, header);
        }
    }
    request
}

/// Requires the permission to monitor. Must run after [`authenticate`].
pub(crate) async fn require_monitor(request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>();
    let need = Need::Action(Action::Monitor, Resource::Server);
    match caller.map_or(Err(Error::unexpected_response()), |caller| {
        caller.check_need(&need)
    }) {
        Ok(()) => next.run(request).await,
        Err(error) => Problem::from(error).into_response(),
    }
}

/// The credentials in the request's one Authorization header. The scheme's case does not matter (RFC 9110).
fn parse_credentials(headers: &HeaderMap) -> Option<Credentials> {
    let mut headers = headers.get_all(AUTHORIZATION).iter();
    let (Some(header), None) = (headers.next(), headers.next()) else {
        return None;
    };
    let (scheme, value) = header.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Credentials::Token(Secret::new(value.trim())));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let text = String::from_utf8(STANDARD.decode(value.trim()).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some(Credentials::Password {
        user: user.to_owned(),
        password: Secret::new(password),
    })
}
