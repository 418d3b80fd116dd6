//! An in-memory model of a database cluster and of Kubernetes.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{Mode, PliantCluster, PromotionStatus};
use pliantdb_core::admin::{self, ClusterStatus, NodeState, NodeStatus, Switch, SwitchPhase};
use serde_json::json;

use crate::controllers::cluster::observe::fetch::NodeSet;
use crate::controllers::cluster::plan::{
    Next, Plan, PlannerInput, Step, cluster_status, plan, replicas, rollout, samples,
};
use crate::controllers::cluster::status::members::MembershipStatus;
use crate::controllers::cluster::validate::{ValidCluster, validate};
use crate::maintenance::window_permits::Operations;
use crate::nodes::NodeReport;
use crate::runtime::names;
use crate::samples as clusters;

/// An upper bound on the steps of any change: joins, settings, a switch, and three steps per removed or restarted node.
pub const MAX_STEPS: usize = 100;
/// An image that never starts.
pub const BROKEN: &str = "broken";

pub fn desired_cluster(nodes: i32, mode: Mode) -> ValidCluster {
    valid(|cluster| {
        cluster.spec.nodes = Some(nodes);
        cluster.spec.mode = Some(mode);
    })
}

/// A cluster in OneLeader mode, unless `edit` changes that.
pub fn valid(edit: impl Fn(&mut PliantCluster)) -> ValidCluster {
    let mut cluster = clusters::cluster();
    cluster.spec.mode = Some(Mode::OneLeader);
    edit(&mut cluster);
    validate(&cluster, &clusters::settings()).expect("valid")
}

/// Nodes that execute the planner's steps like real ones, and assert that each step is safe.
pub struct Model {
    /// The pods, and whether each one's volume holds a member's data.
    pub pods: BTreeMap<String, bool>,
    pub status: Option<ClusterStatus>,
    pub cluster_id: Option<String>,
    pub bootstraps: usize,
    /// Whether the nodes were told not to enter quorum mode by themselves.
    pub has_chosen_mode: bool,
    pub promoted: Option<PromotionStatus>,
    reported: MembershipStatus,
    last_node: usize,
    /// Nodes that have a PVC but no pod.
    pub strays: BTreeSet<String>,
    /// Nodes whose volumes hold standalone databases, as after a restore.
    pub restored: BTreeSet<String>,
    /// Nodes that the operator cannot reach.
    pub unreachable: BTreeSet<String>,
    /// The image in each StatefulSet's template.
    images: BTreeMap<String, String>,
    /// The image that each pod runs.
    pub running_images: BTreeMap<String, String>,
    /// Pods that were just created.
    pub starting: BTreeSet<String>,
}

impl Model {
    pub fn new() -> Self {
        Self {
            pods: BTreeMap::new(),
            status: None,
            cluster_id: None,
            bootstraps: 0,
            has_chosen_mode: false,
            promoted: None,
            reported: MembershipStatus::default(),
            last_node: 0,
            strays: BTreeSet::new(),
            restored: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            images: BTreeMap::new(),
            running_images: BTreeMap::new(),
            starting: BTreeSet::new(),
        }
    }

    pub fn is_up(&self, pod: &str) -> bool {
        let image = self.running_images.get(pod).map(String::as_str);
        image != Some(BROKEN) && !self.starting.contains(pod)
    }

    /// The cluster status as the nodes report it.
    pub fn reported_status(&self) -> Option<ClusterStatus> {
        let mut status = self.status.clone()?;
        for node in &mut status.nodes {
            if !self.is_up(&node.name) {
                node.silent_seconds = Some(60.0);
            }
        }
        let reachable = status.nodes.iter().filter(|node| self.is_up(&node.name)).count();
        // With two nodes, the leader is the only voter of the meta group.
        let leads = status.leader.as_ref().filter(|_| status.nodes.len() == 2);
        status.supervised &= match leads {
            Some(leader) => self.is_up(leader),
            None => reachable > status.nodes.len() / 2,
        };
        Some(status)
    }

