//! Finds a node that accepts changes, for the resources that refer to a cluster.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::ListParams;
use pliant_crds::PliantCluster;
use pliantdb_core::MIN_APPLY_VERSION;
use pliantdb_core::admin::ClusterStatus;

use super::context::Context;
use super::credentials::AdminCredentials;
use super::error::Error;
use super::names;
use crate::controllers::cluster::execute::steps::Nodes;
use crate::controllers::cluster::observe::pods;
use crate::nodes::{Address, NodeClient, NodeReport};

/// A node that accepts changes.
pub struct Connection {
    pub client: NodeClient,
    pub node: Address,
    pub status: Box<ClusterStatus>,
}

/// The reason and message of a false `Ready` condition.
pub type NotReady = (&'static str, String);

pub async fn ready_pods(context: &Context, cluster: &PliantCluster) -> Result<Vec<Pod>, Error> {
    let api = context.api::<Pod>(&cluster.namespace().unwrap_or_default());
    let own = ListParams::default().labels(&names::cluster_selector(&cluster.name_any()));
    let mut found = api.list(&own).await.map_err(Error::api("list the Pods"))?.items;
    found.retain(pods::is_ready);
    Ok(found)
}

pub async fn connect(
    context: &Context,
    cluster: &PliantCluster,
) -> Result<Result<Connection, NotReady>, Error> {
    let name = cluster.name_any();
    if cluster.spec.paused {
        return Ok(Err((
            "ClusterPaused",
            format!("spec.paused of the PliantCluster {name} is true"),
        )));
    }
    if cluster.spec.hibernated {
        return Ok(Err(hibernated(&name)));
    }
    let unavailable = (
        "ClusterUnavailable",
        format!("no node of the PliantCluster {name} accepts changes; see kubectl pliant status {name}"),
    );
    let Some(id) = cluster
        .status
        .as_ref()
        .and_then(|status| status.cluster.as_deref())
    else {
        return Ok(Err(unavailable));
    };
    let credentials = AdminCredentials::read(context, cluster).await?;
    let ready = ready_pods(context, cluster).await?;
    let Some(Nodes { client, addresses }) = Nodes::find(context, cluster, ready.iter(), &credentials) else {
        return Ok(Err(unavailable));
    };
    for node in addresses.into_values() {
        if let NodeReport::Member(status) = client.report(&node).await.check_cluster_id(Some(id))
            && status.supervised
        {
            return Ok(Ok(Connection { client, node, status }));
        }
    }
    Ok(Err(unavailable))
}

pub fn hibernated(cluster: &str) -> NotReady {
    (
        "ClusterHibernated",
        format!("spec.hibernated of the PliantCluster {cluster} is true"),
    )
}

pub fn restoring(cluster: &str) -> NotReady {
    (
        "ClusterRestoring",
        format!("waiting for the restore of the PliantCluster {cluster}; see its status.restore"),
    )
}

/// The obstacle while a cluster's nodes are older than this operator supports.
pub fn upgrade_required(cluster: &str, apply_version: u16) -> Option<NotReady> {
    (apply_version < MIN_APPLY_VERSION).then(|| {
        let message = format!(
            "the PliantCluster {cluster} is at apply version {apply_version}, but this operator needs {MIN_APPLY_VERSION}; its \
             Degraded condition says how to upgrade it"
        );
        ("UpgradeRequired", message)
    })
}
