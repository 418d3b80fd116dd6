//! Reads a cluster's objects and its nodes' reports, and keeps polling the nodes between reconciliations.

pub mod diagnosis;
pub mod fencing;
pub mod fetch;
pub mod inventory;
pub mod master_key;
pub mod platform;
pub mod pods;
pub mod poller;
pub mod revisions;

use std::time::Instant;

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::PliantCluster;

use self::fetch::fetch;
use self::poller::PollTarget;
use super::execute::steps::Nodes;
use super::status::integrity::IntegrityDigest;
use super::status::members::MembershipStatus;
use super::{Reconciliation, plan, rebalance, roles, sizing};
use crate::runtime::backoff::FailureKey;
use crate::runtime::context::Context;
use crate::runtime::credentials::AdminCredentials;
use crate::runtime::error::Error;

impl<'a> Reconciliation<'a> {
    pub(super) async fn observe(context: &'a Context, cluster: &'a PliantCluster) -> Result<Self, Error> {
        let (mut observed, credentials) =
            tokio::try_join!(fetch(context, cluster), AdminCredentials::read(context, cluster))?;
        let namespace = cluster.namespace().unwrap_or_default();
        let nodes = Nodes::find(context, cluster, observed.pods(), &credentials);
        if let Some(nodes) = &nodes {
            let cluster_id = cluster
                .status
                .as_ref()
                .and_then(|status| status.cluster.as_deref());
            observed.nodes = nodes.reports(cluster_id).await;
        }
        observed.master_key = master_key::observe(context, cluster, &observed).await?;
        let capacity = sizing::observe(cluster, &observed, nodes.as_ref()).await;
        let sizing = sizing::reconcile(cluster, &mut observed, capacity.as_ref(), Timestamp::now());
        observed.diagnosis = diagnosis::diagnose(context, &namespace, &observed, Timestamp::now()).await;
        observed.roles = roles::observe(context, cluster, &observed, nodes.as_ref()).await?;
        Ok(Self {
            context,
            cluster,
            observed,
            sizing,
            credentials,
            nodes,
            auxiliary_backoff: context
                .auxiliary_failures
                .pending(&FailureKey::of(cluster), Instant::now()),
        })
    }

    /// Registers the cluster with the status poller, or unregisters it if no node responded.
    pub(super) fn update_poller(self, rebalance: Option<rebalance::Report>) {
        let Self {
            context,
            cluster,
            observed,
            nodes,
            ..
        } = self;
        let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
        let Some((nodes, status)) = nodes.zip(plan::cluster_status(&observed.nodes)) else {
            return context.poller.forget(&namespace, &name);
        };
        let before = cluster.status.clone().unwrap_or_default();
        let target = PollTarget {
            client: nodes.client,
            nodes: nodes.addresses.into_values().collect(),
            desired: cluster.spec.desired_mode(),
            reported: MembershipStatus::next(&observed.nodes, cluster.spec.desired_mode(), &before),
            integrity: IntegrityDigest::of(status),
            rebalance: rebalance.and_then(|report| report.digest),
            // A cluster that is reconciled often would otherwise never have its last nodes polled.
            polls: usize::from(rand::random::<u8>()).into(),
        };
        context.poller.register(&namespace, &name, target);
    }
}
