//! The sub-reconciler of zones and rebalancing, which also runs after an early exit.

use kube::ResourceExt;

use super::zones;
use crate::controllers::cluster::reconcile_result::{Activity, ReconcileResult};
use crate::controllers::cluster::{Reconciliation, rebalance};

impl Reconciliation<'_> {
    /// Returns `None` if the nodes' status is unknown. A failure delays nothing else: the status poller retries it.
    pub async fn reconcile_rebalancing(&self, result: &ReconcileResult) -> Option<rebalance::Report> {
        let Self { context, cluster, .. } = *self;
        if matches!(result.activity, Activity::Hibernation { .. }) {
            return Some(rebalance::suspend(context, cluster).await);
        }
        let nodes = self.nodes.as_ref()?;
        let topology = if cluster.spec.paused {
            Ok(())
        } else {
            zones::reconcile(context, cluster, &self.observed, nodes).await
        };
        let mut report =
            rebalance::reconcile(context, cluster, (&self.observed, &self.sizing), nodes, result).await?;
        if let Err(error) = topology {
            tracing::warn!(cluster = cluster.name_any(), %error, "Cannot set the topology; retrying");
            report.digest = None;
        }
        Some(report)
    }
}
