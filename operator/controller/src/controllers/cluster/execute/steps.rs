//! Polls the nodes, and sends them the planner's steps.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{ForceMode, PliantCluster};
use pliantdb_core::admin::{Bootstrap, DesiredMode, Mode, Promotion, ReplicationFactor};

use crate::controllers::cluster::build;
use crate::controllers::cluster::plan::{Step, cluster_status};
use crate::nodes::{Address, NodeClient, NodeError, NodeReport};
use crate::runtime::context::Context;
use crate::runtime::credentials::AdminCredentials;
use crate::runtime::names;

/// A client and the addresses of a cluster's nodes.
pub struct Nodes {
    pub client: NodeClient,
    /// By pod name.
    pub addresses: BTreeMap<String, Address>,
}

impl Nodes {
    /// Addresses the pods that have an IP. `None` until the credentials exist.
    pub fn find<'a>(
        context: &Context,
        cluster: &PliantCluster,
        pods: impl Iterator<Item = &'a Pod>,
        credentials: &AdminCredentials,
    ) -> Option<Self> {
        let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
        let client = credentials.client(&name)?;
        let domain = &context.settings.cluster_domain;
        let service = names::nodes_service(&name);
        let address = |pod: &Pod| {
            let ip: IpAddr = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
            let socket = SocketAddr::from((ip, build::ADMIN_PORT));
            let pod = pod.name_any();
            let host = format!("{pod}.{service}.{namespace}.svc.{domain}");
            Some((pod, Address { host, socket }))
        };
        Some(Self {
            client,
            addresses: pods.filter_map(address).collect(),
        })
    }

    /// Fetches each node's report. `cluster` is the expected cluster ID, once bootstrapped.
    pub async fn reports(&self, cluster: Option<&str>) -> BTreeMap<String, NodeReport> {
        let requests = self.addresses.iter().map(|(name, address)| async move {
            let report = self.client.report(address).await;
            (name.clone(), report.check_cluster_id(cluster))
        });
        join_all(requests).await.into_iter().collect()
    }

    /// Sends a step to the appropriate node, chosen from `reports`.
    pub async fn execute(
        &self,
        step: &Step,
        reports: &BTreeMap<String, NodeReport>,
    ) -> Result<(), NodeError> {
        let client = &self.client;
        let coordinator = || self.coordinator(reports);
        match step {
            Step::Bootstrap { node } => {
                client
                    .initialize(self.address(Some(node))?, &Bootstrap::NewCluster)
                    .await
            }
            Step::Join { node, seeds } => {
                // Otherwise the nodes would enter quorum mode by themselves, regardless of the spec.
                if cluster_status(reports)
                    .is_some_and(|status| status.nodes.len() == 1 && status.mode == Mode::OneLeader)
                {
                    let current = DesiredMode {
                        mode: Mode::OneLeader,
                        leader: None,
                    };
                    client.set_mode(coordinator()?, &current).await?;
                }
                let bootstrap = Bootstrap::Join(seeds.clone());
                client.initialize(self.address(Some(node))?, &bootstrap).await
            }
            Step::RemoveLost { node } => client.remove(coordinator()?, node, true).await,
            Step::Remove { node } => client.remove(coordinator()?, node, false).await,
            Step::Drain { node } => client.drain(coordinator()?, node).await,
            Step::Undrain { node } => client.undrain(coordinator()?, node).await,
            Step::Mode(desired) => client.set_mode(coordinator()?, desired).await.map(drop),
            Step::Promote { node, .. } => {
                let promotion = Promotion {
                    node: Some(node.clone()),
                    ..Promotion::default()
                };
                client.promote(coordinator()?, &promotion).await.map(drop)
            }
            Step::Force {
                node,
                force_mode,
                recovery_node,
            } => {
                let promotion = Promotion {
                    node: node.clone(),
                    force: true,
                    old_leader_is_gone: *force_mode == ForceMode::OldLeaderIsGone,
                    accept_split_brain: *force_mode == ForceMode::AcceptSplitBrain,
                    unsafe_recovery: recovery_node.is_some(),
                };
                let target = match recovery_node {
                    Some(node) => self.address(Some(node)),
                    None => coordinator(),
                };
                client.promote(target?, &promotion).await.map(drop)
            }
            Step::ReplicationFactor(factor) => {
                let factor = ReplicationFactor {
                    replication_factor: *factor,
                };
                client.set_replication_factor(coordinator()?, factor).await
            }
            Step::Failover(failover) => client.set_failover(coordinator()?, failover).await,
        }
    }

    /// The node that gets requests for the whole cluster.
    ///
    /// # Errors
    /// When no member responded.
    pub fn coordinator(&self, reports: &BTreeMap<String, NodeReport>) -> Result<&Address, NodeError> {
        self.address(cluster_status(reports).and_then(|status| status.node.as_deref()))
    }

    fn address(&self, node: Option<&str>) -> Result<&Address, NodeError> {
        let address = node.and_then(|node| self.addresses.get(node));
        address.ok_or_else(|| NodeError::Unreachable("its pod has no address yet".into()))
    }
}

impl Step {
    pub fn is_promotion(&self) -> bool {
        matches!(self, Self::Promote { .. } | Self::Force { .. })
    }

    /// Whether the nodes refuse the step if the data cannot be placed afterwards. Only the user can resolve that.
    pub fn depends_on_placement(&self) -> bool {
        match self {
            Self::Drain { .. } | Self::ReplicationFactor(_) => true,
            Self::Mode(desired) => desired.leader.is_none(),
            _ => false,
        }
    }

    /// The reason and message of the step's event.
    pub fn event(&self) -> (&'static str, String) {
        match self {
            Self::Bootstrap { node } => (
                "FoundingCluster",
                format!("bootstrapping the database cluster on {node}"),
            ),
            Self::Join { node, .. } => ("JoiningNode", format!("adding {node} to the database cluster")),
            Self::RemoveLost { node } => (
                "ReplacingNode",
                format!("replacing {node}, which has lost its volume; it will rejoin as a new member"),
            ),
            Self::Drain { node } => (
                "DrainingNode",
                format!("draining {node}: moving its replicas to other nodes"),
            ),
            Self::Undrain { node } => ("KeepingNode", format!("cancelling the drain of {node}")),
            Self::Remove { node } => (
                "RemovingNode",
                format!("removing {node} from the database cluster"),
            ),
            Self::Mode(desired) => (
                "SwitchingMode",
                match &desired.leader {
                    Some(leader) => {
                        format!("aborting the switch in progress; {leader} remains the leader")
                    }
                    None => format!("switching to {:?} mode", desired.mode),
                },
            ),
            Self::Promote { node, reason } => (
                "PromotingNode",
                format!("promoting {node} to leader because {reason}"),
            ),
            Self::Force { node: Some(node), .. } => (
                "ForcingLeader",
                format!("forcing a failover to {node}; the old leader's unreplicated writes are lost"),
            ),
            Self::Force { node: None, .. } => (
                "ForcingLeader",
                "recovering the databases from the surviving replicas; writes that reached only the lost \
                 nodes are lost"
                    .into(),
            ),
            Self::ReplicationFactor(factor) => (
                "SettingReplication",
                format!("setting the replication factor for Quorum mode to {factor}"),
            ),
            Self::Failover(failover) => (
                "SettingFailover",
                format!("setting the failover policy to {:?}", failover.policy),
            ),
        }
    }
}