    pub fn reports(&self) -> BTreeMap<String, NodeReport> {
        let reported = self.reported_status();
        let report = |name: &str, has_volume: bool| match (&reported, has_volume) {
            (Some(status), true) => NodeReport::Member(Box::new(status.clone())),
            _ => NodeReport::Uninitialized {
                has_databases: self.restored.contains(name),
            },
        };
        self.pods
            .iter()
            .map(|(name, has_volume)| {
                if self.unreachable.contains(name) || !self.is_up(name) {
                    (name.clone(), NodeReport::Unreachable("no answer".into()))
                } else {
                    (name.clone(), report(name, *has_volume))
                }
            })
            .collect()
    }

    pub fn plan(&mut self, desired: &ValidCluster) -> Plan {
        let nodes = self.reports();
        if let Some(status) = cluster_status(&nodes) {
            self.reported = MembershipStatus::of(status, desired.mode, &self.reported);
        }
        let plan = plan(&PlannerInput {
            desired,
            cluster_id: self.cluster_id.as_deref(),
            nodes: &nodes,
            volumes: &self.pods.keys().chain(&self.strays).cloned().collect(),
            // A pod with a new volume is a different member.
            running: &self
                .pods
                .iter()
                .filter(|(_, has_volume)| **has_volume)
                .map(|(name, _)| name.clone())
                .collect(),
            last_promotion: self.promoted.as_ref(),
            last_mode: self.reported.mode.as_ref().map(|mode| mode.current),
            mode_changes: self.reported.mode.as_ref().map_or(0, |mode| mode.changes),
            is_provisional: false,
            is_recently_restored: false,
            now: Timestamp::UNIX_EPOCH,
        });
        self.cluster_id = cluster_status(&nodes)
            .map(|status| status.cluster.clone())
            .or(self.cluster_id.take());
        self.promoted.clone_from(&plan.promotion);
        plan
    }

    /// The StatefulSets and their pods, as Kubernetes reports them.
    fn sets(&self) -> BTreeMap<String, NodeSet> {
        let set = |(name, image): (&String, &String)| {
            let pods = self.pods.keys().filter(|pod| names::ordinal(pod, name).is_some());
            let pods: Vec<_> = pods.map(|pod| self.pod(pod)).collect();
            let replicas = pods.len();
            let stateful_set = json!({
                "metadata": {"name": name, "generation": 1},
                "spec": {"selector": {}, "template": {}, "replicas": replicas},
                "status": {"observedGeneration": 1, "updateRevision": image, "replicas": replicas}
            });
            let set = NodeSet {
                stateful_set: serde_json::from_value(stateful_set).expect("a StatefulSet"),
                pods,
                ..NodeSet::default()
            };
            (name.clone(), set)
        };
        self.images.iter().map(set).collect()
    }

    fn pod(&self, name: &str) -> Pod {
        let (ready, state) = if self.is_up(name) {
            ("True", json!({"running": {}}))
        } else {
            ("False", json!({"waiting": {}}))
        };
        let container = json!({
            "name": "node", "image": "", "imageID": "", "ready": self.is_up(name), "restartCount": 0, "state": state
        });
        serde_json::from_value(json!({
            "metadata": {"name": name, "labels": {"controller-revision-hash": self.running_images[name]}},
            "status": {"conditions": [{"type": "Ready", "status": ready}], "containerStatuses": [container]}
        }))
        .expect("a Pod")
    }

    /// Deletes a pod and recreates it from its StatefulSet.
    pub fn restart(&mut self, pod: &str) {
        let status = self.status.as_ref();
        let nodes = status.map(|status| status.nodes.as_slice()).unwrap_or_default();
        if self.is_up(pod) && nodes.len() > 1 {
            let leader = status.and_then(|status| status.leader.as_deref());
            assert_ne!(
                leader,
                Some(pod),
                "the leader restarts before transferring leadership"
            );
            assert!(
                nodes.iter().all(|node| self.is_up(&node.name)),
                "two nodes are down at once"
            );
        }
        let mut sets = self.images.iter();
        let (_, image) = sets
            .find(|(set, _)| names::ordinal(pod, set).is_some())
            .expect("a set");
        self.running_images.insert(pod.to_owned(), image.clone());
        self.starting.insert(pod.to_owned());
    }

