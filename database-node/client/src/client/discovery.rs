//! Discovers nodes and leaders in the background. Requests need not wait for that, because every node forwards them.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::protocol::{Reply, SHARDS_API, ServerRequest, ShardLeaders};
use pliantdb_core::{Body, Consistency, DatabaseName, Error, Request, RequestId, Response};

use super::{Shared, lock};
use crate::routing::{Access, shard_key};
use crate::runtime;
use crate::session::Session;

impl Shared {
    pub(super) fn discover_nodes(self: &Arc<Self>, session: &Arc<Session>) {
        if self.options.finds_nodes {
            self.refresh_topology(session, None);
        }
    }

    /// Returns the connection to the leader that should receive a request, if there is one. Looks up the leaders in the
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
        let key = is_sharded.then(|| shard_key(request, *request_id)).flatten();
        let leader = match (key, access) {
            (Some(key), _) => lock(&self.nodes).shard_leader(name, &key).cloned(),
            (None, Access::Write) => lock(&self.nodes).leader(name).cloned(),
            (None, Access::PointRead) => None,
        };
        lock(&self.sessions).get(&leader?)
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
                fetch_shards(&session, &database, timeout).await.ok()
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

/// Returns `None` if the database has one shard, or if the caller has no permission in it.
async fn fetch_shards(
    session: &Session,
    database: &DatabaseName,
    timeout: Duration,
) -> Result<Option<ShardLeaders>, Error> {
    let call = ServerRequest::Request {
        database: database.clone().into(),
        request: Request::Call {
            api: SHARDS_API.parse().map_err(Error::invalid)?,
            body: Body::of(&()).map_err(Error::invalid)?,
        },
    };
    match send(session, call, timeout).await {
        Ok(Reply::Response(Response::Called(Ok(body)))) => body.read().map_err(Error::invalid),
        // An error would make the client repeat the lookup early.
        Err(Error::Denied(_)) => Ok(None),
        Ok(_) => Err(Error::unexpected_response()),
        Err(error) => Err(error),
    }
}
