//! Shares login sessions between nodes.

use std::sync::Arc;

use pliantdb_cluster::routing::Failure;

use super::ClusterNode;
use crate::cluster::router::rpc;
use crate::security::accounts_lease::LEASE;
use crate::security::login_sessions::SharedSession;

impl ClusterNode {
    /// Looks up a session on the other nodes by its token hash.
    pub(crate) async fn session(&self, hash: [u8; 32]) -> Option<SharedSession> {
        let responses = self.router.peers.broadcast(&rpc::FindSession { hash }).await;
        let mut responses = responses.into_iter().map(|(_, response)| response);
        // A node that still has the session after a logout has missed that logout.
        if responses
            .clone()
            .any(|response| matches!(response, Err(Failure::SessionEnded)))
        {
            return None;
        }
        responses.find_map(|response| response.ok()?)
    }

    /// Sends a session to the other nodes in the background, so that it survives the loss of this node. A node that
    /// sees the token first looks the session up.
    pub(crate) fn share_session(&self, hash: [u8; 32], session: SharedSession) {
        let router = Arc::clone(&self.router);
        self.runtime
            .spawn(async move { router.peers.broadcast(&rpc::StoreSession { hash, session }).await });
    }

    /// Ends a session on the other nodes. One that does not respond loses its lease meanwhile, and then fetches the logouts.
    pub(crate) async fn end_session(&self, hash: [u8; 32]) {
        self.router.peers.poll_all(&rpc::EndSession { hash }, LEASE).await;
    }
}