    /// Executes one action, like a reconciliation. Returns `false` once the cluster is idle.
    pub fn reconcile_once(&mut self, desired: &ValidCluster) -> bool {
        self.advance_kubernetes(desired);
        let (plan, sets, nodes) = (self.plan(desired), self.sets(), self.reports());
        let (schedule, mut operations) = (&desired.schedule, Operations::default());
        let restart = rollout::next(&sets, &nodes, schedule, &mut operations, Timestamp::UNIX_EPOCH);
        match plan.with_restart(&restart).next {
            Next::Restart(pod) => self.restart(&pod.name_any()),
            Next::RestartAll(_) => panic!("the model has no cluster of an old release"),
            Next::Do(step) => self.execute(step),
            Next::Wait(_) => {}
            Next::Problem(problem) => panic!("{problem:?}"),
            Next::Nothing => return false,
        }
        true
    }

    /// Lets Kubernetes create and delete pods, then advances the database cluster.
    pub fn advance_kubernetes(&mut self, desired: &ValidCluster) {
        self.starting.clear();
        let reports = self.reports();
        let status = cluster_status(&reports);
        for group in &desired.groups {
            let is_of_group = |name: &String| names::ordinal(name, &group.set).is_some();
            let present =
                i32::try_from(self.pods.keys().filter(|name| is_of_group(name)).count()).expect("few");
            let replicas = replicas(&group.set, group.nodes, present, status);
            self.pods
                .retain(|name, _| names::ordinal(name, &group.set).is_none_or(|ordinal| ordinal < replicas));
            self.images.insert(group.set.clone(), desired.image.clone());
            for ordinal in 0..replicas {
                let pod = names::pod(&group.set, ordinal);
                self.running_images
                    .entry(pod.clone())
                    .or_insert_with(|| desired.image.clone());
                self.pods.entry(pod).or_insert(false);
            }
        }
        // Pods of removed groups are deleted too, and get the new image only if they are failing.
        let is_removed = |set: &&String| desired.groups.iter().all(|group| group.set != **set);
        let removed: Vec<String> = self.images.keys().filter(is_removed).cloned().collect();
        for set in removed {
            let mut running_images = self.running_images.iter();
            if running_images.any(|(pod, image)| image == BROKEN && names::ordinal(pod, &set).is_some()) {
                self.images.insert(set, desired.image.clone());
            }
        }
        for set in self.images.keys().filter(is_removed) {
            let is_of_set = |name: &String| names::ordinal(name, set).is_some();
            let present =
                i32::try_from(self.pods.keys().filter(|name| is_of_set(name)).count()).expect("few");
            let replicas = replicas(set, 0, present, status);
            self.pods
                .retain(|name, _| names::ordinal(name, set).is_none_or(|ordinal| ordinal < replicas));
        }
        self.running_images.retain(|pod, _| self.pods.contains_key(pod));
        self.advance_nodes();
    }

    /// Lets the nodes finish the requested switch and drains.
    pub fn advance_nodes(&mut self) {
        let is_up = |pod: &String| self.running_images.get(pod).is_none_or(|image| image != BROKEN);
        let Some(status) = &mut self.status else { return };
        // A switch finishes once the new leader is up, but not while a member has lost its volume.
        let has_all_volumes = status
            .nodes
            .iter()
            .all(|node| self.pods.get(&node.name) == Some(&true));
        let may_end = |switch: &mut Switch| {
            has_all_volumes
                && (switch.phase == SwitchPhase::Aborting || switch.leader.as_ref().is_none_or(is_up))
        };
        if let Some(switch) = status.switch.take_if(may_end)
            && switch.phase == SwitchPhase::Running
        {
            status.mode = switch.to;
            status.leader = switch.leader;
        }
        for node in &mut status.nodes {
            node.holds = usize::from(node.state == NodeState::Active);
        }
    }

