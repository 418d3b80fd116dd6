//! A running member and its shutdown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use pliantdb_cluster::log::{LostWriteId, discard_lost, read_lost};
use pliantdb_cluster::meta::{Consent, MetaCommand, MetaOutcome, MetaRejection};
use pliantdb_cluster::node::{NodeRequest, NodeResponse, RebalanceProgress, ShardUsage};
use pliantdb_cluster::wire::MESSAGE_LEVEL;
use pliantdb_cluster::wire::repair::DamageReport;
use pliantdb_cluster::{Meta, NodeId};
use pliantdb_cluster_driver::{Driver, Failure, Handle};
use pliantdb_cluster_transport::{Credentials, JoinToken, Network, Pool, RequestError, TokenError};
use pliantdb_core::admin::capacity::CapacityStatus;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Command, GroupId};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::StateStore;
use pliantdb_storage::internal::group::estimate_size;
use pliantdb_storage::internal::node::NodeDirectory;
use pliantdb_storage::internal::store::{Batch, Durability, OrderedStore as _, StoreError};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::certificates::issuer::Issuer;
use crate::certificates::renewal::request_any;
use crate::changes::{ChangeError, MetaClient};
use crate::options::ADDRESS;
use crate::resources::disk_space::DiskSpaceMonitor;
use crate::resources::table_files::BackupActivity;
use crate::rpc::{MemberRequest, MemberResponse};
use crate::status::events::{AtomicCounters, EventCounters};
use crate::status::{Status, status};

/// How often [`Member::joined`] checks for membership.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long [`Member::stop`] waits for leadership transfers.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of lost writes read per page.
const LOST_PAGE_BYTES: usize = 1 << 20;
/// How long [`Member::stop`] waits for readers to release the data directory.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A running cluster member. Dropping it stops it.
pub struct Member {
    pub(crate) client: MetaClient,
    /// `None` once stopped.
    pub(crate) driver: Mutex<Option<Driver<StateStore>>>,
    pub(crate) issuer: Option<Arc<Issuer>>,
    pub(crate) disk_space: DiskSpaceMonitor,
    /// Declared after `driver`, so that the directory lock is released after the driver stops.
    pub(crate) directory: Mutex<Option<NodeDirectory>>,
    pub(crate) events: Arc<AtomicCounters>,
    /// Why the cluster will never admit this node.
    pub(crate) join_refusal: watch::Receiver<Option<String>>,
    pub(crate) credentials: Credentials,
    /// The attributes to publish to the cluster.
    pub(crate) attributes: watch::Sender<BTreeMap<String, String>>,
    /// Whether a leadership transfer was already requested.
    pub(crate) transfer_requested: AtomicBool,
    pub(crate) backups: Arc<BackupActivity>,
    pub(crate) tasks: Mutex<Vec<AbortOnDropHandle<()>>>,
}

impl Member {
    /// Returns the handle to the node.
    #[must_use]
    pub fn handle(&self) -> &Handle<StateStore> {
        &self.client.handle
    }

