//! Changes to the database catalog and the accounts. The meta group commits them and every node applies them.

use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::{Layout, MetaCommand, MetaOutcome, MetaRejection};
use pliantdb_cluster::routing::RETRY_TIMEOUT;
use pliantdb_cluster_driver::MetaView;
use pliantdb_cluster_member::ChangeError;
use pliantdb_core::access::{Accounts, AccountsChange};
use pliantdb_core::protocol::SchemaOffer;

use pliantdb_core::{DatabaseName, Error, Rejection};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::ClusterNode;
use crate::cluster::admin::AdminError;
use crate::cluster::router::{Admission, rpc};
use crate::security::accounts_lease::LEASE;

/// How long a node waits to apply changes that other nodes already have.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a change waits for other nodes to apply it (docs/guarantees.md). A node that has not confirmed by then is
/// treated as partitioned, and applies the change later.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change looks for the meta leader at a time. It is shorter than [`LEASE`], so a revocation that this node misses
/// cannot return meanwhile.
const SUBMIT_WINDOW: Duration = Duration::from_secs(2);
/// The delay before polling a node that has not yet applied the change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Updates the derived state whenever the meta state changes.
pub(super) async fn watch_meta(cluster: Weak<ClusterNode>, mut known: watch::Receiver<MetaView>) {
    while known.changed().await.is_ok() {
        let Some(cluster) = cluster.upgrade() else { return };
        cluster.sync_from_meta();
    }
}

/// Whether a change can take a right away. Any other only fails some requests on a node that lacks it.
fn may_revoke(change: &AccountsChange, accounts: &Accounts) -> bool {
    match change {
        AccountsChange::AddApiKey { .. } => false,
        AccountsChange::SetUser { name, .. } => accounts.user(name).is_some(),
        AccountsChange::SetRole { name, .. } => accounts.role(name).is_some(),
        AccountsChange::DeleteUser { .. }
        | AccountsChange::DeleteRole { .. }
        | AccountsChange::DeleteApiKey { .. } => true,
    }
}

