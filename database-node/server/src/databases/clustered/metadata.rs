//! Changes to the database catalog and the accounts. The meta group commits them and every node applies them.

use std::collections::HashMap;
use std::sync::Weak;
use std::time::{Duration, Instant};

use futures::future::join_all;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::{MetaCommand, MetaRejection};
use pliantdb_cluster_driver::MetaView;
use pliantdb_cluster_member::ChangeError;
use pliantdb_core::access::AccountsChange;
use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{DatabaseName, Error, Rejection, SlotCount};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Clustered;
use super::rpc::{PeerRequest, PeerResponse};
use crate::cluster::AdminError;

/// The timeout for a request to a connected node.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a change waits for other nodes to apply it (docs/guarantees.md). A node that has not confirmed by then is
/// treated as partitioned, and applies the change later.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before polling a node that has not yet applied the change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for a request to a node that is not connected.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a disconnected node is skipped after a failed request.
const UNREACHABLE_TTL: Duration = Duration::from_secs(1);

/// The nodes to which a request failed recently.
#[derive(Default)]
pub(super) struct UnreachableNodes(Mutex<HashMap<NodeId, Instant>>);

impl UnreachableNodes {
    fn insert(&self, node: NodeId) {
        self.nodes().insert(node, Instant::now());
    }

