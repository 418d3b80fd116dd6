//! Which node restarts next, so that all come to run what their StatefulSet says. Pure.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliantdb_core::admin::{ClusterStatus, Mode, NodeStatus};

use super::fetch::NodeSet;
use super::schedule::{Agenda, Permit, Schedule};
use super::steering::{has_caught_up, is_heard, is_settled, successor};
use super::{pods, release};

/// For how long the readiness probe of a node may fail that is about to serve again.
const STUMBLE: SignedDuration = SignedDuration::from_mins(1);
/// The label in which the StatefulSet controller notes the revision that a pod was made from.
const REVISION_LABEL: &str = "controller-revision-hash";

/// What is next.
#[derive(Clone, Debug, PartialEq)]
pub enum Next<'a> {
    /// Nothing restarts now.
    Nothing,
    /// This pod is to be deleted.
    Restart(&'a Pod),
    /// The leader is to restart, and this node leads in its place before.
    HandOver(String),
    /// Another node restarts when these have caught up, or one of them does if it has not.
    Wait(Vec<String>),
}

/// What is next, one node at a time: a broken one goes first, so that a fix reaches the node that needs it; one that serves
/// goes only when all others do and have caught up, and the leader goes last. Where upgrades wait for maintenance windows,
/// that is asked for each that serves, and the agenda has what waits.
pub fn next<'a>(
    sets: &'a BTreeMap<String, NodeSet>,
    status: Option<&ClusterStatus>,
    schedule: &Schedule,
    agenda: &mut Agenda,
    now: Timestamp,
) -> Next<'a> {
    let (mut broken, mut outdated): (Vec<&Pod>, Vec<&Pod>) = (Vec::new(), Vec::new());
    for (name, set) in sets {
        let (cured, others) = old_pods(set).partition::<Vec<_>, _>(|pod| is_broken(pod, status, now));
        broken.extend(cured);
        if may_go_on(name, set, others.len(), schedule, agenda, now) {
            outdated.extend(others);
        }
    }
    let all = || sets.values().flat_map(|set| &set.pods);
    let is_known = |set: &NodeSet| set.stateful_set.as_ref().and_then(current_revision).is_some();
    if !sets.values().all(is_known) || all().any(pods::is_terminating) {
        return Next::Nothing;
    }
    if let Some(pod) = broken.into_iter().min_by_key(|pod| order(pod, status)) {
        return Next::Restart(pod);
    }
    let stumbling = sets.values().flat_map(old_pods).filter(|pod| stumbles(pod, now));
    let stumbling: Vec<String> = stumbling.map(ResourceExt::name_any).collect();
    if !stumbling.is_empty() {
        return Next::Wait(stumbling);
    }
    let ready: Vec<String> = all()
        .filter(|pod| pods::is_ready(pod))
        .map(ResourceExt::name_any)
        .collect();
    // One that was never part of the cluster is not missed: it may be what finds no machine.
    let all_serve = match status {
        Some(status) => status.nodes.iter().all(|node| ready.contains(&node.name)),
        None => {
            let replicas = sets
                .values()
                .map(|set| usize::try_from(set.replicas()).unwrap_or(0));
            ready.len() >= replicas.sum::<usize>()
        }
    };
    let serving = outdated.into_iter().filter(|pod| pods::is_ready(pod));
    let Some(pod) = serving.min_by_key(|pod| order(pod, status)).filter(|_| all_serve) else {
        return Next::Nothing;
    };
    let Some(status) = status.filter(|status| status.nodes.len() > 1) else {
        return Next::Restart(pod);
    };
    let behind = status.nodes.iter().filter(|node| !has_caught_up(node));
    let behind: Vec<String> = behind.map(|node| node.name.clone()).collect();
    if !behind.is_empty() || !is_settled(status) {
        return Next::Wait(behind);
    }
    match successor(status, |_| true).filter(|_| leads(pod, status)) {
        Some(successor) => Next::HandOver(successor.name.clone()),
        None => Next::Restart(pod),
    }
}