impl ClusterNode {
    /// The database names, sorted.
    pub(crate) fn names(&self) -> Result<Vec<DatabaseName>, Error> {
        let mut names: Vec<_> = self.served_catalog()?.databases.keys().cloned().collect();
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
    pub(crate) async fn create(&self, name: &DatabaseName, layout: Layout) -> Result<(), Error> {
        self.check_upgraded()?;
        let admission = self.router.admission();
        self.cluster
            .prepare_placement(name)
            .await
            .map_err(|error| match error {
                AdminError::Unavailable(_) | AdminError::UnknownOutcome(_) => {
                    Error::Unavailable(error.to_string())
                }
                _ => Error::Invalid(error.to_string()),
            })?;
        let name = name.clone();
        let command = if layout == Layout::default() {
            MetaCommand::CreateDatabase {
                name,
                slots: layout.slots(),
            }
        } else {
            MetaCommand::CreateShardedDatabase { name, layout }
        };
        self.change(command, &admission).await
    }

    /// Deletes a database and all its data, after the archive has stored its last writes. Returns once every reachable node has
    /// applied the change.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`], [`Error::Unavailable`] and [`Error::UnknownOutcome`].
    pub(crate) async fn delete(&self, name: DatabaseName) -> Result<(), Error> {
        let admission = self.router.admission();
        Box::pin(self.drain_archive(&name)).await?;
        self.change(MetaCommand::DeleteDatabase { name }, &admission)
            .await
    }

    /// Changes users, roles or API keys. Returns once every reachable node has applied the change. A revocation also waits
    /// until the other nodes have lost their lease.
    ///
    /// # Errors
    /// [`Rejection`]s of such changes, [`Error::Unavailable`] and [`Error::UnknownOutcome`].
    pub(crate) async fn change_accounts(&self, change: AccountsChange) -> Result<(), Error> {
        self.change(MetaCommand::ChangeAccounts(change), &self.router.admission())
            .await
    }

    async fn change(&self, command: MetaCommand, admission: &Admission) -> Result<(), Error> {
        self.check_upgraded()?;
        let (_, accounts) = self.router.accounts.current();
        let is_revocation =
            matches!(&command, MetaCommand::ChangeAccounts(change) if may_revoke(change, &accounts));
        match self.submit(command, admission).await? {
            Ok((_, at)) => {
                // A stateless server's lease can begin at the end of its storage node's.
                let leases_end = Instant::now() + 2 * LEASE;
                if !self.wait_for_propagation(at).await && is_revocation {
                    sleep_until(leases_end).await;
                }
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

    /// Sends a change to the meta leader, but never later than [`SUBMIT_WINDOW`] after the accounts that authorized it were confirmed.
    async fn submit(
        &self,
        command: MetaCommand,
        admission: &Admission,
    ) -> Result<Result<(MetaOutcome, u64), ChangeError>, Error> {
        let mut windows = RETRY_TIMEOUT.as_secs() / SUBMIT_WINDOW.as_secs();
        loop {
            if admission.may_be_revoked_within(SUBMIT_WINDOW) {
                self.catch_up_accounts().await?;
                self.router.check_accounts(admission)?;
            }
            windows -= 1;
            match self.member().change_within(command.clone(), SUBMIT_WINDOW).await {
                Err(ChangeError::Unavailable(_)) if windows > 0 => {}
                result => return Ok(result),
            }
        }
    }

    /// The applied index of the local meta log.
    pub(super) fn applied(&self) -> u64 {
        self.router.handle.meta_view().borrow().applied
    }

    /// Waits until the meta log is applied up to `index`, and updates the derived state.
    pub(super) async fn wait_until_applied(&self, index: u64) {
        // Also returns if the node stops.
        let _ = self
            .router
            .handle
            .meta_view()
            .wait_for(|known| known.applied >= index)
            .await;
        self.sync_from_meta();
    }

    /// Waits until this node has applied every meta change that it or a reachable node may have acknowledged.
    pub(super) async fn catch_up_meta(&self) {
        let highest_meta_index = self.highest_meta_index().await;
        let _ = timeout(CATCH_UP_TIMEOUT, self.wait_until_applied(highest_meta_index)).await;
    }

    /// Waits until every reachable node has applied the meta log up to `at`, so that the client's next request sees the
    /// change on any node. Returns whether all nodes have confirmed that.
    pub(super) async fn wait_for_propagation(&self, at: u64) -> bool {
        let index = match at {
            0 => self.highest_meta_index().await,
            at => at,
        };
        let others = self
            .router
            .peers
            .others()
            .map(|(node, is_connected)| self.wait_for_node(node, is_connected, index));
        let local = timeout(PROPAGATION_TIMEOUT, async {
            self.wait_until_applied(index).await;
            self.wait_for_stateless().await;
        });
        let (others, local) = tokio::join!(join_all(others), local);
        local.is_ok() && !others.contains(&false)
    }

    /// Waits until this node's stateless servers and workers have its accounts, or have lost their lease.
    pub(super) async fn wait_for_stateless(&self) {
        self.sync_accounts();
        self.granted_leases.wait_for(self.router.accounts.version()).await;
    }

    /// Polls a node until it has applied `index`. Each request returns at that index, or with the node's current one
    /// after a timeout.
    async fn wait_for_node(&self, node: NodeId, is_connected: bool, index: u64) -> bool {
        let (peers, request) = (&self.router.peers, rpc::AwaitMeta { index });
        let polling = async {
            loop {
                match peers.call(node, &request).await {
                    Ok(applied) if applied >= index => return true,
                    Ok(_) => sleep(POLL_INTERVAL).await,
                    // A node that is shutting down refuses immediately.
                    Err(_) => return false,
                }
            }
        };
        let is_confirmed = if is_connected {
            timeout(PROPAGATION_TIMEOUT, polling).await.unwrap_or(false)
        } else {
            peers
                .try_call(node, false, &request)
                .await
                .is_ok_and(|applied| applied >= index)
        };
        if !is_confirmed {
            tracing::warn!(%node, index, "A node did not confirm a metadata change in time; it will apply the change later");
        }
        is_confirmed
    }

    async fn highest_meta_index(&self) -> u64 {
        let responses = self.router.peers.broadcast(&rpc::LastMetaIndex {}).await;
        let own = self.last_meta_index().await;
        responses
            .into_iter()
            .filter_map(|(_, index)| index.ok())
            .fold(own, u64::max)
    }

    /// The last index of the local meta log. After a restart it can exceed the known commit index.
    pub(super) async fn last_meta_index(&self) -> u64 {
        let handle = self.router.handle.clone();
        let result =
            tokio::task::spawn_blocking(move || handle.inspect(pliantdb_cluster::Node::meta_last_index))
                .await;
        result.ok().and_then(Result::ok).unwrap_or_default()
    }

    pub(super) fn sync_accounts(&self) {
        // Held throughout, so that a slower caller cannot overwrite newer accounts with older ones.
        let _guard = self.sync_lock.lock();
        let Ok(catalog) = self.catalog() else { return };
        let (_, accounts) = self.router.accounts.current();
        if *accounts != *catalog.meta.accounts() {
            self.router.accounts.replace(catalog.meta.accounts().clone());
        }
    }

    pub(super) fn sync_from_meta(&self) {
        self.sync_accounts();
        let _guard = self.sync_lock.lock();
        let Ok(catalog) = self.catalog() else { return };
        self.router
            .groups
            .retain(|group| catalog.meta.group(group).is_some());
        let databases = catalog.databases.values().map(|map| map.entry.id.get());
        self.subscribers.close_deleted(databases.collect());
    }
}