    pub fn execute(&mut self, step: Step) {
        if let Step::Bootstrap { node } = &step {
            assert!(
                self.status.is_none() && self.cluster_id.is_none(),
                "there is a cluster already"
            );
            self.bootstraps += 1;
            self.pods.insert(node.clone(), true);
            self.status = Some(samples::status(node, &[node]));
            return;
        }
        let status = self.status.as_mut().expect("a cluster");
        let is_sole_leader =
            |node: &String| status.mode == admin::Mode::OneLeader && status.leader.as_ref() == Some(node);
        let active = status
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Active)
            .count();
        let quorum = status.mode == admin::Mode::Quorum;
        match step {
            Step::Bootstrap { .. } => {}
            Step::Join { node, seeds } => {
                assert!(!seeds.is_empty(), "no seed to join through");
                assert!(
                    status.nodes.iter().all(|member| member.name != node),
                    "{node} is already a member"
                );
                self.last_node += 1;
                let mut new = samples::status("", &[&node]).nodes.remove(0);
                new.id = format!("n{}", self.last_node);
                status.nodes.push(new);
                self.pods.insert(node, true);
            }
            Step::RemoveLost { node } => {
                assert!(!is_sole_leader(&node), "the leader is removed as lost");
                assert!(!self.pods[&node], "{node} still has its volume");
                status.nodes.retain(|member| member.name != node);
            }
            Step::Drain { node } => {
                assert!(!is_sole_leader(&node), "the leader {node} is drained");
                assert!(
                    !quorum || active > usize::from(status.replication_factor),
                    "too few nodes would remain"
                );
                state(status, &node, NodeState::Draining);
            }
            Step::Undrain { node } => state(status, &node, NodeState::Active),
            Step::Remove { node } => {
                let leaving = status
                    .nodes
                    .iter()
                    .find(|member| member.name == node)
                    .expect("known");
                assert_eq!((leaving.state, leaving.holds), (NodeState::Draining, 0), "{node}");
                status.nodes.retain(|member| member.name != node);
                self.pods.insert(node, false);
            }
            Step::Mode(desired) => match &mut status.switch {
                Some(switch) => switch.phase = SwitchPhase::Aborting,
                None if status.nodes.len() == 1 && desired.mode == status.mode => self.has_chosen_mode = true,
                None => {
                    assert!(
                        desired.mode != admin::Mode::Quorum
                            || active >= usize::from(status.replication_factor)
                    );
                    let first = status.nodes.iter().find(|node| node.state == NodeState::Active);
                    let leader = desired.leader.or_else(|| first.map(|node| node.name.clone()));
                    start_switch(
                        status,
                        desired.mode,
                        leader.filter(|_| desired.mode == admin::Mode::OneLeader),
                    );
                }
            },
            Step::Promote { node, .. } => start_switch(status, admin::Mode::OneLeader, Some(node)),
            Step::Force { node, .. } => status.leader = node,
            Step::ReplicationFactor(factor) => {
                assert!(!quorum || active >= usize::from(factor));
                status.replication_factor = factor;
            }
            Step::Failover(failover) => {
                assert!(failover.policy == admin::FailoverPolicy::Manual || active >= 3);
                status.failover = failover;
            }
        }
    }

    /// Steps until the cluster is idle, and returns the number of steps.
    pub fn settle(&mut self, desired: &ValidCluster) -> usize {
        let steps = (0..MAX_STEPS).find(|_| !self.reconcile_once(desired));
        steps.unwrap_or_else(|| {
            panic!(
                "not converged after {MAX_STEPS} steps: {:?}",
                self.plan(desired).next
            )
        })
    }

    /// Whether an existing node can lose its volume without data loss.
    pub fn can_lose(&self, node: &str) -> bool {
        let Some(status) = &self.status else { return false };
        let next = status.switch.as_ref().and_then(|switch| switch.leader.as_deref());
        let leads = status.leader.as_deref() == Some(node) || next == Some(node);
        let mut others = status.nodes.iter().filter(|member| member.name != node);
        let is_healthy =
            |member: &&NodeStatus| self.pods.get(&member.name) == Some(&true) && self.is_up(&member.name);
        !leads
            && self.pods.contains_key(node)
            && others.clone().count() > 1
            && others.all(|member| is_healthy(&member))
    }

    pub fn lose_volume(&mut self, node: &str) {
        self.pods.insert(node.into(), false);
    }

    pub fn names(&self) -> BTreeSet<String> {
        let status = self.status.as_ref().expect("a cluster");
        status.nodes.iter().map(|node| node.name.clone()).collect()
    }
}

fn state(status: &mut ClusterStatus, node: &str, state: NodeState) {
    let mut nodes = status.nodes.iter_mut();
    nodes.find(|member| member.name == node).expect("known").state = state;
}

fn start_switch(status: &mut ClusterStatus, to: admin::Mode, leader: Option<String>) {
    assert!(status.switch.is_none(), "another switch is in progress");
    status.switch = Some(Switch {
        id: 7,
        to,
        leader,
        phase: SwitchPhase::Running,
    });
}
