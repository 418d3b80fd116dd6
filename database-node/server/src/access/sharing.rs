//! Shares login sessions between nodes and stateless servers.

use std::time::Duration;

use pliantdb_core::Error;

use super::Access;
use crate::backend::Databases;
use crate::backend::storage_api::{StorageRequest, StorageResponse};
use crate::security::login_sessions::SharedSession;
use crate::security::secrets::TokenHash;

impl Access {
    /// Looks up a session here, and then in the other processes.
    pub(crate) async fn find_shared_session(&self, hash: TokenHash) -> Option<SharedSession> {
        let known = self.0.sessions.share(hash);
        if known.is_some() || self.0.sessions.was_ended(hash) {
            return known;
        }
        match self.databases().ok()? {
            Databases::Standalone(_) => None,
            Databases::Clustered(node, _) => node.session(hash).await,
            Databases::Remote(remote) => match remote.call(StorageRequest::FindSession(hash)).await {
                Ok(StorageResponse::Session(session)) => session,
                _ => None,
            },
        }
    }

    /// Makes a session usable through every process.
    pub(crate) async fn store_session(&self, hash: TokenHash, session: SharedSession) -> Result<(), Error> {
        self.0.sessions.adopt(hash, session.clone());
        match self.databases()? {
            Databases::Standalone(_) => {}
            Databases::Clustered(node, _) => node.share_session(hash, session),
            Databases::Remote(remote) => {
                drop(remote.call(StorageRequest::StoreSession(hash, session)).await?);
            }
        }
        Ok(())
    }

    /// Ends a session on all reachable nodes. Stateless servers learn of it with their next heartbeat.
    pub(crate) async fn end_session(&self, hash: TokenHash) {
        self.0.sessions.end_by_hash(hash);
        match self.databases() {
            Ok(Databases::Standalone(_)) | Err(_) => {}
            Ok(Databases::Clustered(node, _)) => node.end_session(hash).await,
            Ok(Databases::Remote(remote)) => {
                if let Err(error) = remote.call(StorageRequest::EndSession(hash)).await {
                    tracing::warn!(%error, "Failed to end a session on the storage nodes");
                }
            }
        }
    }

    pub(crate) fn sessions_ended_within(&self, period: Duration) -> Vec<TokenHash> {
        self.0.sessions.ended_within(period)
    }
}
