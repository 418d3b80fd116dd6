//! Who founds the cluster, who joins it, and who has lost its volume.
//!
//! A node with an empty volume does nothing by itself: it waits to be told. So a node that lost its volume never founds
//! a second, empty cluster beside the one that its clients know.

use std::collections::BTreeSet;

use pliantdb_core::admin::{ClusterStatus, FailoverPolicy, Mode};

use super::{Next, Situation, Step, is_heard};
use crate::cluster::verdict::Problem;
use crate::nodes::Standing;

/// What to do while no node is known to be part of the cluster.
pub(super) fn first(situation: &Situation<'_>) -> Next {
    let members = situation.nodes.iter();
    let mut members = members.filter(|(_, standing)| matches!(standing, Standing::Member(_)));
    if let Some((member, _)) = members.next() {
        return Next::Problem(Problem::DataLost(format!(
            "the nodes have the data of different database clusters, {member} among them: leave the volumes of one of them, and \
             delete the claims and pods of the others"
        )));
    }
    // A volume may have the data of an earlier time: nobody founds before each was looked into. One that has a pod will be.
    let wanted: BTreeSet<String> = situation.wanted_nodes().collect();
    let left = situation.volumes.difference(&wanted);
    let left = left.filter(|node| !situation.nodes.contains_key(*node));
    let left: Vec<&str> = left.map(String::as_str).collect();
    if !left.is_empty() && situation.founded.is_none() {
        return Next::Problem(Problem::DataLost(format!(
            "there are volumes of nodes that an earlier cluster of this name had and this one has not: {}. Ask for the nodes that \
             it had, to go on with its data, or delete their claims",
            left.join(", ")
        )));
    }
    let volumes_wait = situation.volumes.iter().all(|node| situation.awaits(node));
    let all_wait = volumes_wait && wanted.iter().all(|node| situation.awaits(node));
    // Databases of a node that was alone, as a backup is restored, can only be those of the founder.
    let has_databases = |node: &String| {
        matches!(
            situation.nodes.get(node),
            Some(Standing::Awaits { has_databases: true })
        )
    };
    let restored: Vec<String> = situation.wanted_nodes().filter(has_databases).collect();
    let founder = restored.first().cloned().or(situation.wanted_nodes().next());
    match (situation.founded, founder) {
        (None, _) if restored.len() > 1 => Next::Problem(Problem::DataLost(format!(
            "the volumes of {} each have databases of their own, and a cluster begins with those of one: delete the claims and \
             pods of the others",
            restored.join(", ")
        ))),
        (None, Some(node)) if volumes_wait && situation.awaits(&node) => Next::Do(Step::Found { node }),
        (Some(_), _) if all_wait => Next::Problem(Problem::DataLost(
            "every node has come up with an empty volume, though there was a database: bring the volumes back, or delete this \
             PliantCluster and make it anew to begin with an empty one"
                .into(),
        )),
        _ => Next::Wait("the nodes are starting".into()),
    }
}

/// The leader of one-leader mode has come back without its volume: nobody can lead in its place by itself without losing
/// what only it had.
pub(super) fn lost_leader(situation: &Situation<'_>, status: &ClusterStatus) -> Option<Next> {
    let leader = status.leader.as_ref().filter(|leader| situation.awaits(leader))?;
    if status.failover.policy == FailoverPolicy::Automatic && status.supervised {
        let why =
            format!("the leader {leader} has lost its volume; another node replaces it after the delay");
        return Some(Next::Wait(why));
    }
    let mut others = status.nodes.iter().filter(|node| node.name != *leader);
    let other = others
        .find(|node| is_heard(node))
        .map_or("NODE", |node| &node.name);
    let cluster = &situation.wanted.name;
    Some(Next::Problem(Problem::LeaderLost(format!(
        "the leader {leader} has lost its volume, with what it had acknowledged last and no other node has. To go on with \
         what {other} has: kubectl pliant promote {cluster} {other} --force --old-leader-is-gone"
    ))))
}

/// A node that waits to be told joins; one that the cluster knows by its name has lost its volume, and is forgotten
/// before, so that it comes as a new one.
pub(super) fn newcomer(situation: &Situation<'_>, status: &ClusterStatus) -> Option<Next> {
    let mut waiting = situation
        .nodes
        .iter()
        .filter(|(_, standing)| matches!(standing, Standing::Awaits { .. }));
    let is_known = |name: &String| status.nodes.iter().any(|node| node.name == *name);
    let (node, _) = waiting.find(|(name, _)| is_known(name) || situation.is_wanted(name))?;
    if is_known(node) {
        return Some(Next::Do(Step::Forget { node: node.clone() }));
    }
    // Those that are heard come first; one that has just founded the cluster was not heard yet.
    let mut members: Vec<_> = status.nodes.iter().collect();
    members.sort_by_key(|member| !is_heard(member));
    let seeds: Vec<String> = members
        .into_iter()
        .filter_map(|member| member.address.clone())
        .collect();
    Some(match seeds.is_empty() {
        true => Next::Wait(format!("nobody says yet where {node} can join")),
        false => Next::Do(Step::Join {
            node: node.clone(),
            seeds,
        }),
    })
}

/// Whether every node that is wanted takes part.
pub(super) fn is_complete(situation: &Situation<'_>, status: &ClusterStatus) -> bool {
    let takes_part = |name: String| {
        let mut nodes = status.nodes.iter();
        nodes.any(|node| node.name == name && super::has_caught_up(node))
    };
    situation.wanted_nodes().all(takes_part)
}

/// Whether a node leads alone.
pub(super) fn leads_alone(status: &ClusterStatus, node: &str) -> bool {
    status.mode == Mode::OneLeader && status.leader.as_deref() == Some(node)
}
