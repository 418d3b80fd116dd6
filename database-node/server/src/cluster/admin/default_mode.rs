//! Switches a cluster whose administrator has chosen no mode to quorum mode, once it has enough nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::MetaCommand;

use super::Cluster;
use super::changes::{AdminError, AdminResult};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// Nodes report twice a second.
const MAX_REPORT_AGE: Duration = Duration::from_secs(2);

impl Cluster {
    /// Runs until the node stops or the administrator chooses a mode. Only the meta leader acts.
    pub(crate) async fn keep_default_mode(cluster: Weak<Self>) {
        let mut last_error = None;
        loop {
            let interval = if last_error.is_some() {
                RETRY_BACKOFF
            } else {
                CHECK_INTERVAL
            };
            tokio::time::sleep(interval).await;
            let Some(cluster) = cluster.upgrade() else { return };
            let Some(meta) = cluster.member.meta() else {
                continue;
            };
            if !meta.has_default_mode() {
                return;
            }
            if !meta.should_enter_quorum() || !cluster.member.leads_meta_group().await {
                continue;
            }
            let error = cluster.enter_default_mode(&meta).await.err();
            if let Some(error) = error.as_ref().filter(|error| last_error.as_ref() != Some(*error)) {
                tracing::warn!(%error, "Cannot switch to quorum mode yet; retrying");
            }
            last_error = error;
        }
    }

    async fn enter_default_mode(&self, meta: &Arc<Meta>) -> AdminResult {
        let status = self.member.status().await;
        let status = status.map_err(|error| AdminError::Unavailable(error.to_string()))?;
        // A switch would wait for a node that never starts, and suspend automatic failover meanwhile.
        let mut reports = status.nodes.iter().map(|node| node.silent);
        if !reports.all(|age| age.is_some_and(|age| age < MAX_REPORT_AGE)) {
            return Ok(());
        }
        self.prepare_quorum(meta, &status).await?;
        self.change_and_apply(MetaCommand::EnterDefaultMode).await?;
        tracing::info!(
            "Switching to quorum mode, because the cluster has enough nodes and no mode was chosen"
        );
        Ok(())
    }
}