/// The leader goes last, and of the others the one with the highest number first.
fn order<'a>(pod: &'a Pod, status: Option<&ClusterStatus>) -> (bool, Reverse<Option<&'a str>>) {
    let leads = status.is_some_and(|status| leads(pod, status));
    (leads, Reverse(pod.metadata.name.as_deref()))
}

fn leads(pod: &Pod, status: &ClusterStatus) -> bool {
    status.mode == Mode::OneLeader && status.leader == pod.metadata.name
}

/// Whether the nodes of a StatefulSet may restart that serve, of which so many have yet to. What waits goes into the agenda.
fn may_go_on(
    name: &str,
    set: &NodeSet,
    left: usize,
    schedule: &Schedule,
    agenda: &mut Agenda,
    now: Timestamp,
) -> bool {
    let Some(record) = set.record.as_ref().filter(|_| left > 0) else {
        return true;
    };
    let left = i32::try_from(left).unwrap_or(i32::MAX);
    let (rest, permit) = release::rest(name, record, left, schedule, now);
    if permit != Permit::Now {
        agenda.waiting.push((rest, permit));
        return false;
    }
    agenda.begun.push(rest.name);
    true
}

/// Whether a node serves nobody, so that it can restart at once. That its readiness probe fails is not enough: it may for a
/// moment, and the node votes all the same, which the others need while one of them is away.
fn is_broken(pod: &Pod, status: Option<&ClusterStatus>, now: Timestamp) -> bool {
    if pods::is_ready(pod) {
        return false;
    }
    if !pods::is_running(pod) {
        return true;
    }
    let lasts = !stumbles(pod, now);
    // Without anybody who decides, nobody can tell whom the others hear.
    let Some(status) = status.filter(|status| status.supervised) else {
        return lasts;
    };
    let is_own = |node: &NodeStatus| Some(&node.name) == pod.metadata.name.as_ref();
    let is_heard_itself = status.nodes.iter().any(|node| is_own(node) && is_heard(node));
    let all_are_heard = status.nodes.iter().all(is_heard);
    !is_heard_itself || (lasts && all_are_heard)
}

/// Whether the readiness probe of a node has begun to fail just now: in a moment it serves again, or is broken.
fn stumbles(pod: &Pod, now: Timestamp) -> bool {
    let since = pods::unchanged_since(pod).filter(|_| !pods::is_ready(pod));
    since.is_some_and(|since| now.duration_since(since) < STUMBLE)
}

/// Whether Kubernetes has not yet seen the newest StatefulSet, or a node still runs something else than it says.
pub fn is_unfinished(stateful_set: &StatefulSet, pods: &[Pod]) -> bool {
    if !is_seen(stateful_set) {
        return true;
    }
    let status = stateful_set.status.as_ref();
    let revision = status.and_then(|status| status.update_revision.as_deref());
    revision.is_some_and(|revision| pods.iter().any(|pod| !is_of_revision(pod, revision)))
}

/// The pods of a StatefulSet that run something else than it says, as far as Kubernetes has seen it.
pub fn old_pods(set: &NodeSet) -> impl Iterator<Item = &Pod> {
    let revision = set.stateful_set.as_ref().and_then(current_revision);
    let pods = set.pods.iter();
    pods.filter(move |pod| revision.is_some_and(|revision| !is_of_revision(pod, revision)))
}

/// The revision that pods are to be made from; none while Kubernetes has not yet seen the newest StatefulSet.
fn current_revision(stateful_set: &StatefulSet) -> Option<&str> {
    let revision = stateful_set.status.as_ref()?.update_revision.as_deref();
    revision.filter(|_| is_seen(stateful_set))
}

/// Whether Kubernetes has seen the newest StatefulSet.
fn is_seen(stateful_set: &StatefulSet) -> bool {
    let seen = stateful_set
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    seen == stateful_set.metadata.generation
}

fn is_of_revision(pod: &Pod, revision: &str) -> bool {
    pod.labels().get(REVISION_LABEL).is_some_and(|of| of == revision)
}
