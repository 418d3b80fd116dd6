//! A database cluster that does as it is told, and a Kubernetes for it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{Mode, PliantCluster, PromotionStatus};
use pliantdb_core::admin::{self, ClusterStatus, NodeState, NodeStatus, Switch, SwitchPhase};
use serde_json::json;

use crate::cluster::fetch::NodeSet;
use crate::cluster::members::Reported;
use crate::cluster::names;
use crate::cluster::proceed::{Action, choose};
use crate::cluster::rollout;
use crate::cluster::samples as clusters;
use crate::cluster::schedule::Agenda;
use crate::cluster::steering::{Plan, Situation, Step, account, plan, replicas, samples};
use crate::cluster::validate::{ValidCluster, validate};
use crate::nodes::Standing;

/// More steps than any change may take: joining, settings, a switch, three steps for each node that leaves, and as many for
/// each that restarts.
pub const STEPS: usize = 100;
/// What a node runs that never starts.
pub const BROKEN: &str = "broken";

pub fn wanted(nodes: i32, mode: Mode) -> ValidCluster {
    valid(|cluster| {
        cluster.spec.nodes = Some(nodes);
        cluster.spec.mode = mode;
    })
}

pub fn valid(edit: impl Fn(&mut PliantCluster)) -> ValidCluster {
    let mut cluster = clusters::cluster();
    edit(&mut cluster);
    validate(&cluster, &clusters::settings()).expect("valid")
}

/// A cluster of nodes that do what they are told, as the real ones do.
pub struct World {
    /// The pods that there are, and whether each has a volume that is part of the cluster.
    pub pods: BTreeMap<String, bool>,
    pub status: Option<ClusterStatus>,
    pub founded: Option<String>,
    pub foundings: usize,
    pub promoted: Option<PromotionStatus>,
    reported: Reported,
    last_node: usize,
    /// Nodes of which there are only volumes.
    pub strays: BTreeSet<String>,
    /// Nodes whose volumes have the databases of a node that was alone, as after a restore.
    pub restored: BTreeSet<String>,
    /// Nodes that are not reached.
    pub silent: BTreeSet<String>,
    /// The image that each StatefulSet says.
    images: BTreeMap<String, String>,
    /// The image that each pod runs.
    pub runs: BTreeMap<String, String>,
    /// Pods that have just been made.
    pub starting: BTreeSet<String>,
}

impl World {
    pub fn new() -> Self {
        Self {
            pods: BTreeMap::new(),
            status: None,
            founded: None,
            foundings: 0,
            promoted: None,
            reported: Reported::default(),
            last_node: 0,
            strays: BTreeSet::new(),
            restored: BTreeSet::new(),
            silent: BTreeSet::new(),
            images: BTreeMap::new(),
            runs: BTreeMap::new(),
            starting: BTreeSet::new(),
        }
    }

    pub fn is_up(&self, pod: &str) -> bool {
        let runs = self.runs.get(pod).map(String::as_str);
        runs != Some(BROKEN) && !self.starting.contains(pod)
    }

    /// The cluster as its nodes see it.
    pub fn seen(&self) -> Option<ClusterStatus> {
        let mut status = self.status.clone()?;
        for node in &mut status.nodes {
            if !self.is_up(&node.name) {
                node.silent_seconds = Some(60.0);
            }
        }
        let heard = status.nodes.iter().filter(|node| self.is_up(&node.name)).count();
        // Of two the leader decides alone.
        let leads = status.leader.as_ref().filter(|_| status.nodes.len() == 2);
        status.supervised &= match leads {
            Some(leader) => self.is_up(leader),
            None => heard > status.nodes.len() / 2,
        };
        Some(status)
    }

    pub fn standings(&self) -> BTreeMap<String, Standing> {
        let seen = self.seen();
        let standing = |name: &str, has_volume: bool| match (&seen, has_volume) {
            (Some(status), true) => Standing::Member(Box::new(status.clone())),
            _ => Standing::Awaits {
                has_databases: self.restored.contains(name),
            },
        };
        self.pods
            .iter()
            .map(
                |(name, has_volume)| match self.silent.contains(name) || !self.is_up(name) {
                    true => (name.clone(), Standing::Silent("no answer".into())),
                    false => (name.clone(), standing(name, *has_volume)),
                },
            )
            .collect()
    }

