//! Writes a cluster's status.

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{ConditionType, OperationKind, PliantCluster, PliantClusterStatus};

use super::{StatusParts, status, without_progress};
use crate::controllers::cluster::reconcile_result::ReconcileResult;
use crate::controllers::cluster::{Reconciliation, build};
use crate::metrics::ClusterHealth;
use crate::runtime::error::{Error, is_not_found};
use crate::runtime::{events, resources};

impl Reconciliation<'_> {
    /// Writes the status if it has changed, and publishes events. Returns whether anything other than the progress
    /// of moves or a restore changed.
    pub async fn update_status(
        &self,
        result: &ReconcileResult,
        parts: StatusParts<'_>,
    ) -> Result<bool, Error> {
        let Self { context, cluster, .. } = *self;
        let endpoint = build::endpoint(cluster, &context.settings.cluster_domain);
        let now = status(cluster, &self.observed, result, parts, endpoint, Timestamp::now());
        context.metrics.record_cluster(
            &cluster.namespace().unwrap_or_default(),
            &cluster.name_any(),
            health(cluster, &now),
        );
        if let Some(report) = parts.rebalance {
            let full_at = report
                .disk_forecast
                .as_ref()
                .map(|forecast| forecast.full_at.as_second());
            context.metrics.record_disk_forecast(
                &cluster.namespace().unwrap_or_default(),
                &cluster.name_any(),
                full_at,
            );
        }
        if cluster.status.as_ref() == Some(&now) {
            return Ok(false);
        }
        let before = cluster.status.clone().unwrap_or_default();
        // The progress of a move changes all the time, and must not cause an immediate reconciliation.
        let has_changed = without_progress(&now) != without_progress(&before);
        match resources::write_status(context, cluster, cluster.status.as_ref(), &now).await {
            Ok(()) => events::publish_changes(context, cluster, &before, &now).await,
            // The cluster was just deleted.
            Err(Error::Api { source, .. }) if is_not_found(&source) => {}
            Err(error) => return Err(error),
        }
        Ok(has_changed)
    }
}

fn health(cluster: &PliantCluster, status: &PliantClusterStatus) -> ClusterHealth {
    let is_true = |type_: ConditionType| {
        let mut conditions = status.conditions.iter();
        conditions.any(|condition| condition.type_ == type_.to_string() && condition.status == "True")
    };
    let mut pending = status.pending_operations.iter();
    let has_plan =
        pending.any(|operation| operation.kind == OperationKind::Rebalance && !operation.cancelled);
    ClusterHealth {
        is_ready: is_true(ConditionType::Ready),
        is_hibernated: cluster.spec.hibernated,
        is_rebalance_blocked: is_true(ConditionType::ShardsBlocked)
            || (has_plan && is_true(ConditionType::WindowTooShort)),
    }
}
