//! Stops a node that has bootstrapped a second cluster at the address of a lost member.
//!
//! The settings of a cluster's first node also bootstrap an empty disk. Only the other members can reveal that mistake, because
//! they keep dialing the address. A node therefore listens for them before it serves clients, and for a while afterwards.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use pliantdb_cluster_driver::MetaView;
use pliantdb_cluster_member::{Member, StartError};
use pliantdb_cluster_transport::ForeignPeer;
use pliantdb_storage::StorageError;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::{Clustering, NodeCertificate};

/// A peer sends a packet to an unreachable member about every two seconds, or more often.
const STARTUP_WAIT: Duration = Duration::from_secs(3);
/// A peer that rejects the certificate is not authenticated, so it must not be able to stop an established cluster.
const WATCH_PERIOD: Duration = Duration::from_secs(3600);
/// It holds the peer's address, and keeps a restarted node from serving the second cluster.
const MARKER_FILE: &str = "SECOND-CLUSTER";
/// It holds the time of the bootstrap in Unix seconds, so that a restart does not end the watch.
const TIME_FILE: &str = "BOOTSTRAPPED";

#[derive(Clone)]
pub(crate) struct BootstrapGuard {
    directory: PathBuf,
    name: String,
    /// With the built-in CA, a second cluster has another CA, so no member of the first completes a handshake.
    needs_authentication: bool,
    deadline: Instant,
    peer: watch::Receiver<Option<ForeignPeer>>,
    meta: watch::Receiver<MetaView>,
}

fn explain(peer: &str, name: &str) -> String {
    format!(
        "this node has bootstrapped a second cluster, because the node at {peer} expects a member of an existing cluster at this \
         address. If this node has lost its disk, run `pliant-node cluster remove {name} --lost` on that cluster, empty this \
         directory, and start with --join. To keep the new cluster instead, stop the nodes of the old one, and delete the file \
         {MARKER_FILE}"
    )
}

fn refusal(directory: &Path, reason: io::Error) -> StartError {
    StartError::Directory {
        path: directory.to_owned(),
        reason,
    }
}

/// Refuses a directory that an earlier start has found to be a second cluster.
pub(super) fn check_directory(directory: &Path, name: &str) -> Result<(), StartError> {
    match fs::read_to_string(directory.join(MARKER_FILE)) {
        Ok(peer) => Err(refusal(directory, io::Error::other(explain(peer.trim(), name)))),
        // Opening the directory reports other errors.
        Err(_) => Ok(()),
    }
}

fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

impl BootstrapGuard {
    /// For a member that has just bootstrapped its cluster.
    pub(super) fn new(member: &Member, directory: &Path, clustering: &Clustering) -> Self {
        if let Err(error) = fs::write(directory.join(TIME_FILE), format!("{}\n", unix_seconds())) {
            tracing::warn!(%error, "Cannot store the bootstrap time; after a restart, this node does not detect a second cluster");
        }
        Self::with_period(member, directory, clustering, WATCH_PERIOD)
    }

    /// For a restarted member that is its cluster's only one. `None` unless it bootstrapped within the watch period.
    pub(super) fn resume(member: &Member, directory: &Path, clustering: &Clustering) -> Option<Self> {
        let stored = fs::read_to_string(directory.join(TIME_FILE)).ok()?;
        let elapsed = unix_seconds().saturating_sub(stored.trim().parse::<u64>().ok()?);
        let remaining = WATCH_PERIOD.checked_sub(Duration::from_secs(elapsed))?;
        Some(Self::with_period(member, directory, clustering, remaining))
    }

    fn with_period(member: &Member, directory: &Path, clustering: &Clustering, period: Duration) -> Self {
        Self {
            directory: directory.to_owned(),
            name: clustering.name.clone(),
            needs_authentication: matches!(clustering.certificate, NodeCertificate::Files { .. }),
            deadline: Instant::now() + period,
            peer: member.network().foreign_peer(),
            meta: member.handle().meta_view(),
        }
    }

    /// Returns when running members of an existing cluster would have dialed this node.
    pub(super) async fn wait_before_serving(&mut self) -> Result<(), StartError> {
        match timeout(STARTUP_WAIT, self.detect()).await {
            Ok(reason) => Err(refusal(&self.directory, io::Error::other(reason))),
            Err(_) => Ok(()),
        }
    }

    /// Resolves if members of an existing cluster start later.
    pub(crate) async fn failure(mut self) -> StorageError {
        let reason = self.detect().await;
        StorageError::Io {
            action: "use the data directory",
            path: self.directory,
            reason,
        }
    }

    /// Marks the directory, and returns the reason. It never returns once another node has joined, which confirms the cluster.
    async fn detect(&mut self) -> String {
        let needs_authentication = self.needs_authentication;
        let counts = |peer: &Option<ForeignPeer>| {
            peer.is_some_and(|peer| peer.is_authenticated || !needs_authentication)
        };
        let dialed = async { *self.peer.wait_for(counts).await.ok()? };
        let peer = timeout_at(self.deadline, dialed).await.ok().flatten();
        let members = self
            .meta
            .borrow()
            .meta
            .as_ref()
            .map_or(1, |meta| meta.nodes().len());
        let Some(ForeignPeer { address, .. }) = peer.filter(|_| members == 1) else {
            return pending().await;
        };
        if let Err(error) = fs::write(self.directory.join(MARKER_FILE), format!("{address}\n")) {
            tracing::error!(%error, "Cannot mark the data directory as a second cluster; do not restart this node");
        }
        explain(&address.to_string(), &self.name)
    }
}
