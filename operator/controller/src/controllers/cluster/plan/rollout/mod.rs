//! Chooses the next pod of a rolling restart. Pure.

pub mod full_restart;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliantdb_core::admin::{ClusterStatus, Mode, NodeStatus};

use super::{
    Next, Step, cluster_status, disruption, has_caught_up, has_full_disk, is_reachable, is_settled, release,
    successor,
};
use crate::controllers::cluster::observe::fetch::NodeSet;
use crate::controllers::cluster::observe::pods;
use crate::maintenance::window_permits::{Operations, Permit, Schedule};
use crate::nodes::NodeReport;
use crate::runtime::names;

/// How long a readiness probe may fail before the node counts as broken.
const UNREADY_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(1);
/// The label in which the StatefulSet controller records a pod's revision.
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// Chooses the next step, one node at a time. A broken node goes first, so that a fix reaches it. A ready node restarts
/// only when all others are ready and have caught up, and the leader goes last. If upgrades need a window, each restart
/// of a ready node checks for one, and `operations` records what is pending.
pub fn next(
    sets: &BTreeMap<String, NodeSet>,
    reports: &BTreeMap<String, NodeReport>,
    schedule: &Schedule,
    operations: &mut Operations,
    now: Timestamp,
) -> Next {
    let status = cluster_status(reports);
    let (mut broken, mut outdated): (Vec<&Pod>, Vec<&Pod>) = (Vec::new(), Vec::new());
    for (name, set) in sets {
        let (failing, others) = old_pods(set).partition::<Vec<_>, _>(|pod| is_broken(pod, status, now));
        broken.extend(failing);
        if may_continue(name, set, others.len(), schedule, operations, now) {
            outdated.extend(others);
        }
    }
    let all = || sets.values().flat_map(|set| &set.pods);
    let is_known = |set: &NodeSet| set.stateful_set.as_ref().and_then(current_revision).is_some();
    if !sets.values().all(is_known) || all().any(pods::is_terminating) {
        return Next::Nothing;
    }
    let restart = |pod| restart(pod, reports);
    if let Some(pod) = broken.into_iter().min_by_key(|pod| order(pod, status)) {
        return restart(pod);
    }
    let recently_unready = sets
        .values()
        .flat_map(old_pods)
        .filter(|pod| is_recently_unready(pod, now));
    let recently_unready: Vec<String> = recently_unready.map(ResourceExt::name_any).collect();
    if !recently_unready.is_empty() {
        return wait_for(&recently_unready);
    }
    let ready: Vec<String> = all()
        .filter(|pod| pods::is_ready(pod))
        .map(ResourceExt::name_any)
        .collect();
    // Pods that never joined are ignored, because they may be unschedulable.
    let all_ready = match status {
        Some(status) => status.nodes.iter().all(|node| ready.contains(&node.name)),
        None => {
            let replicas = sets
                .values()
                .map(|set| usize::try_from(set.replicas()).unwrap_or(0));
            ready.len() >= replicas.sum::<usize>()
        }
    };
    let serving = outdated.into_iter().filter(|pod| pods::is_ready(pod));
    let Some(pod) = serving.min_by_key(|pod| order(pod, status)).filter(|_| all_ready) else {
        return Next::Nothing;
    };
    let Some(status) = status.filter(|status| status.nodes.len() > 1) else {
        return restart(pod);
    };
    let behind = status.nodes.iter().filter(|node| !has_caught_up(node));
    let behind: Vec<String> = behind.map(|node| node.name.clone()).collect();
    if !behind.is_empty() || !is_settled(status) {
        return wait_for(&behind);
    }
    match successor(status, |node| !has_full_disk(reports, node)).filter(|_| leads(pod, status)) {
        Some(successor) => transfer_leadership(successor.name.clone()),
        None => restart(pod),
    }
}

/// Promotes `successor` before the leader's pod stops.
pub fn transfer_leadership(successor: String) -> Next {
    Next::Do(Step::Promote {
        node: successor,
        reason: "the current leader's pod is about to restart",
    })
}

/// A settled group can still be under-replicated, if no node qualifies for its missing replica.
fn restart(pod: &Pod, reports: &BTreeMap<String, NodeReport>) -> Next {
    let name = pod.name_any();
    match disruption::dependent_group(reports, &name).filter(|_| pods::is_ready(pod) || pods::is_running(pod))
    {
        Some(group) => Next::Wait(format!(
            "waiting to restart {name}, because {group} would lose its majority"
        )),
        None => Next::Restart(Box::new(pod.clone())),
    }
}

