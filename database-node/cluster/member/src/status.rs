//! How the cluster is.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_cluster::meta::{Failover, Guarantee, NodeState, Switch};
use pliantdb_cluster::{META, Meta, Mode, NodeId};
use pliantdb_core::{DatabaseName, GroupId};
use serde::Serialize;

use crate::options::ADDRESS;
use crate::questions::Seen;

/// How the cluster is.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Status {
    /// The cluster, as 32 hexadecimal digits.
    pub cluster: String,
    /// The node that was asked; `None` while it joins.
    pub node: Option<NodeId>,
    /// Who acknowledges writes.
    pub mode: Mode,
    /// The change of mode or leader that is under way.
    pub switch: Option<Switch>,
    /// Whether an acknowledged write survives the loss of any minority of its voters.
    pub survives_minorities: bool,
    /// Whether the node that leads the meta group has answered: without it what it knows of others is not in here.
    pub is_supervised: bool,
    /// How many groups there are, the meta group with them.
    pub groups: usize,
    /// How many of them were seen to be as they are to be.
    pub settled: usize,
    /// What happens when the leader of one-leader mode is gone.
    pub failover: Failover,
    /// On how many nodes the data of a group is in quorum mode.
    pub replication_factor: u8,
    /// The version of commands that leaders may write.
    pub apply_version: u16,
    /// The nodes.
    pub nodes: Vec<NodeStatus>,
    /// The databases.
    pub databases: Vec<DatabaseStatus>,
}

/// How a node is.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeStatus {
    /// Which.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where it is.
    pub address: Option<String>,
    /// All its attributes, with the address.
    pub attributes: BTreeMap<String, String>,
    /// Whether it is to vote in some group besides the meta group.
    pub votes: bool,
    /// Of how many groups it is to have a replica, besides the meta group.
    pub holds: usize,
    /// Whether it is to hold data.
    pub state: NodeState,
    /// For how long it was not heard, or could not have been; `None` while nobody can say so.
    pub silent: Option<Duration>,
    /// How many groups it leads, the meta group with them.
    pub leads: usize,
    /// By how many entries the furthest of its replicas is behind the leader's.
    pub lag: Option<u64>,
    /// Why replicas of it have stopped, with their groups.
    pub halted: Vec<(GroupId, String)>,
}

/// How a database is.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DatabaseStatus {
    /// Its name.
    pub name: DatabaseName,
    /// Its group.
    pub group: GroupId,
    /// The node that is to lead it.
    pub leader: NodeId,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// The nodes that follow.
    pub learners: Vec<NodeId>,
    /// Whether it was seen to be as it is to be.
    pub is_settled: bool,
    /// How often it was forced to go on without what only others had.
    pub forced: u32,
    /// Whether it is about to, and answers nobody yet.
    pub is_forcing: bool,
}

/// From what the asked node knows, and what the one that leads the meta group has seen.
pub(crate) fn status(meta: &Meta, own: Option<NodeId>, seen: Option<&[Seen]>) -> Status {
    let shards = || meta.groups().iter().filter(|(group, _)| **group != META);
    let nodes = meta.nodes().iter().map(|(node, record)| {
        let of_node = seen.and_then(|seen| seen.iter().find(|seen| seen.node == *node));
        let reported = of_node.map(|seen| seen.replicas.as_slice()).unwrap_or_default();
        let replicas: Vec<_> = reported
            .iter()
            .filter(|replica| is_current(meta, replica))
            .collect();
        NodeStatus {
            node: *node,
            name: record.name.clone(),
            address: record.attributes.get(ADDRESS).cloned(),
            attributes: meta.attributes(*node),
            votes: shards().any(|(_, group)| group.voters.contains(node)),
            holds: shards()
                .filter(|(_, group)| group.replicas.contains_key(node))
                .count(),
            state: record.state,
            silent: of_node.map(|seen| seen.silent),
            leads: replicas.iter().filter(|replica| is_leader(meta, replica)).count(),
            // Every node that was heard has told of its replica of the meta group at least.
            lag: (!reported.is_empty()).then(|| lag(meta, seen, *node, &replicas)),
            halted: replicas
                .iter()
                .filter_map(|replica| Some((replica.group, replica.halted.clone()?)))
                .collect(),
        }
    });
    let databases = shards().filter_map(|(group, record)| {
        let voters = record.voters.iter().copied();
        let learners = record.replicas.keys().copied();
        Some(DatabaseStatus {
            name: record.shard.as_ref()?.database.clone(),
            group: *group,
            leader: record.leader,
            voters: voters.collect(),
            learners: learners.filter(|node| !record.voters.contains(node)).collect(),
            is_settled: meta.is_in_place(*group, record),
            forced: record.incarnation.predecessor_count(),
            is_forcing: record.unconfirmed().is_some(),
        })
    });
    Status {
        cluster: format!("{:032x}", meta.cluster()),
        node: own,
        mode: meta.mode(),
        switch: meta.switch(),
        survives_minorities: meta.guarantee() == Guarantee::Majority,
        is_supervised: seen.is_some(),
        groups: meta.groups().len(),
        settled: meta
            .groups()
            .iter()
            .filter(|(group, record)| meta.is_in_place(**group, record))
            .count(),
        failover: meta.failover(),
        replication_factor: meta.replication_factor(),
        apply_version: meta.apply_version(),
        nodes: nodes.collect(),
        databases: databases.collect(),
    }
}

