//! The requests and writes of sizing. The size itself is written with the StatefulSets.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use pliant_crds::PliantCluster;
use pliantdb_core::admin::capacity::{CAPACITY_APPLY_VERSION, CapacityStatus};

use super::{Size, Sizing};
use crate::controllers::cluster::execute::steps::Nodes;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan;
use crate::metrics::Verb;
use crate::runtime::apply::with_preconditions;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_not_found};
use crate::runtime::events;

/// Reads the nodes' capacity status. Without it, the size stays.
pub async fn observe(
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: Option<&Nodes>,
) -> Option<CapacityStatus> {
    let members = plan::cluster_status(&observed.nodes)
        .filter(|status| status.supervised && status.apply_version >= CAPACITY_APPLY_VERSION)?;
    let mut removals = Size::read(cluster, observed).removals(cluster.spec.autoscaling.is_some());
    removals.retain(|name| members.nodes.iter().any(|node| node.name == *name));
    let nodes = nodes?;
    let status = nodes
        .client
        .capacity(nodes.coordinator(&observed.nodes).ok()?, &removals)
        .await;
    let warn =
        |error: &_| tracing::warn!(cluster = cluster.name_any(), %error, "Cannot read the capacity status");
    status.inspect_err(warn).ok()
}

/// Runs once the StatefulSets have their new size.
pub async fn finish(context: &Context, cluster: &PliantCluster, sizing: &Sizing) -> Result<(), Error> {
    for (reason, note) in &sizing.events {
        events::publish_action(context, cluster, reason, note.clone()).await;
    }
    let api = context.api::<PersistentVolumeClaim>(&cluster.namespace().unwrap_or_default());
    for (name, uid) in &sizing.unused_pvcs {
        context
            .metrics
            .record_write(Verb::Delete, "PersistentVolumeClaim");
        match api.delete(name, &with_preconditions(uid.clone(), None)).await {
            Err(error) if !is_not_found(&error) => {
                return Err(Error::api(format!("delete the unused PVC {name}"))(error));
            }
            _ => {}
        }
    }
    Ok(())
}