/// Waits for nodes to catch up, or to become ready or count as broken.
fn wait_for(nodes: &[String]) -> Next {
    Next::Wait(match nodes {
        [] => "waiting for all replication groups to settle before restarting the next node".into(),
        _ => format!(
            "waiting for {} to catch up before restarting the next node",
            nodes.join(", ")
        ),
    })
}

/// Highest ordinal first, and the leader last.
fn order<'a>(pod: &'a Pod, status: Option<&ClusterStatus>) -> (bool, Reverse<(&'a str, u16)>) {
    let leads = status.is_some_and(|status| leads(pod, status));
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    (leads, Reverse(names::sort_key(name)))
}

fn leads(pod: &Pod, status: &ClusterStatus) -> bool {
    status.mode == Mode::OneLeader && status.leader == pod.metadata.name
}

/// Whether a StatefulSet's `remaining` outdated nodes may restart now. Records the upgrade as pending or started.
fn may_continue(
    name: &str,
    set: &NodeSet,
    remaining: usize,
    schedule: &Schedule,
    operations: &mut Operations,
    now: Timestamp,
) -> bool {
    let Some(record) = set.record.as_ref().filter(|_| remaining > 0) else {
        return true;
    };
    let remaining = i32::try_from(remaining).unwrap_or(i32::MAX);
    let (operation, permit) = release::remaining_upgrade(name, record, remaining, schedule, now);
    if permit != Permit::Now {
        operations.pending.push((operation, permit));
        return false;
    }
    operations.started.push(operation.name);
    true
}

/// Whether a node is out of service and can restart immediately. A failing readiness probe is not enough: the failure
/// may be brief, and the node may still cast a vote that the others need while another node is down.
fn is_broken(pod: &Pod, status: Option<&ClusterStatus>, now: Timestamp) -> bool {
    if pods::is_ready(pod) {
        return false;
    }
    if !pods::is_running(pod) {
        return true;
    }
    let is_persistent = !is_recently_unready(pod, now);
    // Without a meta leader, reachability is unknown.
    let Some(status) = status.filter(|status| status.supervised) else {
        return is_persistent;
    };
    let is_own = |node: &NodeStatus| Some(&node.name) == pod.metadata.name.as_ref();
    let is_itself_reachable = status.nodes.iter().any(|node| is_own(node) && is_reachable(node));
    let all_reachable = status.nodes.iter().all(is_reachable);
    !is_itself_reachable || (is_persistent && all_reachable)
}

/// Whether a pod became unready too recently to tell if it will recover.
fn is_recently_unready(pod: &Pod, now: Timestamp) -> bool {
    let since = pods::ready_transition_time(pod).filter(|_| !pods::is_ready(pod));
    since.is_some_and(|since| now.duration_since(since) < UNREADY_GRACE_PERIOD)
}

/// Whether the StatefulSet controller has not observed the latest generation, or a pod is outdated.
pub fn is_unfinished(stateful_set: &StatefulSet, pods: &[Pod]) -> bool {
    if !is_observed(stateful_set) {
        return true;
    }
    let status = stateful_set.status.as_ref();
    let revision = status.and_then(|status| status.update_revision.as_deref());
    revision.is_some_and(|revision| pods.iter().any(|pod| !is_of_revision(pod, revision)))
}

/// The pods that are not at the StatefulSet's update revision, if that is known.
pub fn old_pods(set: &NodeSet) -> impl Iterator<Item = &Pod> {
    let revision = set.stateful_set.as_ref().and_then(current_revision);
    let pods = set.pods.iter();
    pods.filter(move |pod| revision.is_some_and(|revision| !is_of_revision(pod, revision)))
}

/// The update revision, or `None` until the StatefulSet controller has observed the latest generation.
fn current_revision(stateful_set: &StatefulSet) -> Option<&str> {
    let revision = stateful_set.status.as_ref()?.update_revision.as_deref();
    revision.filter(|_| is_observed(stateful_set))
}

pub fn is_observed(stateful_set: &StatefulSet) -> bool {
    let observed = stateful_set
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    observed == stateful_set.metadata.generation
}

fn is_of_revision(pod: &Pod, revision: &str) -> bool {
    pod.labels()
        .get(REVISION_LABEL)
        .is_some_and(|label| label == revision)
}