    pub fn plan(&mut self, wanted: &ValidCluster) -> Plan {
        let nodes = self.standings();
        if let Some(status) = account(&nodes) {
            self.reported = Reported::of(status, wanted.mode, &self.reported);
        }
        let plan = plan(&Situation {
            wanted,
            founded: self.founded.as_deref(),
            nodes: &nodes,
            volumes: &self.pods.keys().chain(&self.strays).cloned().collect(),
            // With a new volume it is another.
            running: &self
                .pods
                .iter()
                .filter(|(_, has_volume)| **has_volume)
                .map(|(name, _)| name.clone())
                .collect(),
            promoted: self.promoted.as_ref(),
            mode_changes: self.reported.mode.as_ref().map_or(0, |mode| mode.changes),
            now: Timestamp::UNIX_EPOCH,
        });
        self.founded = account(&nodes)
            .map(|status| status.cluster.clone())
            .or(self.founded.take());
        self.promoted.clone_from(&plan.promotion);
        plan
    }

    /// The StatefulSets with their pods, as Kubernetes has them.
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
        let (ready, state) = match self.is_up(name) {
            true => ("True", json!({"running": {}})),
            false => ("False", json!({"waiting": {}})),
        };
        let container = json!({
            "name": "node", "image": "", "imageID": "", "ready": self.is_up(name), "restartCount": 0, "state": state
        });
        serde_json::from_value(json!({
            "metadata": {"name": name, "labels": {"controller-revision-hash": self.runs[name]}},
            "status": {"conditions": [{"type": "Ready", "status": ready}], "containerStatuses": [container]}
        }))
        .expect("a Pod")
    }

    /// A pod is deleted, and made again as its StatefulSet says.
    pub fn restart(&mut self, pod: &str) {
        let status = self.status.as_ref();
        let nodes = status.map(|status| status.nodes.as_slice()).unwrap_or_default();
        if self.is_up(pod) && nodes.len() > 1 {
            let leader = status.and_then(|status| status.leader.as_deref());
            assert_ne!(leader, Some(pod), "the leader goes before another leads");
            assert!(nodes.iter().all(|node| self.is_up(&node.name)), "two are away");
        }
        let mut sets = self.images.iter();
        let (_, image) = sets
            .find(|(set, _)| names::ordinal(pod, set).is_some())
            .expect("a set");
        self.runs.insert(pod.to_owned(), image.clone());
        self.starting.insert(pod.to_owned());
    }

    /// Does one thing, as a reconciliation does; tells whether there is more to come.
    pub fn goes_on(&mut self, wanted: &ValidCluster) -> bool {
        self.time_passes(wanted);
        let (plan, sets, nodes) = (self.plan(wanted), self.sets(), self.standings());
        let (schedule, mut agenda) = (&wanted.schedule, Agenda::default());
        let restart = rollout::next(
            &sets,
            account(&nodes),
            schedule,
            &mut agenda,
            Timestamp::UNIX_EPOCH,
        );
        match choose(&plan.next, restart) {
            Action::Restart(pod) => self.restart(&pod.name_any()),
            Action::Tell(step) => self.carry_out(step),
            Action::Wait(_) => {}
            Action::Blocked(problem) => panic!("{problem:?}"),
            Action::Rest => return false,
        }
        true
    }

    /// Kubernetes makes and removes pods, and the database cluster gets on.
    pub fn time_passes(&mut self, wanted: &ValidCluster) {
        self.starting.clear();
        let standings = self.standings();
        let status = account(&standings);
        for group in &wanted.groups {
            let is_of_group = |name: &String| names::ordinal(name, &group.set).is_some();
            let present =
                i32::try_from(self.pods.keys().filter(|name| is_of_group(name)).count()).expect("few");
            let replicas = replicas(&group.set, group.nodes, present, status);
            self.pods
                .retain(|name, _| names::ordinal(name, &group.set).is_none_or(|ordinal| ordinal < replicas));
            self.images.insert(group.set.clone(), wanted.image.clone());
            for ordinal in 0..replicas {
                let pod = names::pod(&group.set, ordinal);
                self.runs
                    .entry(pod.clone())
                    .or_insert_with(|| wanted.image.clone());
                self.pods.entry(pod).or_insert(false);
            }
        }
        // Those of groups that are no longer wanted go too, and get another image only where they fail.
        let is_left = |set: &&String| wanted.groups.iter().all(|group| group.set != **set);
        let left: Vec<String> = self.images.keys().filter(is_left).cloned().collect();
        for set in left {
            let mut runs = self.runs.iter();
            if runs.any(|(pod, image)| image == BROKEN && names::ordinal(pod, &set).is_some()) {
                self.images.insert(set, wanted.image.clone());
            }
        }
        for set in self.images.keys().filter(is_left) {
            let is_of_set = |name: &String| names::ordinal(name, set).is_some();
            let present =
                i32::try_from(self.pods.keys().filter(|name| is_of_set(name)).count()).expect("few");
            let replicas = replicas(set, 0, present, status);
            self.pods
                .retain(|name, _| names::ordinal(name, set).is_none_or(|ordinal| ordinal < replicas));
        }
        self.runs.retain(|pod, _| self.pods.contains_key(pod));
        self.gets_on();
    }

    /// The database cluster gets on with what it was told.
    pub fn gets_on(&mut self) {
        let is_up = |pod: &String| self.runs.get(pod).is_none_or(|image| image != BROKEN);
        let Some(status) = &mut self.status else { return };
        // It ends when the next leader has everything, and not while one has lost its volume.
        let is_whole = status
            .nodes
            .iter()
            .all(|node| self.pods.get(&node.name) == Some(&true));
        let may_end = |switch: &mut Switch| {
            is_whole && (switch.phase == SwitchPhase::Aborting || switch.leader.as_ref().is_none_or(is_up))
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

    pub fn carry_out(&mut self, step: Step) {
        if let Step::Found { node } = &step {
            assert!(
                self.status.is_none() && self.founded.is_none(),
                "there is a cluster already"
            );
            self.foundings += 1;
            self.pods.insert(node.clone(), true);
            self.status = Some(samples::status(node, &[node]));
            return;
        }
        let status = self.status.as_mut().expect("a cluster");
        let alone =
            |node: &String| status.mode == admin::Mode::OneLeader && status.leader.as_ref() == Some(node);
        let active = status
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Active)
            .count();
        let quorum = status.mode == admin::Mode::Quorum;
        match step {
            Step::Found { .. } => {}
            Step::Join { node, seeds } => {
                assert!(!seeds.is_empty(), "nowhere to join");
                assert!(
                    status.nodes.iter().all(|known| known.name != node),
                    "{node} is known"
                );
                self.last_node += 1;
                let mut new = samples::status("", &[&node]).nodes.remove(0);
                new.id = format!("n{}", self.last_node);
                status.nodes.push(new);
                self.pods.insert(node, true);
            }
            Step::Forget { node } => {
                assert!(!alone(&node), "the leader's data is forgotten");
                assert!(!self.pods[&node], "{node} still has its volume");
                status.nodes.retain(|known| known.name != node);
            }
            Step::Drain { node } => {
                assert!(!alone(&node), "{node} leads");
                assert!(
                    !quorum || active > usize::from(status.replication_factor),
                    "too few are left"
                );
                state(status, &node, NodeState::Draining);
            }
            Step::Keep { node } => state(status, &node, NodeState::Active),
            Step::Remove { node } => {
                let leaving = status
                    .nodes
                    .iter()
                    .find(|known| known.name == node)
                    .expect("known");
                assert_eq!((leaving.state, leaving.holds), (NodeState::Draining, 0), "{node}");
                status.nodes.retain(|known| known.name != node);
                self.pods.insert(node, false);
            }
            Step::Mode(wanted) => match &mut status.switch {
                Some(switch) => switch.phase = SwitchPhase::Aborting,
                None => {
                    assert!(
                        wanted.mode != admin::Mode::Quorum
                            || active >= usize::from(status.replication_factor)
                    );
                    let first = status.nodes.iter().find(|node| node.state == NodeState::Active);
                    let leader = wanted.leader.or_else(|| first.map(|node| node.name.clone()));
                    begin(
                        status,
                        wanted.mode,
                        leader.filter(|_| wanted.mode == admin::Mode::OneLeader),
                    );
                }
            },
            Step::Promote { node, .. } => begin(status, admin::Mode::OneLeader, Some(node)),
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

    /// Lets it go on until nothing is to be done, and tells after how many steps that was.
    pub fn settle(&mut self, wanted: &ValidCluster) -> usize {
        let steps = (0..STEPS).find(|_| !self.goes_on(wanted));
        steps.unwrap_or_else(|| panic!("not there after {STEPS} steps: {:?}", self.plan(wanted).next))
    }

    /// Whether nothing is lost with the volume of a node that is there.
    pub fn can_lose(&self, node: &str) -> bool {
        let Some(status) = &self.status else { return false };
        let next = status.switch.as_ref().and_then(|switch| switch.leader.as_deref());
        let leads = status.leader.as_deref() == Some(node) || next == Some(node);
        let mut others = status.nodes.iter().filter(|known| known.name != node);
        let is_well =
            |known: &&NodeStatus| self.pods.get(&known.name) == Some(&true) && self.is_up(&known.name);
        !leads
            && self.pods.contains_key(node)
            && others.clone().count() > 1
            && others.all(|known| is_well(&known))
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
    nodes.find(|known| known.name == node).expect("known").state = state;
}

fn begin(status: &mut ClusterStatus, to: admin::Mode, leader: Option<String>) {
    assert!(status.switch.is_none(), "another change is under way");
    status.switch = Some(Switch {
        id: 7,
        to,
        leader,
        phase: SwitchPhase::Running,
    });
}
