//! Keeps the databases of a restored cluster off the nodes that their placement filters exclude.

use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::ListParams;
use pliant_crds::{Mode, PliantCluster, PliantDatabase};
use pliant_maintenance::Maintenance;
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::placement::Placement;

use crate::controllers::cluster::execute::steps::Nodes;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan;
use crate::controllers::cluster::reconcile_result::Problem;
use crate::nodes::{Address, Layout, NodeClient, NodeError};
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_not_found};
use crate::runtime::ownership;

/// Whether a cluster is being restored, or no maintenance window has opened since. Until one does, reaching quorum mode
/// and placing the databases count as part of the restore.
pub fn is_recent(cluster: &PliantCluster, now: Timestamp) -> bool {
    let spec = &cluster.spec;
    if cluster.is_restoring() {
        return true;
    }
    let (true, Some(given), Some(created)) = (
        cluster.is_from_backup(),
        &spec.maintenance,
        cluster.creation_timestamp(),
    ) else {
        return false;
    };
    Maintenance::from_spec(given).is_ok_and(|maintenance| {
        // The first opening may have begun before the restore.
        let mut starts = maintenance
            .openings(None, created.0)
            .take(2)
            .filter_map(|opening| opening.opens);
        starts
            .find(|opens| *opens > created.0)
            .is_some_and(|opens| now < opens)
    })
}

/// Sets the declared filters before the second node joins, because the backup may have other filters or none. Returns the
/// problem if no node may join.
///
/// # Errors
/// When a request to the API server or to the node fails.
pub async fn prepare_join(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: &Nodes,
) -> Result<Option<Problem>, Error> {
    let status = plan::cluster_status(&observed.nodes);
    let Some(status) = status.filter(|status| status.nodes.len() == 1 && super::is_supported(status)) else {
        return Ok(None);
    };
    let resources = declared_databases(context, cluster).await?;
    for name in status.databases.iter().map(|database| &database.name) {
        let owner = resources
            .iter()
            .find(|resource| resource.subject().name == name.as_str());
        let declared = owner.and_then(|owner| owner.spec.placement.as_ref()?.filter.as_ref());
        let failed = |source| Error::Node {
            action: format!("checking the placement filter of database {name}"),
            source,
        };
        let node = nodes.coordinator(&observed.nodes).map_err(failed)?;
        let has_filter = set_filter(&nodes.client, node, name, declared)
            .await
            .map_err(failed)?;
        if has_filter && cluster.spec.desired_mode() == Mode::OneLeader {
            return Ok(Some(Problem::ChangeRefused(format!(
                "spec.mode is OneLeader, which copies every database to every node, but database {name} has a placement \
                 filter; set spec.mode to Quorum, or apply a PliantDatabase for it without spec.placement.filter"
            ))));
        }
    }
    Ok(None)
}

/// The PliantDatabases of its own namespace that manage a database of the cluster. No tenant may hold up its restore.
///
/// # Errors
/// When they cannot be listed.
pub async fn declared_databases(
    context: &Context,
    cluster: &PliantCluster,
) -> Result<Vec<PliantDatabase>, Error> {
    let api = context.api::<PliantDatabase>(&cluster.namespace().unwrap_or_default());
    let resources = match api.list(&ListParams::default()).await {
        Ok(list) => list.items,
        Err(error) if is_not_found(&error) => Vec::new(),
        Err(error) => return Err(Error::api("list the PliantDatabases")(error)),
    };
    let owners = resources.iter().filter(|resource| {
        let subject = resource.subject();
        subject.tenant.is_none()
            && subject.cluster == cluster.name_any()
            && ownership::other_owner(*resource, &resources).is_none()
    });
    Ok(owners.cloned().collect())
}

/// Returns whether the database has a filter afterwards.
async fn set_filter(
    client: &NodeClient,
    node: &Address,
    name: &DatabaseName,
    declared: Option<&String>,
) -> Result<bool, NodeError> {
    let Some(current) = client.placement(node, name).await? else {
        return Ok(false);
    };
    let current = current.placement.filter;
    if declared.is_none() || declared == current.as_ref() {
        return Ok(current.is_some());
    }
    // One node could not meet the rest of the rule.
    let rule = Placement {
        filter: declared.cloned(),
        ..Placement::default()
    };
    match client
        .set_placement(node, name, &rule, Layout::default(), false)
        .await
    {
        Ok(_) => Ok(true),
        // The PliantDatabase reports the refusal. Older nodes accept a filter only in quorum mode.
        Err(NodeError::Refused(_)) => Ok(current.is_some()),
        Err(error) => Err(error),
    }
}
