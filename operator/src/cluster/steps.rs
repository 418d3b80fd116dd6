//! Tells the nodes what the plan says, and finds out how they are.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{ForceMode, PliantCluster};
use pliantdb_core::admin::{Bootstrap, Mode, Promotion, ReplicationFactor};

use super::access::Access;
use super::build;
use super::context::Context;
use super::names;
use super::steering::{Step, account};
use crate::nodes::{Address, NodeClient, NodeError, Standing};

/// The nodes of a cluster, as they can be reached.
pub struct Nodes {
    /// How they are asked.
    pub client: NodeClient,
    /// Where each is, by the name of its pod.
    pub addresses: BTreeMap<String, Address>,
}

impl Nodes {
    /// The nodes that there are; none while nobody can speak with them.
    pub fn find<'a>(
        context: &Context,
        cluster: &PliantCluster,
        pods: impl Iterator<Item = &'a Pod>,
        access: &Access,
    ) -> Option<Self> {
        let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
        let client = access.client(&name)?;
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

    /// What each says of itself, beside the database cluster of that number, if it was founded.
    pub async fn standings(&self, cluster: Option<&str>) -> BTreeMap<String, Standing> {
        let asked = self.addresses.iter().map(|(name, address)| async move {
            let standing = self.client.standing(address).await;
            (name.clone(), standing.beside(cluster))
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Carries out a step. `standings` say whom to ask.
    ///
    /// # Errors
    /// What the node answered, or why none did.
    pub async fn carry_out(
        &self,
        step: &Step,
        standings: &BTreeMap<String, Standing>,
    ) -> Result<(), NodeError> {
        let client = &self.client;
        let decides = || self.coordinator(standings);
        match step {
            Step::Found { node } => client.form(self.address(Some(node))?, &Bootstrap::Found).await,
            Step::Join { node, seeds } => {
                let formation = Bootstrap::Join(seeds.clone());
                client.form(self.address(Some(node))?, &formation).await
            }
            Step::Forget { node } => client.remove(decides()?, node, true).await,
            Step::Remove { node } => client.remove(decides()?, node, false).await,
            Step::Drain { node } => client.drain(decides()?, node).await,
            Step::Keep { node } => client.undrain(decides()?, node).await,
            Step::Mode(wanted) => client.set_mode(decides()?, wanted).await.map(drop),
            Step::Promote { node, .. } => {
                let promotion = Promotion {
                    node: Some(node.clone()),
                    ..Promotion::default()
                };
                client.promote(decides()?, &promotion).await.map(drop)
            }
            Step::Force { node, consent, alone } => {
                let promotion = Promotion {
                    node: node.clone(),
                    force: true,
                    old_leader_is_gone: *consent == ForceMode::OldLeaderIsGone,
                    accept_split_brain: *consent == ForceMode::AcceptSplitBrain,
                    alone: alone.is_some(),
                };
                let asked = match alone {
                    Some(node) => self.address(Some(node)),
                    None => decides(),
                };
                client.promote(asked?, &promotion).await.map(drop)
            }
            Step::ReplicationFactor(factor) => {
                let factor = ReplicationFactor {
                    replication_factor: *factor,
                };
                client.set_replication_factor(decides()?, factor).await
            }
            Step::Failover(failover) => client.set_failover(decides()?, failover).await,
        }
    }

    /// The node that gets requests for the whole cluster.
    ///
    /// # Errors
    /// When no member responded.
    pub fn coordinator(&self, standings: &BTreeMap<String, Standing>) -> Result<&Address, NodeError> {
        self.address(account(standings).and_then(|status| status.node.as_deref()))
    }

    fn address(&self, node: Option<&str>) -> Result<&Address, NodeError> {
        let address = node.and_then(|node| self.addresses.get(node));
        address.ok_or_else(|| NodeError::Unreached("its pod has no address yet".into()))
    }
}

impl Step {
    /// Whether it lets another node lead.
    pub fn is_promotion(&self) -> bool {
        matches!(self, Self::Promote { .. } | Self::Force { .. })
    }

    /// Whether the nodes refuse it when the data cannot be placed afterwards. Only the owner can resolve that.
    pub fn depends_on_placement(&self) -> bool {
        match self {
            Self::Drain { .. } | Self::ReplicationFactor(_) => true,
            Self::Mode(wanted) => wanted.mode == Mode::OneLeader && wanted.leader.is_none(),
            _ => false,
        }
    }

    /// The reason and the words of the event that tells of it.
    pub fn event(&self) -> (&'static str, String) {
        match self {
            Self::Found { node } => ("FoundingCluster", format!("{node} founds the database cluster")),
            Self::Join { node, .. } => ("JoiningNode", format!("{node} joins the database cluster")),
            Self::Forget { node } => (
                "ReplacingNode",
                format!("{node} has come back without its volume, and joins as a new node"),
            ),
            Self::Drain { node } => ("DrainingNode", format!("other nodes take over what {node} holds")),
            Self::Keep { node } => ("KeepingNode", format!("{node} stays, and holds data again")),
            Self::Remove { node } => ("RemovingNode", format!("{node} has left the database cluster")),
            Self::Mode(wanted) => (
                "SwitchingMode",
                match &wanted.leader {
                    Some(leader) => {
                        format!("the change that is under way is given up: {leader} goes on to lead")
                    }
                    None => format!("the mode is to be {:?}", wanted.mode),
                },
            ),
            Self::Promote { node, why } => ("PromotingNode", format!("{node} is to lead, for {why}")),
            Self::Force { node: Some(node), .. } => (
                "ForcingLeader",
                format!("{node} leads with what it has; what only the old leader had is lost"),
            ),
            Self::Force { node: None, .. } => (
                "ForcingLeader",
                "the databases go on with what is left; what only lost nodes had is lost".into(),
            ),
            Self::ReplicationFactor(factor) => (
                "SettingReplication",
                format!("in the mode Quorum data is on {factor} nodes"),
            ),
            Self::Failover(failover) => ("SettingFailover", format!("failover is {:?}", failover.policy)),
        }
    }
}
