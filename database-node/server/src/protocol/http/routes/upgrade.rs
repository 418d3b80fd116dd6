//! Upgrades an HTTP connection to a WebSocket.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{State, WebSocketUpgrade};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};

use crate::access::Peer;
use crate::limits::read_budget::ReadBudget;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::middleware::auth;
use crate::protocol::session::Audience;
use crate::protocol::websocket;
use crate::telemetry::metrics::Protocol;

/// `GET /v1/_websocket`
pub(crate) async fn to_websocket(
    State(app): State<Arc<App>>,
    peer: Option<Extension<Peer>>,
    budget: Option<Extension<ReadBudget>>,
    audience: Option<Extension<Audience>>,
    headers: HeaderMap,
    upgrade: WebSocketUpgrade,
) -> Response {
    let peer = peer.map_or(Peer::UNKNOWN, |Extension(peer)| peer);
    let client = match auth::client_address(app.access(), peer, &headers) {
        Ok(client) => Peer(client),
        Err(problem) => return problem.into_response(),
    };
    let budget = budget.map_or_else(ReadBudget::default, |Extension(budget)| budget);
    let Some(guard) = app.websockets.open() else {
        app.metrics.connection_refused(Protocol::WebSocket);
        let detail = "the connection limit is reached; retry shortly, or use another node";
        return Problem::busy(detail).into_response();
    };
    let audience = audience.map_or(Audience::Clients, |Extension(audience)| audience);
    websocket::accept(upgrade, app, (client, audience), budget, guard)
}
