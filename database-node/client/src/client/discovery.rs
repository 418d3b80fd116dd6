//! Discovers nodes and leaders in the background. Requests need not wait for that, because every node forwards them.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::protocol::{ROUTE_API, Reply, RouteHint, SHARDS_API, ServerRequest};
use pliantdb_core::{Body, Consistency, DatabaseName, Error, Request, RequestId, Response};

use super::{Shared, lock};
use crate::route_hints::Subject;
use crate::routing::{Access, shard_key};
use crate::runtime;
use crate::session::Session;

impl Shared {
    pub(super) fn discover_nodes(self: &Arc<Self>, session: &Arc<Session>) {
        if self.options.finds_nodes {
            self.refresh_topology(session, None);
        }
    }

    /// Returns the connection to the leader or reader that should receive a request, if there is one. Looks up the leaders in the
    /// background if they are unknown or have expired. May set the request ID of a write.
    pub(super) fn leader_session(
        self: &Arc<Self>,
        call: &ServerRequest,
        consistency: Consistency,
        request_id: &mut Option<RequestId>,
    ) -> Option<Arc<Session>> {
        let ServerRequest::Request { database, request } = call else {
            return None;
        };
        let access = Access::of(request, consistency).filter(|_| self.options.finds_nodes)?;
        let name = &database.name;
        let (is_sharded, needs_refresh) = {
            let mut nodes = lock(&self.nodes);
            (nodes.is_sharded(name), nodes.start_leader_refresh(name, access))
        };
        if needs_refresh && let Some(session) = self.open_session() {
            self.refresh_topology(&session, Some(name.clone()));
        }
        // The request ID determines a generated document ID, and so its shard.
        if is_sharded && request.is_write() && request_id.is_none() {
            *request_id = self.open_session().and_then(|session| session.request_id().ok());
        }
        let key = (is_sharded && access != Access::Scan)
            .then(|| shard_key(request, *request_id))
            .flatten();
        let hint =
            Subject::of(request, key.as_deref()).and_then(|subject| self.route_hint(name, subject, request));
        let (key, access) = match (&hint, request) {
            (Some(hint), Request::Call { body, .. }) => {
                let access = if hint.writes {
                    access
                } else {
                    Access::of_read(consistency)?
                };
                let key = is_sharded.then(|| hint.key_of_call(body)).flatten();
                // Without a key, any node is as close to the shard as another.
                if is_sharded && hint.writes && key.is_none() {
                    return None;
                }
                (key.map(Into::into), access)
            }
            (Some(hint), _) => (key.as_deref().map(|id| hint.key_of(id).to_vec().into()), access),
            (None, _) => (key, access),
        };
        let target = lock(&self.nodes).target(name, key.as_deref(), access).cloned();
        lock(&self.sessions).get(&target?)
    }

    /// Looks a hint up in the background if it is unknown or has expired.
    fn route_hint(
        self: &Arc<Self>,
        database: &DatabaseName,
        subject: Subject,
        request: &Request,
    ) -> Option<RouteHint> {
        if !lock(&self.nodes).is_cluster() {
            return None;
        }
        let (hint, needs_lookup) = lock(&self.hints).get(database, &subject);
        if needs_lookup && let Some((session, query)) = self.open_session().zip(subject.query(request)) {
            let (client, database, timeout) = (
                Arc::downgrade(self),
                database.clone(),
                self.options.connect_timeout,
            );
            runtime::spawn(async move {
                // Release 0.1.2 has no hints.
                let hint = call_builtin(&session, &database, (ROUTE_API, Body::of(&query)), timeout).await;
                // An invalid call gets no hint, which says nothing about the other calls.
                let hint = hint.ok().and_then(|body| body?.read().ok()?);
                if let Some((client, hint)) = client.upgrade().zip(hint) {
                    lock(&client.hints).set(database, subject, hint);
                }
            });
        }
        hint
    }

    /// Fetches the node list and the database's leaders in the background, and connects to the leaders.
    fn refresh_topology(self: &Arc<Self>, session: &Arc<Session>, database: Option<DatabaseName>) {
        let (client, session) = (Arc::downgrade(self), Arc::clone(session));
        let timeout = self.options.connect_timeout;
        runtime::spawn(async move {
            let call = ServerRequest::Nodes {
                database: database.clone(),
            };
            let has_topology = match (send(&session, call, timeout).await, client.upgrade()) {
                (Ok(Reply::Nodes(topology)), Some(client)) => {
                    let mut nodes = lock(&client.nodes);
                    nodes.update(&topology, session.address().transport);
                    if let Some(database) = &database {
                        nodes.set_leader(database, topology.leader);
                    }
                    true
                }
                _ => false,
            };
            let Some(database) = database else { return };
            let shards = if has_topology {
                call_builtin(&session, &database, (SHARDS_API, Body::of(&true)), timeout)
                    .await
                    .ok()
                    .map(|body| body?.read().ok()?)
            } else {
                None
            };
            drop(session);
            let Some(client) = client.upgrade() else { return };
            let has_shards = shards.is_some();
            if let Some(shards) = shards {
                lock(&client.nodes).set_shards(&database, shards);
            }
            if !(has_topology && client.connect_to_leaders(&database).await && has_shards) {
                lock(&client.nodes).retry_leader_soon(&database);
            }
        });
    }

    /// Returns whether every needed leader is known and connected.
    async fn connect_to_leaders(self: &Arc<Self>, database: &DatabaseName) -> bool {
        let leaders = lock(&self.nodes).needed_leaders(database);
        let mut is_complete = true;
        for leader in leaders {
            is_complete &= match leader {
                Some(leader) => self.session_to(&leader).await.is_ok(),
                None => false,
            };
        }
        is_complete
    }
}

/// Sends a request once.
async fn send(session: &Session, call: ServerRequest, timeout: Duration) -> Result<Reply, Error> {
    let pending = session.request(
        session.next_number(),
        Some(timeout),
        None,
        Consistency::default(),
        call,
    );
    match runtime::with_timeout(timeout, pending).await {
        Some(Ok(outcome)) => outcome.result,
        Some(Err(_)) => Err(Error::Closed),
        None => Err(Error::TimedOut),
    }
}

/// Returns `None` if the caller has no permission in the database.
async fn call_builtin(
    session: &Session,
    database: &DatabaseName,
    (api, input): (&str, Result<Body, impl ToString>),
    timeout: Duration,
) -> Result<Option<Body>, Error> {
    let call = ServerRequest::Request {
        database: database.clone().into(),
        request: Request::Call {
            api: api.parse().map_err(Error::invalid)?,
            body: input.map_err(|error| Error::Invalid(error.to_string()))?,
        },
    };
    match send(session, call, timeout).await {
        Ok(Reply::Response(Response::Called(Ok(body)))) => Ok(Some(body)),
        // An error would make the client repeat the lookup early.
        Err(Error::Denied(_)) => Ok(None),
        Ok(_) => Err(Error::unexpected_response()),
        Err(error) => Err(error),
    }
}
