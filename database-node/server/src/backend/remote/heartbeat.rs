//! Keeps a stateless process connected, and its copy of the accounts current.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pliantdb_core::{Error, MIN_APPLY_VERSION};
use tokio::time::{sleep, timeout};

use super::Remote;
use super::link::Link;
use crate::backend::storage_api::{self, Heartbeat, StorageRequest, StorageResponse};
use crate::cluster::router::now_ms;

const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(6);
const BACKOFF: Duration = Duration::from_millis(250);
/// How long a node may lack a meta leader before another is tried. An election takes less.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(3);

impl Remote {
    /// Never returns.
    pub(crate) async fn maintain(self: Arc<Self>) {
        let (mut is_failing, mut last_in_cluster) = (false, Instant::now());
        loop {
            let link = self.link.borrow().clone();
            let result = match &link {
                Some(link) => self.heartbeat(link, true).await,
                None => Err(Error::Closed),
            };
            if result == Ok(false) {
                last_in_cluster = Instant::now();
            }
            let is_usable = result.is_ok() && last_in_cluster.elapsed() < ISOLATION_TIMEOUT;
            if is_usable
                && link
                    .as_ref()
                    .is_some_and(|link| link.token == self.token.secret())
            {
                continue;
            }
            // Until a new link works, the old one stays: the storage nodes may not have the new token yet.
            match self.reconnect().await {
                Ok(()) => {
                    tracing::info!("Connected to a storage node");
                    (is_failing, last_in_cluster) = (false, Instant::now());
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(%error, "Cannot connect to a storage node; retrying");
                    }
                    sleep(BACKOFF).await;
                    continue;
                }
            }
            if let (Some(old), Err(Error::TimedOut)) = (link, result) {
                old.abandoned.cancel();
            }
        }
    }

    async fn reconnect(&self) -> Result<(), Error> {
        let link = Link::open(&self.nodes, self.token.secret()).await?;
        self.heartbeat(&link, false).await?;
        self.link.send_replace(Some(Arc::new(link)));
        Ok(())
    }

    /// Returns whether the node is isolated.
    async fn heartbeat(&self, link: &Link, waits: bool) -> Result<bool, Error> {
        let (last, sent) = (*self.last_heartbeat.lock(), Instant::now());
        let request = storage_api::encode(&StorageRequest::Heartbeat {
            accounts: last.filter(|_| waits).map(|(_, hash)| hash),
            since_last: last.map_or(Duration::ZERO, |(at, _)| at.elapsed()),
        })?;
        let response = timeout(HEARTBEAT_TIMEOUT, link.call(&request))
            .await
            .map_err(|_| Error::TimedOut)???;
        let StorageResponse::Heartbeat(Heartbeat {
            accounts,
            ended_sessions,
            apply_version,
            now_ms: storage_now,
            is_isolated,
        }) = response
        else {
            return Err(Error::unexpected_response());
        };
        // Such nodes would ignore parts of this release's requests, such as an idempotency key.
        if apply_version < MIN_APPLY_VERSION {
            return Err(Error::Unavailable(format!(
                "the storage nodes are at apply version {apply_version}, but this release needs {MIN_APPLY_VERSION}; \
                 upgrade them first"
            )));
        }
        let hash = accounts.map(|(hash, accounts)| {
            self.accounts.replace(accounts);
            hash
        });
        for session in ended_sessions {
            self.sessions.end_by_hash(session);
        }
        self.accounts_lease.renew(sent.into(), !is_isolated);
        self.apply_version.store(apply_version, Ordering::Relaxed);
        self.clock_offset_ms
            .store(storage_now.wrapping_sub(now_ms()), Ordering::Relaxed);
        *self.last_heartbeat.lock() = hash
            .or(last.map(|(_, hash)| hash))
            .map(|hash| (Instant::now(), hash));
        Ok(is_isolated)
    }
}