type Replica = pliantdb_cluster::wire::ReplicaReport;

fn is_leader(meta: &Meta, replica: &Replica) -> bool {
    let record = meta.group(replica.group);
    replica.role == pliantdb_cluster::group::Role::Leader
        && replica.halted.is_none()
        && record.is_some_and(|record| record.incarnation == replica.incarnation)
}

/// Whether a node still is to have the replica: of one that it has no more, the last report stays.
fn is_current(meta: &Meta, replica: &Replica) -> bool {
    let record = meta.group(replica.group);
    let wanted = record.and_then(|record| record.replicas.get(&replica.replica.node()));
    wanted == Some(&replica.replica)
}

/// By how many entries the furthest of the replicas that a node is to have is behind. Of one that is not among those that it has
/// `reported` it has nothing yet.
fn lag(meta: &Meta, seen: Option<&[Seen]>, node: NodeId, reported: &[&Replica]) -> u64 {
    let held = meta
        .groups()
        .iter()
        .filter(|(_, record)| record.replicas.contains_key(&node));
    let lags = held.map(|(group, _)| {
        let own = reported.iter().filter(|replica| replica.group == *group);
        let applied = own.map(|replica| replica.applied).min().unwrap_or(0);
        let all = seen.into_iter().flatten().flat_map(|seen| &seen.replicas);
        let leader = all
            .filter(|other| other.group == *group && is_leader(meta, other))
            .max_by_key(|leader| leader.term);
        leader.map_or(0, |leader| leader.last.index.saturating_sub(applied))
    });
    lags.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pliantdb_cluster::group::Role;
    use pliantdb_cluster::group::config::{GroupConfig, Members};
    use pliantdb_cluster::meta::{MetaCommand, NodeRecord};
    use pliantdb_cluster::{EntryId, Epoch, Incarnation, ReplicaId};
    use pliantdb_core::SlotCount;

    use super::*;

    fn report(generation: u32, role: Role, last: u64, applied: u64) -> Replica {
        Replica {
            group: META,
            replica: ReplicaId::new(NodeId::FIRST, generation),
            incarnation: Incarnation::FIRST,
            term: 1,
            role,
            last: EntryId { term: 1, index: last },
            applied,
            config: GroupConfig {
                incarnation: Incarnation::FIRST,
                members: Members::default(),
                epoch: Epoch::default(),
                changed_at: 0,
            },
            is_installing: false,
            fork: None,
            is_superseded: false,
            halted: Some("stopped".to_owned()).filter(|_| generation > 1),
        }
    }

    fn founded() -> Meta {
        let founder = NodeRecord {
            name: "first".to_owned(),
            token: 1,
            attributes: BTreeMap::new(),
            state: NodeState::Active,
            apply_version: 1,
        };
        Meta::bootstrap(1, founder)
    }

    #[test]
    fn a_replica_that_a_node_has_yet_to_get_lacks_everything() {
        let mut meta = founded();
        let create = MetaCommand::CreateDatabase {
            name: "shop".parse().unwrap(),
            slots: SlotCount::default(),
        };
        let add = MetaCommand::AddNode {
            name: "second".to_owned(),
            token: 2,
            attributes: BTreeMap::new(),
            apply_version: 1,
        };
        meta.apply(&create, 2).unwrap();
        meta.apply(&add, 3).unwrap();
        let seen = |node, role, groups| Seen {
            node,
            silent: Duration::ZERO,
            replicas: Vec::from_iter(meta.groups().iter().take(groups).map(|(group, record)| Replica {
                group: *group,
                replica: record.replicas[&node],
                ..report(1, role, 9, 9)
            })),
        };
        let lag_with = |groups| {
            let seen = [
                seen(NodeId::FIRST, Role::Leader, 2),
                seen(NodeId::new(2), Role::Follower, groups),
            ];
            status(&meta, None, Some(&seen)).nodes[1].lag
        };
        // Nothing, the meta group alone, and the database too.
        assert_eq!([0, 1, 2].map(lag_with), [None, Some(9), Some(0)]);
    }

    #[test]
    fn what_a_node_has_no_more_does_not_count() {
        let meta = founded();
        let seen = |generation| {
            let (leader, old) = (
                report(1, Role::Leader, 9, 9),
                report(generation, Role::Follower, 4, 4),
            );
            let silent = Duration::ZERO;
            let replicas = vec![leader, old];
            [Seen {
                node: NodeId::FIRST,
                silent,
                replicas,
            }]
        };
        let of = |generation| status(&meta, None, Some(&seen(generation))).nodes.remove(0);
        assert_eq!((of(1).lag, of(1).leads, of(1).halted.len()), (Some(5), 1, 0));
        assert_eq!((of(2).lag, of(2).leads, of(2).halted.len()), (Some(0), 1, 0));
    }
}