    /// Returns the peer network.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.client.network
    }

    /// Returns the free space monitor, for other writers to the same disk.
    #[must_use]
    pub fn disk_space(&self) -> &DiskSpaceMonitor {
        &self.disk_space
    }

    /// Reports whether a backup reads from this node. Its stores compact less often meanwhile.
    pub fn set_exporting(&self, has_exports: bool) {
        self.backups.has_exports.store(has_exports, Ordering::Relaxed);
    }

    /// Reports whether any local shard records its writes for the archive.
    pub fn set_archiving(&self, is_archiving: bool) {
        self.backups.is_archiving.store(is_archiving, Ordering::Relaxed);
    }

    /// Checks that the disk has space for a write of `bytes` that frees none.
    ///
    /// # Errors
    /// See [`DiskSpaceMonitor::check`].
    pub fn check_disk_space(&self, bytes: usize) -> Result<(), StorageError> {
        self.disk_space.check(bytes, false)
    }

    /// Whether a node's disk is known to be too full for writes. Returns `false` if the node does not respond within
    /// three seconds or its version does not support the request.
    pub async fn is_disk_full(&self, node: NodeId) -> bool {
        if self.node() == Some(node) {
            self.disk_space.is_full()
        } else {
            self.client.is_disk_full(node).await
        }
    }

    /// When this node's peer certificate expires. Certificates from the built-in CA are renewed before then.
    #[must_use]
    pub fn certificate_expires(&self) -> SystemTime {
        self.credentials.expires()
    }

    #[must_use]
    pub fn events(&self) -> EventCounters {
        self.events.load()
    }

    /// Waits until the node appears in its own copy of the cluster metadata.
    ///
    /// # Errors
    /// [`Failure`] of the node.
    pub async fn joined(&self) -> Result<(NodeId, Arc<Meta>), Failure> {
        loop {
            let own = crate::changes::inspect(self.handle(), |node| node.id().zip(node.shared_meta())).await;
            match own {
                Ok(Some((node, meta))) if meta.nodes().contains_key(&node) => {
                    self.network().set_identity(meta.cluster(), node);
                    return Ok((node, meta));
                }
                Ok(_) => tokio::time::sleep(JOIN_POLL_INTERVAL).await,
                Err(_) => {
                    let stopped_failure = || Failure::Core("the node was stopped".to_owned());
                    return Err(self.handle().failure().unwrap_or_else(stopped_failure));
                }
            }
        }
    }

    /// Resolves if the cluster rejects this node's settings, so that [`Member::joined`] would wait forever.
    pub async fn refused(&self) -> MetaRejection {
        let mut refusal = self.join_refusal.clone();
        let reason = refusal
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|reason| reason.clone());
        match reason {
            Some(reason) => MetaRejection::Invalid(reason),
            None => std::future::pending().await,
        }
    }

    /// Changes the cluster metadata through the meta leader.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn change(&self, command: MetaCommand) -> Result<MetaOutcome, ChangeError> {
        self.client.change(command).await
    }

    /// Like [`Member::change`], and also returns the meta log index at which the change is visible
    /// ([`Handle::meta_view`]), or 0 if the meta leader does not report it.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn change_with_index(&self, command: MetaCommand) -> Result<(MetaOutcome, u64), ChangeError> {
        self.client.change_with_index(command).await
    }

    /// Like [`Member::change_with_index`], but starts no attempt after `window`.
    ///
    /// # Errors
    /// [`ChangeError`]. After [`ChangeError::Unavailable`], the change was not applied.
    pub async fn change_within(
        &self,
        command: MetaCommand,
        window: Duration,
    ) -> Result<(MetaOutcome, u64), ChangeError> {
        self.client.change_within(command, window).await
    }

    /// Forces a failover of a lost leader, or of groups that cannot elect one. Unreplicated writes are lost.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn force_failover(
        &self,
        leader: Option<NodeId>,
        consent: Consent,
    ) -> Result<MetaOutcome, ChangeError> {
        self.client.force_failover(leader, consent).await
    }

    /// Unsafe recovery: continues from this node's state after the meta group has permanently lost its quorum. Writes
    /// that this node has not received are lost.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn unsafe_recover(&self, consent: Consent) -> Result<MetaOutcome, ChangeError> {
        self.client.unsafe_recover(consent).await
    }

    /// Estimates the logical size of the local replica of a group.
    pub async fn shard_size(&self, group: GroupId) -> Option<u64> {
        let shard = self.meta()?.group(group)?.shard.clone()?;
        let store = Arc::clone(self.directory.lock().as_ref()?.state());
        let estimating = tokio::task::spawn_blocking(move || estimate_size(store.as_ref(), &shard).ok());
        Some(estimating.await.ok()??.bytes)
    }

    /// Returns the next page of lost writes after `after`, in log order; empty at the end. These are writes that only
    /// this node had at a forced failover. Some may have been rejected or never acknowledged.
    ///
    /// # Errors
    /// Any [`StoreError`].
    pub async fn lost_writes(
        &self,
        after: Option<LostWriteId>,
    ) -> Result<Vec<(LostWriteId, Command)>, StoreError> {
        self.with_log(move |log| read_lost(log, after, LOST_PAGE_BYTES))
            .await
    }

    /// Deletes the lost writes of one database incarnation, up to and including `until`.
    ///
    /// # Errors
    /// Any [`StoreError`].
    pub async fn delete_lost_writes(&self, until: LostWriteId) -> Result<(), StoreError> {
        let forget = move |log: &StateStore| {
            let mut batch = Batch::default();
            discard_lost(&mut batch, until);
            log.write(&batch, Durability::Synced).map(drop)
        };
        self.with_log(forget).await
    }

    /// The log store; `None` once stopped.
    fn log(&self) -> Option<Arc<StateStore>> {
        let directory = self.directory.lock();
        directory.as_ref().map(|directory| Arc::clone(directory.log()))
    }

    async fn with_log<T: Send + 'static>(
        &self,
        work: impl FnOnce(&StateStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let stopped = || StoreError::Engine("the node has stopped".to_owned());
        let log = self.log().ok_or_else(stopped)?;
        let working = tokio::task::spawn_blocking(move || work(&log));
        working.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Returns the node's ID; `None` until it has joined a cluster.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        self.network().node()
    }

    /// Sets an attribute of this node and publishes it in the background. Ignores the address and the supported
    /// version, which cannot be changed.
    pub fn set_attribute(&self, name: &str, value: String) {
        if name == ADDRESS || name == MESSAGE_LEVEL.0 {
            return;
        }
        self.attributes.send_if_modified(|attributes| {
            let before = attributes.insert(name.to_owned(), value.clone());
            before.as_ref() != Some(&value)
        });
    }

    /// Returns the cluster metadata; `None` until the node has joined.
    #[must_use]
    pub fn meta(&self) -> Option<Arc<Meta>> {
        self.handle().meta_view().borrow().meta.clone()
    }

    /// Returns the cluster status, from the local metadata and the meta leader's observations.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if this node has not joined a cluster yet.
    pub async fn status(&self) -> Result<Status, ChangeError> {
        let not_yet = || ChangeError::Unavailable("this node has not joined a cluster yet".to_owned());
        self.meta().ok_or_else(not_yet)?;
        let own = crate::changes::inspect(self.handle(), pliantdb_cluster::Node::id).await;
        let reports = self.client.overview().await;
        // The metadata may have changed while waiting.
        let meta = self.meta().ok_or_else(not_yet)?;
        let mut status = status(&meta, own.ok().flatten(), reports.ok().as_deref());
        let mut damage = self.damage().await;
        for node in &mut status.nodes {
            node.damage = damage.remove(&node.node);
        }
        Ok(status)
    }

    /// The nodes that have reported damaged replicas, including this one.
    pub async fn damage(&self) -> BTreeMap<NodeId, DamageReport> {
        let reports = crate::changes::inspect(self.handle(), |node| {
            node.damage_reports()
                .map(|(node, report)| (node, report.clone()))
                .collect()
        });
        reports.await.unwrap_or_default()
    }

    /// Whether this node leads the meta group, as far as it knows.
    pub async fn leads_meta_group(&self) -> bool {
        let leads = crate::changes::inspect(self.handle(), |node| node.leads(pliantdb_cluster::META));
        leads.await.unwrap_or(false)
    }

    /// The meta leader's observations about rebalancing.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if no meta leader responds.
    pub async fn rebalance_progress(&self) -> Result<RebalanceProgress, ChangeError> {
        self.client.rebalance_progress().await
    }

    /// The meta leader's observations about every shard.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if no meta leader that knows the request responds.
    pub async fn shard_usage(&self) -> Result<BTreeMap<GroupId, ShardUsage>, ChangeError> {
        self.client.shard_usage().await
    }

    /// The disk use and the load. `removals` names nodes in the order in which they would leave.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if no meta leader that knows the request responds.
    pub async fn capacity(&self, removals: Vec<String>) -> Result<CapacityStatus, ChangeError> {
        self.client.capacity(removals).await
    }

    /// Sends a request to the [`crate::Services`] of another node, within the limit of `pool`, and waits up to
    /// `deadline` for the response.
    ///
    /// # Errors
    /// [`RequestError`]. After [`RequestError::Unknown`], the request may have been executed.
    pub async fn request_in(
        &self,
        pool: Pool,
        node: NodeId,
        payload: &[u8],
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        let request = crate::services::wrap(payload);
        self.client
            .network
            .request_in(pool, node, request, deadline)
            .await
    }

    /// Creates a single-use join token that is valid for `lifetime`, and returns it with the node that redeems it. That
    /// node must hold the cluster CA; this node is preferred.
    ///
    /// # Errors
    /// [`TokenError::NotCreated`] if no node can create one.
    pub async fn create_join_token(&self, lifetime: Duration) -> Result<(JoinToken, NodeId), TokenError> {
        let Some(issuer) = self.issuer.clone() else {
            let reason = "this cluster uses externally managed certificates; give the new node its own certificate \
                 instead of a join token";
            return Err(TokenError::NotCreated(reason.to_owned()));
        };
        let stopped = || TokenError::NotCreated("the task was cancelled".to_owned());
        let created = tokio::task::spawn_blocking(move || issuer.create_token(lifetime)).await;
        if let Some(created) = created.map_err(|_| stopped())? {
            let own = crate::changes::inspect(self.handle(), pliantdb_cluster::Node::id).await;
            let own = own.ok().flatten().ok_or_else(stopped)?;
            return created.map(|token| (token, own));
        }
        let request = MemberRequest::CreateToken { lifetime };
        let pending = request_any(&self.client, &request, |node, response| match response {
            MemberResponse::Token(text) => {
                let token = text.reveal().parse::<JoinToken>();
                token
                    .map(|token| (token, node))
                    .map_err(|error| error.to_string())
            }
            other => Err(other.error_message()),
        });
        pending.await.map_err(TokenError::NotCreated)
    }

    /// Transfers leadership of all groups before a shutdown ([`NodeRequest::TransferLeadership`]), so that clients wait a few round
    /// trips instead of an election. If no replica takes over, this takes several seconds, at most `within`; the
    /// process must keep running until then, and should stop soon afterwards. Returns the number of groups that the
    /// node still leads.
    ///
    /// # Errors
    /// [`Failure`] if the node had already failed.
    pub async fn transfer_leadership(&self, within: Duration) -> Result<usize, Failure> {
        self.transfer_requested.store(true, Ordering::Relaxed);
        match self
            .handle()
            .request_async(NodeRequest::TransferLeadership { timeout: within })
            .await
        {
            Ok(NodeResponse::LeadershipTransferred { retained: kept }) => Ok(kept),
            // The node has not joined a cluster yet.
            Ok(_) => Ok(0),
            Err(_) => self.handle().failure().map_or(Ok(0), Err),
        }
    }

    /// Transfers leadership unless already attempted ([`Member::transfer_leadership`]), closes peer connections, and
    /// stops once the queued log writes complete. The data directory can then be reopened, unless a reader still holds
    /// one of its databases. Later calls do nothing.
    ///
    /// # Errors
    /// [`Failure`] if the node had already failed.
    pub async fn stop(&self) -> Result<(), Failure> {
        if !self.transfer_requested.load(Ordering::Relaxed) {
            // A node failure is returned below.
            let _ = self.transfer_leadership(TRANSFER_TIMEOUT).await;
        }
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.abort();
            // The result is only the cancellation error.
            let _ = task.await;
        }
        self.network().close().await;
        let driver = self.driver.lock().take();
        let Some(driver) = driver else { return Ok(()) };
        let directory = self.directory.lock().take();
        let stopping = move || {
            let stopped = driver.stop();
            if directory.is_some_and(|directory| !directory.close(CLOSE_TIMEOUT)) {
                tracing::warn!(
                    "the data directory is still in use and cannot be reopened until its readers finish"
                );
            }
            stopped
        };
        let stopped = tokio::task::spawn_blocking(stopping).await;
        stopped.unwrap_or(Err(Failure::Panicked("stop")))
    }
}
