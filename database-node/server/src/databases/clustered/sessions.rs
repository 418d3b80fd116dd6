//! Shares login sessions between nodes.

use std::sync::Arc;

use super::Clustered;
use super::rpc::{PeerRequest, PeerResponse};
use crate::login_sessions::SharedSession;

impl Clustered {
    /// Looks up a session on the other nodes by its token hash.
    pub(crate) async fn session(&self, hash: [u8; 32]) -> Option<SharedSession> {
        let responses = self.broadcast(&PeerRequest::Session { hash }).await;
        if responses
            .iter()
            .any(|response| matches!(response, PeerResponse::SessionEnded))
        {
            return None;
        }
        responses.into_iter().find_map(|response| match response {
            PeerResponse::Session(session) => session,
            _ => None,
        })
    }

    /// Sends a session to the other nodes in the background, so that it survives the loss of this node. A node that
    /// sees the token first looks the session up.
    pub(crate) fn share_session(self: &Arc<Self>, hash: [u8; 32], session: SharedSession) {
        let cluster = Arc::clone(self);
        self.runtime.spawn(async move {
            cluster
                .broadcast(&PeerRequest::StoreSession { hash, session })
                .await;
        });
    }

    /// Ends a session on the other reachable nodes.
    pub(crate) async fn end_session(&self, hash: [u8; 32]) {
        self.broadcast(&PeerRequest::EndSession { hash }).await;
    }
}