    fn contains(&self, node: NodeId) -> bool {
        self.nodes()
            .get(&node)
            .is_some_and(|since| since.elapsed() < UNREACHABLE_TTL)
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<NodeId, Instant>> {
        self.0.lock()
    }
}

/// Updates the derived state whenever the meta state changes.
pub(super) async fn watch_meta(cluster: Weak<Clustered>, mut known: watch::Receiver<MetaView>) {
    while known.changed().await.is_ok() {
        let Some(cluster) = cluster.upgrade() else { return };
        cluster.sync_from_meta();
    }
}

impl Clustered {
    /// The database names, sorted.
    pub(crate) fn names(&self) -> Result<Vec<DatabaseName>, Error> {
        let mut names: Vec<_> = self.catalog()?.databases.keys().cloned().collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Fails if the schema has views whose code is not registered on this node.
    pub(crate) fn check(&self, schema: Option<&SchemaOffer>) -> Result<(), Error> {
        self.schemas.check(schema)
    }

    /// Creates a database without a schema. Returns once every reachable node has applied the change.
    ///
    /// # Errors
    /// [`Rejection::DatabaseExists`], [`Error::Unavailable`] and [`Error::UnknownOutcome`].
    pub(crate) async fn create(&self, name: &DatabaseName) -> Result<(), Error> {
        self.cluster
            .prepare_placement(name)
            .await
            .map_err(|error| match error {
                AdminError::Unavailable(_) | AdminError::UnknownOutcome(_) => {
                    Error::Unavailable(error.to_string())
                }
                _ => Error::Invalid(error.to_string()),
            })?;
        let (name, slots) = (name.clone(), SlotCount::default());
        self.change(MetaCommand::CreateDatabase { name, slots }).await
    }

    /// Deletes a database and all its data. Returns once every reachable node has applied the change.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`], [`Error::Unavailable`] and [`Error::UnknownOutcome`].
    pub(crate) async fn delete(&self, name: DatabaseName) -> Result<(), Error> {
        self.change(MetaCommand::DeleteDatabase { name }).await
    }

    /// Changes users, roles or API keys. Returns once every reachable node has applied the change.
    ///
    /// # Errors
    /// [`Rejection`]s of such changes, [`Error::Unavailable`] and [`Error::UnknownOutcome`].
    pub(crate) async fn change_accounts(&self, change: AccountsChange) -> Result<(), Error> {
        self.change(MetaCommand::ChangeAccounts(change)).await
    }

    async fn change(&self, command: MetaCommand) -> Result<(), Error> {
        match self.member().change_with_index(command).await {
            Ok((_, at)) => {
                self.wait_for_propagation(at).await;
                Ok(())
            }
            Err(ChangeError::Refused(rejection)) => Err(match *rejection {
                MetaRejection::DatabaseExists(database) => Rejection::DatabaseExists { database }.into(),
                MetaRejection::UnknownDatabase(name) => Error::UnknownDatabase(name),
                MetaRejection::Accounts(rejection) => rejection.into(),
                rejection => Error::Invalid(rejection.to_string()),
            }),
            Err(ChangeError::Rejected(reason)) => Err(Error::Invalid(reason)),
            Err(error @ ChangeError::Unavailable(_)) => Err(Error::Unavailable(error.to_string())),
            Err(error @ ChangeError::Unknown) => Err(Error::UnknownOutcome(error.to_string())),
        }
    }

    /// The applied index of the local meta log.
    pub(super) fn applied(&self) -> u64 {
        self.handle.meta_view().borrow().applied
    }

    /// Waits until the meta log is applied up to `index`, and updates the derived state.
    pub(super) async fn wait_until_applied(&self, index: u64) {
        // Also returns if the node stops.
        let _ = self
            .handle
            .meta_view()
            .wait_for(|known| known.applied >= index)
            .await;
        self.sync_from_meta();
    }

    /// Waits until this node has applied every meta change that it or a reachable node may have acknowledged.
    pub(super) async fn catch_up_meta(&self) {
        let highest_meta_index = self.highest_meta_index().await;
        let _ = timeout(RPC_TIMEOUT, self.wait_until_applied(highest_meta_index)).await;
    }

    /// Waits until every reachable node has applied the meta log up to `at`, so that the client's next request sees the
    /// change on any node.
    async fn wait_for_propagation(&self, at: u64) {
        let index = match at {
            0 => self.highest_meta_index().await,
            at => at,
        };
        let peers = self.member().network().peers().into_iter();
        let others = peers.filter(|peer| peer.node != self.node);
        let others = others.map(|peer| self.wait_for_node(peer.node, peer.round_trip.is_some(), index));
        let local = timeout(PROPAGATION_TIMEOUT, self.wait_until_applied(index));
        let _ = tokio::join!(join_all(others), local);
    }

    /// Polls a node until it has applied `index`. Each request returns at that index, or with the node's current one
    /// after a timeout.
    async fn wait_for_node(&self, node: NodeId, is_connected: bool, index: u64) {
        let request = PeerRequest::Apply { index };
        let has_applied =
            |response: &PeerResponse| matches!(response, PeerResponse::Applied(applied) if *applied >= index);
        let polling = async {
            loop {
                match self.call(node, &request, None).await {
                    Ok(response) if has_applied(&response) => return true,
                    Ok(PeerResponse::Applied(_)) => sleep(POLL_INTERVAL).await,
                    // A node that is shutting down refuses immediately.
                    Ok(_) | Err(_) => return false,
                }
            }
        };
        let is_confirmed = if is_connected {
            timeout(PROPAGATION_TIMEOUT, polling).await.unwrap_or(false)
        } else {
            let response = self.try_call(node, false, &request).await;
            response.is_some_and(|response| has_applied(&response))
        };
        if !is_confirmed {
            tracing::warn!(%node, index, "A node did not confirm a metadata change in time; it will apply the change later");
        }
    }

    async fn highest_meta_index(&self) -> u64 {
        let responses = self.broadcast(&PeerRequest::LastMetaIndex).await;
        let last_meta_index = responses.into_iter().filter_map(|response| match response {
            PeerResponse::Applied(last_meta_index) => Some(last_meta_index),
            _ => None,
        });
        last_meta_index
            .max()
            .unwrap_or(0)
            .max(self.last_meta_index().await)
    }

    /// The last index of the local meta log. After a restart it can exceed the known commit index.
    pub(super) async fn last_meta_index(&self) -> u64 {
        let handle = self.handle.clone();
        let result =
            tokio::task::spawn_blocking(move || handle.inspect(pliantdb_cluster::Node::meta_last_index))
                .await;
        result.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Sends a request to all other nodes and returns the responses of those that are reachable.
    pub(super) async fn broadcast(&self, request: &PeerRequest) -> Vec<PeerResponse> {
        let responses = self.broadcast_by_node(request).await;
        responses
            .into_iter()
            .filter_map(|(_, response)| response)
            .collect()
    }

    /// Like [`Self::broadcast`], with `None` for each node that did not respond.
    pub(super) async fn broadcast_by_node(
        &self,
        request: &PeerRequest,
    ) -> Vec<(NodeId, Option<PeerResponse>)> {
        let peers = self.member().network().peers().into_iter();
        let others = peers.filter(|peer| peer.node != self.node);
        let calls = others.map(async |peer| {
            let response = self.try_call(peer.node, peer.round_trip.is_some(), request);
            (peer.node, response.await)
        });
        join_all(calls).await
    }

    /// Sends a request with a short timeout. A disconnected node that failed recently is skipped.
    async fn try_call(
        &self,
        node: NodeId,
        is_connected: bool,
        request: &PeerRequest,
    ) -> Option<PeerResponse> {
        let time_limit = match is_connected {
            true => RPC_TIMEOUT,
            false if self.unreachable.contains(node) => return None,
            false => CONNECT_TIMEOUT,
        };
        match timeout(time_limit, self.call(node, request, None)).await {
            Ok(Ok(response)) => Some(response),
            Ok(Err(_)) | Err(_) => {
                self.unreachable.insert(node);
                None
            }
        }
    }

    pub(super) fn sync_from_meta(&self) {
        // Held throughout, so that a slower caller cannot overwrite newer accounts with older ones.
        let _guard = self.sync_lock.lock();
        let Ok(catalog) = self.catalog() else { return };
        let (_, accounts) = self.accounts.current();
        if *accounts != *catalog.meta.accounts() {
            self.accounts.replace(catalog.meta.accounts().clone());
        }
        self.groups.retain(|group| catalog.meta.group(group).is_some());
        let databases = catalog.databases.values().map(|(_, number)| *number);
        self.subscribers.close_deleted(databases.collect());
    }
}
