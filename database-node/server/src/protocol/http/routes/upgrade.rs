//! Upgrades an HTTP connection to a WebSocket.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{State, WebSocketUpgrade};
use axum::http::header::{
    CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use hyper::upgrade::OnUpgrade;
use pliantdb_core::protocol::WEBSOCKET_PROTOCOL;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::access::Peer;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::unexpected;
use crate::protocol::http::middleware::auth;
use crate::protocol::session::Audience;
use crate::protocol::websocket;
use crate::telemetry::metrics::Protocol;

/// `GET /v1/_websocket`
pub(crate) async fn to_websocket(
    State(app): State<Arc<App>>,
    peer: Option<Extension<Peer>>,
    audience: Option<Extension<Audience>>,
    headers: HeaderMap,
    // Before `request`, which validates the headers and removes this extension.
    upgrade: Option<Extension<OnUpgrade>>,
    request: WebSocketUpgrade,
) -> Response {
    let peer = peer.map_or(Peer::UNKNOWN, |Extension(peer)| peer);
    let client = match auth::client_address(app.access(), peer, &headers) {
        Ok(client) => Peer(client),
        Err(problem) => return problem.into_response(),
    };
    let Some(guard) = app.websockets.open() else {
        app.metrics.connection_refused(Protocol::WebSocket);
        let detail = "the connection limit is reached; retry shortly, or use another node";
        return Problem::busy(detail).into_response();
    };
    let audience = audience.map_or(Audience::Clients, |Extension(audience)| audience);
    let (Some(Extension(upgrade)), Some(key)) = (upgrade, headers.get(SEC_WEBSOCKET_KEY)) else {
        return unexpected().into_response();
    };
    websocket::accept(upgrade, app, (client, audience), guard);
    let accept = derive_accept_key(key.as_bytes());
    let switching = [
        (CONNECTION, "upgrade"),
        (UPGRADE, "websocket"),
        (SEC_WEBSOCKET_ACCEPT, &accept),
    ];
    let request = request.protocols([WEBSOCKET_PROTOCOL]);
    let protocol = request
        .selected_protocol()
        .map(|name| [(SEC_WEBSOCKET_PROTOCOL, name.clone())]);
    (StatusCode::SWITCHING_PROTOCOLS, switching, protocol, ()).into_response()
}
