//! Forced promotions. They lose unreplicated writes, so the request is sent only after every check has passed.
//!
//! A *survivor* is a member that responds to the operator. *Reachable* means that the meta leader has had recent contact
//! with a node, which the operator may lack.

use pliant_crds::{ForceMode, PromotionPhase};
use pliantdb_core::admin::{ClusterStatus, Mode, NodeState, NodeStatus};

use super::{Decision, done, refused, running, unknown_node, waiting};
use crate::controllers::cluster::plan::bootstrap::is_sole_leader;
use crate::controllers::cluster::plan::{PlannerInput, Step, is_reachable, is_settled};
use crate::nodes::NodeReport;

const AWAITING_ELECTION: &str = "waiting for the surviving nodes to elect a meta leader";

/// A `spec.promotion` with `force` that has not ended.
pub(super) struct ForcedPromotion<'a> {
    pub(super) input: &'a PlannerInput<'a>,
    pub(super) status: &'a ClusterStatus,
    /// The requested leader. A request for quorum mode has none.
    pub(super) target: Option<&'a str>,
    pub(super) force_mode: ForceMode,
    /// Whether the nodes have accepted the request.
    pub(super) has_started: bool,
}

impl ForcedPromotion<'_> {
    /// The first check that returns a decision prevents the request.
    pub(super) fn decide(&self) -> Decision {
        self.refuse_invalid_target()
            .or_else(|| self.report_progress())
            .or_else(|| self.require_proof_of_loss())
            .or_else(|| self.await_loss_of_contact())
            .or_else(|| self.await_possible_election())
            .or_else(|| self.refuse_lost_target())
            .unwrap_or_else(|| self.force())
    }

    /// A request must name a member in one-leader mode, and no node in quorum mode.
    fn refuse_invalid_target(&self) -> Option<Decision> {
        match (self.target, self.status.mode) {
            (Some(_), Mode::Quorum) => Some(refused(
                "Quorum mode has no single leader to promote; omit the node to recover databases that have \
                 lost a majority of their voters",
            )),
            (Some(name), Mode::OneLeader) if !self.status.nodes.iter().any(|node| node.name == name) => {
                Some(refused(unknown_node(self.status, name)))
            }
            (None, Mode::OneLeader) if !self.has_recovered_meta_group() => {
                Some(refused("specify the node to promote"))
            }
            _ => None,
        }
    }

    /// Reports a request that has taken effect. It is never repeated, because the nodes would refuse it as unnecessary.
    fn report_progress(&self) -> Option<Decision> {
        match (self.target, self.status.mode) {
            (Some(name), _) => {
                is_sole_leader(self.status, name).then(|| done(format!("{name} is the leader")))
            }
            (None, Mode::OneLeader) => self
                .has_recovered_meta_group()
                .then(|| done("the surviving nodes have recovered")),
            (None, Mode::Quorum) => self.has_started.then(|| self.quorum_progress()),
        }
    }

    fn quorum_progress(&self) -> Decision {
        if self.status.databases.iter().any(|database| database.forcing) {
            running("waiting for the forced databases to serve requests")
        } else if !self.status.supervised {
            running(AWAITING_ELECTION)
        } else if is_settled(self.status) {
            done("all databases have recovered")
        } else {
            // Groups that still include a lost node may never settle.
            done("the failover was forced; some groups have not settled yet")
        }
    }

    /// `OldLeaderIsGone` rules out a split brain, so no replaced node may be running.
    fn require_proof_of_loss(&self) -> Option<Decision> {
        if self.force_mode != ForceMode::OldLeaderIsGone {
            return None;
        }
        let replaced = self.replaced();
        let is_back = |node: &&NodeStatus| replaced.contains(&node.name.as_str()) && is_reachable(node);
        // Refuse rather than wait, or the request could fire during a later, unrelated outage.
        if let Some(node) = self.survivors().find(is_back) {
            return Some(refused(format!(
                "{} is not gone: it is running and reachable. To change the leader without data loss, \
                 promote without --force",
                node.name
            )));
        }
        let name = replaced.iter().find(|name| self.input.running.contains(**name))?;
        Some(waiting(format!(
            "{name} may still be running, as far as Kubernetes knows. If its Kubernetes node is \
             permanently down, delete the Node object or taint it with node.kubernetes.io/out-of-service. \
             Otherwise, or if the pod is crash-looping, use --accept-split-brain"
        )))
    }

    /// While the meta leader takes a replaced node for reachable, it would reply that no force is needed. That would end the
    /// request for good.
    fn await_loss_of_contact(&self) -> Option<Decision> {
        if !self.status.supervised {
            return None;
        }
        let replaced = self.replaced();
        let node = self
            .missing()
            .find(|node| replaced.contains(&node.name.as_str()) && is_reachable(node))?;
        Some(waiting(format!(
            "{} does not respond to the operator, but was in contact with the other nodes moments ago",
            node.name
        )))
    }

    /// The meta group is recovered only if the survivors cannot be its majority. From five active nodes, it has five voters.
    fn await_possible_election(&self) -> Option<Decision> {
        let survivors = self.survivors().count();
        let active = self
            .status
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Active);
        let is_minority = survivors == 1 || (survivors == 2 && active.count() >= 5);
        (!self.status.supervised && !is_minority).then(|| waiting(AWAITING_ELECTION))
    }

    /// Without a meta leader, the target recovers the meta group, so it must be a survivor.
    fn refuse_lost_target(&self) -> Option<Decision> {
        let target = self.target.filter(|_| !self.status.supervised)?;
        let survivors: Vec<&str> = self.survivors().map(|node| node.name.as_str()).collect();
        (!survivors.contains(&target)).then(|| {
            refused(format!(
                "{target} is gone; promote a surviving node: {}",
                survivors.join(", ")
            ))
        })
    }

    fn force(&self) -> Decision {
        let first_survivor = self.survivors().next().map(|node| node.name.as_str());
        let recovery_node = self.target.or(first_survivor).filter(|_| !self.status.supervised);
        let step = Step::Force {
            node: self.target.map(str::to_owned),
            force_mode: self.force_mode,
            recovery_node: recovery_node.map(str::to_owned),
        };
        let message = "forcing a failover; writes that reached only the lost nodes are lost";
        (PromotionPhase::Running, message.into(), Some(step))
    }

    /// Whether one-leader mode is the result of this request: recovering the meta group leaves the cluster with one leader.
    /// Having left quorum mode against the spec shows this even if the response was lost.
    fn has_recovered_meta_group(&self) -> bool {
        let quorum = pliant_crds::Mode::Quorum;
        self.has_started || (self.input.desired.mode == quorum && self.input.last_mode == Some(quorum))
    }

    /// The nodes that the cluster continues without. Without a meta leader, that is every missing node, not only the leader.
    fn replaced(&self) -> Vec<&str> {
        match (self.status.leader.as_deref(), self.status.mode) {
            (Some(leader), Mode::OneLeader) if self.status.supervised => vec![leader],
            _ => self.missing().map(|node| node.name.as_str()).collect(),
        }
    }

    fn survivors(&self) -> impl Iterator<Item = &NodeStatus> {
        self.status.nodes.iter().filter(|node| self.responds(node))
    }

    fn missing(&self) -> impl Iterator<Item = &NodeStatus> {
        self.status.nodes.iter().filter(|node| !self.responds(node))
    }

    fn responds(&self, node: &NodeStatus) -> bool {
        matches!(self.input.nodes.get(&node.name), Some(NodeReport::Member(_)))
    }
}
